// The program's threads and their clocks.
//
// Valgrind sees one thread. The others exist only as saved registers, which scheduler.c swaps in.
#pragma once

#include "base.h"
#include "host.h"

enum { THREADS_MAX = 400, NODES_MAX = 8 };
// Thread ids count from here.
enum { FIRST_THREAD_ID = 1000000 };

// What the threads of one node have spent and done. They are reported under these names.
#define COUNTERS(COUNTER)                                                         \
    COUNTER(busy_ps)   /* all CPU time: instructions, and the next five */        \
    COUNTER(lines_ps)  /* waiting for cache lines */                              \
    COUNTER(socket_ps) /* sending and receiving */                                \
    COUNTER(poll_ps)   /* in epoll_wait */                                        \
    COUNTER(other_ps)  /* other system calls, and wake-ups */                     \
    COUNTER(spin_ps)   /* `pause` and sched_yield */                              \
    COUNTER(parked_ps) /* waiting for a futex, which takes no CPU time */         \
    COUNTER(lines)     /* cache lines moved */                                    \
    COUNTER(polls)     /* calls of epoll_wait */                                  \
    COUNTER(sleeps)    /* times that it blocked */                                \
    COUNTER(parks)     /* waits for a futex */                                    \
    COUNTER(wakes)     /* threads woken through a futex or an eventfd */          \
    COUNTER(sends)     /* to clients */                                           \
    COUNTER(ops)       /* operations that clients have completed */

typedef struct {
#define FIELD(name) u64 name;
    COUNTERS(FIELD)
#undef FIELD
} Counters;

typedef enum { AWAKE, ASLEEP, PARKED } Rest;

typedef struct {
    // Valid while another thread runs.
    Registers registers;
    char name[16];
    int node;
    u64 cpu_ps;

    // Unless it is AWAKE, the thread has blocked until `rest_until` at the latest, and has not run since.
    Rest rest;
    u64 rest_until;
    // The futex for which it waits, or 0.
    u64 futex;
    u64 parked_at;
    // It has blocked in epoll_wait, and will repeat that call with the timeout that ends at `poll_until`.
    Bool is_polling;
    u64 poll_until;
    // The word to clear when it exits, on which pthread_join waits.
    int *exit_futex;
} Thread;

extern Thread threads[THREADS_MAX];
extern int thread_count;
// When each thread runs next. The scheduler scans this at every switch, so it is not a field of the large `Thread`.
extern u64 due[THREADS_MAX];
extern Counters node_counters[NODES_MAX];

// The running thread, and its node's counters.
extern Thread *current;
extern Counters *counters;
// Its clock, and what that showed when it was switched in.
extern u64 now, running_since;
// It is switched out at the first block of code that begins after this time.
extern u64 deadline;
// Where it continues after a switch.
extern u64 resume_ip;

static inline int current_index(void) {
    return current - threads;
}

// Advances the running thread's clock, and adds the time to one of its counters.
static inline void charge(u64 *counter, u64 ps) {
    *counter += ps;
    now += ps;
}

// Makes sure that the running thread gets no more than a quantum ahead of something that happens at `at`.
void yield_by(u64 at);

// Blocks the running thread once its system call returns.
void sleep_until(u64 at);

// Wakes a blocked thread, which runs after the delay of a wake-up.
void wake(Thread *thread, u64 at);

// Emulates `clone`. `registers` are the parent's.
i64 thread_clone(const Call *call, const Registers *registers);

#include "futex.h"

#include <errno.h>
#include <linux/futex.h>

#include "clocks.h"
#include "options.h"
#include "threads.h"

#define FUTEX_CALL_PS (250 * NS)

static Thread *longest_waiter(u64 address) {
    Thread *found = NULL;
    for (Thread *thread = threads; thread < threads + thread_count; thread++) {
        if (thread->futex == address && (!found || thread->parked_at < found->parked_at)) found = thread;
    }
    return found;
}

// Returns how many threads it has woken.
static UInt wake_waiters(u64 address, UInt count_max) {
    UInt woken = 0;
    for (; woken < count_max; woken++) {
        Thread *waiter = longest_waiter(address);
        if (!waiter) break;
        waiter->futex = 0;
        waiter->registers.guest_RAX = 0;
        wake(waiter, now);
        counters->wakes++;
    }
    return woken;
}

static u64 end_of_wait(int operation, const struct timespec *timeout) {
    if (!timeout) return NEVER;
    if ((operation & FUTEX_CMD_MASK) == FUTEX_WAIT) return now + timespec_ps(timeout);
    return time_of_clock(operation & FUTEX_CLOCK_REALTIME ? CLOCK_REALTIME : CLOCK_MONOTONIC, timeout);
}

i64 emulate_futex(const Call *call) {
    u64 address = call->args[0];
    int operation = call->args[1];
    UInt value = call->args[2];
    switch (operation & FUTEX_CMD_MASK) {
    case FUTEX_WAIT:
    case FUTEX_WAIT_BITSET:
        charge(&counters->other_ps, FUTEX_CALL_PS);
        if (*(UInt *)address != value) return -EAGAIN;
        sleep_until(end_of_wait(operation, (struct timespec *)call->args[3]));
        current->rest = PARKED;
        current->futex = address;
        current->parked_at = now;
        counters->parks++;
        // `wake_waiters` replaces this result.
        return -ETIMEDOUT;
    case FUTEX_WAKE:
    case FUTEX_WAKE_BITSET: {
        UInt woken = wake_waiters(address, value);
        charge(&counters->other_ps, FUTEX_CALL_PS + woken * options.waker_ns * NS);
        return woken;
    }
    default:
        fail("the server uses a futex operation that is not emulated");
    }
}

i64 emulate_exit(void) {
    if (current->exit_futex) {
        *current->exit_futex = 0;
        wake_waiters((u64)current->exit_futex, THREADS_MAX);
    }
    sleep_until(NEVER);
    return 0;
}

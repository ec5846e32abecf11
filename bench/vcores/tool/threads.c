#include "threads.h"

#include <linux/sched.h>

#include "options.h"

#define BOOT_TIME SECOND
#define THREAD_START_PS (20 * US)

Thread threads[THREADS_MAX];
int thread_count = 1;
u64 due[THREADS_MAX];
Counters node_counters[NODES_MAX];

Thread *current = threads;
Counters *counters = node_counters;
u64 now = BOOT_TIME, running_since = BOOT_TIME;
u64 deadline = NEVER;
u64 resume_ip;

void yield_by(u64 at) {
    deadline = min(deadline, at + options.quantum_ns * NS);
}

void sleep_until(u64 at) {
    current->rest = ASLEEP;
    current->rest_until = max(at, now);
}

void wake(Thread *thread, u64 at) {
    u64 runs_at = at + options.wake_ns * NS;
    int index = thread - threads;
    due[index] = min(due[index], runs_at);
    yield_by(runs_at);
}

i64 thread_clone(const Call *call, const Registers *registers) {
    static int node_count;
    u64 flags = call->args[0], stack = call->args[1], thread_storage = call->args[4];
    int *parent_copy_of_id = (int *)call->args[2];
    if (!(flags & CLONE_THREAD)) fail("the server has started a process, which is not emulated");
    if (thread_count == THREADS_MAX || node_count == NODES_MAX) fail("too many threads or nodes");

    int index = thread_count++;
    Thread *child = &threads[index];
    child->registers = *registers;
    child->registers.guest_RSP = stack;
    child->registers.guest_RAX = 0;
    child->registers.guest_FS_CONST = thread_storage;
    child->registers.guest_RIP = resume_ip;
    child->exit_futex = (int *)call->args[3];
    // Only multiloader.c starts a thread without thread-local storage: the main thread of a node.
    child->node = thread_storage ? current->node : node_count++;
    if (flags & CLONE_PARENT_SETTID) *parent_copy_of_id = FIRST_THREAD_ID + index;
    due[index] = now + THREAD_START_PS;
    yield_by(now);
    return FIRST_THREAD_ID + index;
}

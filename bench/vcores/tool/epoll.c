#include "epoll.h"

#include <errno.h>
#include <sys/epoll.h>
#include <sys/syscall.h>

#include "clocks.h"
#include "descriptors.h"
#include "options.h"
#include "pub_tool_mallocfree.h"

#define EPOLL_CTL_PS (500 * NS)
enum { READY_INSTANCES_MAX = 64 };

// A real epoll instance that watches the real instances of the program, to find those that have new events.
static i64 all_instances;

void epoll_init(void) {
    all_instances = HOST_CALL(SYS_epoll_create1, 0);
}

i64 emulate_epoll_create(const Call *call) {
    i64 fd = descriptor_open(host_call(call), EPOLL);
    if (fd < 0) return fd;
    Epoll *epoll = VG_(malloc)("epoll", sizeof(Epoll));
    *epoll = (Epoll){.real_events_at = NEVER};
    descriptor(fd)->epoll = epoll;
    struct epoll_event event = {EPOLLIN | EPOLLET, {.ptr = epoll}};
    HOST_CALL(SYS_epoll_ctl, all_instances, EPOLL_CTL_ADD, fd, (i64)&event);
    return fd;
}

i64 call_real_socket(const Call *call) {
    i64 result = host_call(call);
    struct epoll_event ready[READY_INSTANCES_MAX];
    i64 count = HOST_CALL(SYS_epoll_wait, all_instances, (i64)ready, READY_INSTANCES_MAX, 0);
    u64 arrives_at = now + options.network_ns * NS;
    for (i64 i = 0; i < count; i++) {
        Epoll *epoll = ready[i].data.ptr;
        epoll->real_events_at = min(epoll->real_events_at, arrives_at);
        if (epoll->sleeper && arrives_at + options.wake_ns * NS < due[epoll->sleeper - threads]) {
            wake(epoll->sleeper, arrives_at);
        }
    }
    return result;
}

static Watch *find_watch(Epoll *epoll, const Descriptor *target) {
    for (int i = 0; i < epoll->watch_count; i++) {
        if (epoll->watches[i].target == target) return &epoll->watches[i];
    }
    return NULL;
}

static void unwatch(Epoll *epoll, Descriptor *target) {
    Watch *watch = find_watch(epoll, target);
    if (watch) *watch = epoll->watches[--epoll->watch_count];
    for (int i = 0; i < target->watcher_count; i++) {
        if (target->watchers[i] == epoll) target->watchers[i] = target->watchers[--target->watcher_count];
    }
}

static Watch *add_watch(Epoll *epoll, Descriptor *target) {
    if (target->watcher_count == WATCHERS_MAX) fail("too many epoll instances watch one descriptor");
    target->watchers[target->watcher_count++] = epoll;
    if (epoll->watch_count == epoll->watch_capacity) {
        epoll->watch_capacity = 2 * epoll->watch_capacity + 8;
        epoll->watches = VG_(realloc)("watches", epoll->watches, epoll->watch_capacity * sizeof(Watch));
    }
    return &epoll->watches[epoll->watch_count++];
}

i64 emulate_epoll_ctl(const Call *call) {
    Epoll *epoll = descriptor(call->args[0])->epoll;
    int operation = call->args[1];
    Descriptor *target = descriptor(call->args[2]);
    const struct epoll_event *event = (struct epoll_event *)call->args[3];
    if (!epoll) return -EINVAL;
    if (target->kind == SOCKET) {
        // The socket may be ready already.
        epoll->real_events_at = min(epoll->real_events_at, now);
        if (epoll->sleeper) wake(epoll->sleeper, now);
        return host_call(call);
    }
    if (operation == EPOLL_CTL_DEL) {
        unwatch(epoll, target);
    } else {
        Watch *watch = find_watch(epoll, target);
        if (!watch) watch = add_watch(epoll, target);
        *watch = (Watch){.target = target, .events = event->events, .data = event->data.u64};
        if (target->pending) descriptor_notify(target, now);
    }
    charge(&counters->other_ps, EPOLL_CTL_PS);
    return 0;
}

// Clients are always writable, and are level-triggered whatever the watch asks for.
static UInt take_events(Watch *watch) {
    const Descriptor *target = watch->target;
    if (target->kind == EVENTFD && watch->events & EPOLLET) {
        if (watch->reported_count == target->pending) return 0;
        watch->reported_count = target->pending;
    }
    return watch->events & ((target->pending ? EPOLLIN : 0) | (target->kind == CLIENT ? EPOLLOUT : 0));
}

static int poll_emulated(Epoll *epoll, struct epoll_event *ready, int capacity) {
    int count = 0, first = epoll->next_watch;
    for (int i = 0; i < epoll->watch_count && count < capacity; i++) {
        Watch *watch = &epoll->watches[(first + i) % epoll->watch_count];
        UInt events = take_events(watch);
        if (!events) continue;
        ready[count++] = (struct epoll_event){events, {.u64 = watch->data}};
        epoll->next_watch = (first + i + 1) % epoll->watch_count;
    }
    return count;
}

static int poll_real(i64 fd, Epoll *epoll, struct epoll_event *ready, int capacity) {
    if (epoll->real_events_at > now || capacity == 0) return 0;
    i64 count = HOST_CALL(SYS_epoll_wait, fd, (i64)ready, capacity, 0);
    // A level-triggered socket may stay ready without a new event, so look again soon.
    epoll->real_events_at = count > 0 ? now + options.network_ns * NS / 2 : NEVER;
    return count > 0 ? count : 0;
}

static u64 end_of_wait(const Call *call) {
    if (call->number != SYS_epoll_pwait2) return end_of_timeout_ms(call->args[3]);
    const struct timespec *timeout = (struct timespec *)call->args[3];
    return timeout ? now + timespec_ps(timeout) : NEVER;
}

i64 emulate_epoll_wait(const Call *call) {
    i64 fd = call->args[0];
    Epoll *epoll = descriptor(fd)->epoll;
    struct epoll_event *ready = (struct epoll_event *)call->args[1];
    int capacity = call->args[2];
    if (!epoll) return -EINVAL;
    if (!current->is_polling) {
        current->poll_until = end_of_wait(call);
        counters->polls++;
        charge(&counters->poll_ps, options.poll_ns * NS);
    }
    int count = poll_emulated(epoll, ready, capacity);
    count += poll_real(fd, epoll, ready + count, capacity - count);

    current->is_polling = count == 0 && current->poll_until > now;
    epoll->sleeper = current->is_polling ? current : NULL;
    if (!current->is_polling) return count;
    counters->sleeps++;
    sleep_until(min(current->poll_until, epoll->real_events_at + options.wake_ns * NS));
    return RESTART;
}

#include "clocks.h"

#include <sys/time.h>

#include "threads.h"

// The wall clock's seconds at virtual time 0.
#define EPOCH_S 1800000000ull
// A longer time counts as NEVER, so that its picoseconds cannot overflow.
#define SECONDS_MAX 1000000ull
// Natively, reading a clock is no system call.
#define READ_CLOCK_PS (20 * NS)

u64 timespec_ps(const struct timespec *time) {
    u64 seconds = time->tv_sec;
    return seconds > SECONDS_MAX ? NEVER : seconds * SECOND + time->tv_nsec * NS;
}

static u64 epoch_s(clockid_t clock) {
    return clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE ? EPOCH_S : 0;
}

u64 time_of_clock(clockid_t clock, const struct timespec *time) {
    return timespec_ps(&(struct timespec){time->tv_sec - epoch_s(clock), time->tv_nsec});
}

u64 end_of_timeout_ms(int timeout_ms) {
    return timeout_ms < 0 ? NEVER : now + timeout_ms * MS;
}

static u64 read_clock(clockid_t clock) {
    if (clock == CLOCK_THREAD_CPUTIME_ID || clock == CLOCK_PROCESS_CPUTIME_ID) {
        return current->cpu_ps + now - running_since;
    }
    // A negative id is the CPU clock of another thread.
    return clock < 0 ? 0 : now;
}

i64 emulate_clock_gettime(const Call *call) {
    clockid_t clock = call->args[0];
    u64 ps = read_clock(clock);
    *(struct timespec *)call->args[1] = (struct timespec){ps / SECOND + epoch_s(clock), ps % SECOND / NS};
    charge(&counters->other_ps, READ_CLOCK_PS);
    return 0;
}

i64 emulate_gettimeofday(const Call *call) {
    struct timeval *time = (struct timeval *)call->args[0];
    if (time) *time = (struct timeval){now / SECOND + EPOCH_S, now % SECOND / US};
    charge(&counters->other_ps, READ_CLOCK_PS);
    return 0;
}

i64 emulate_time(const Call *call) {
    time_t seconds = now / SECOND + EPOCH_S;
    time_t *copy = (time_t *)call->args[0];
    if (copy) *copy = seconds;
    return seconds;
}

i64 emulate_clock_nanosleep(const Call *call) {
    const struct timespec *time = (struct timespec *)call->args[2];
    Bool is_absolute = call->args[1] & TIMER_ABSTIME;
    sleep_until(is_absolute ? time_of_clock(call->args[0], time) : now + timespec_ps(time));
    return 0;
}

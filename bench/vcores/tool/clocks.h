// The program's clocks and sleeps, in virtual time.
#pragma once

#include <time.h>

#include "host.h"

// The picoseconds of a duration, or of a time of the monotonic clock.
u64 timespec_ps(const struct timespec *time);

// The virtual time at which a clock shows `time`.
u64 time_of_clock(clockid_t clock, const struct timespec *time);

// The virtual time at which a timeout ends. A negative one never does.
u64 end_of_timeout_ms(int timeout_ms);

i64 emulate_clock_gettime(const Call *call);
i64 emulate_gettimeofday(const Call *call);
i64 emulate_time(const Call *call);
i64 emulate_clock_nanosleep(const Call *call);

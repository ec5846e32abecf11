// Shows the program a machine with the CPUs and the memory of the options.
#pragma once

#include "host.h"

i64 emulate_sched_getaffinity(const Call *call);
i64 emulate_getcpu(const Call *call);
i64 emulate_getrandom(const Call *call);

// Emulates opening a file that describes the machine. Other files are NOT_EMULATED.
i64 emulate_open(const char *path);

// Futexes, on which mutexes, condition variables and joins wait.
#pragma once

#include "host.h"

i64 emulate_futex(const Call *call);

// Ends the running thread, and wakes those that join it.
i64 emulate_exit(void);

// The only source of randomness, also for the program's `getrandom`. Its seed is fixed, so that runs repeat.
#pragma once

#include "base.h"

u64 random_next(void);

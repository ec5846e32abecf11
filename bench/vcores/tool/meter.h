// Measures a window of a phase, and prints the lines that results.py reads.
#pragma once

#include "base.h"

extern Bool is_measuring;

void meter_begin(void);
void meter_end(void);

void meter_add_latency(u64 ps);

// Attributes time and cache lines to a code address, if the running thread is being profiled.
void meter_add_to_site(u64 ip, u64 ps, u64 lines);

// Prints the results of the last window, and forgets them. `backlog` counts the requests that were due and never sent.
void meter_report(const char *name, u64 window_ns, u64 backlog);

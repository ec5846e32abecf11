// The file of requests that load.py writes.
//
// It begins with a table of the exponential distribution, because the tool has no logarithm. Phases follow.
#pragma once

#include "base.h"

typedef struct {
    char name[48];
    // So many of the clients take part.
    u64 clients;
    // Pipelines a second. With 0, each client sends its next pipeline some time after the replies to its last.
    u64 rate;
    u64 warm_up_ns;
    // With 0, each pipeline is sent once, and nothing is measured. Otherwise the clients cycle through them.
    u64 window_ns;
    u64 pipelines;
    u64 ops_per_pipeline;
    u64 replies_per_pipeline;
    // The bytes of all pipelines, with padding that aligns the next phase.
    u64 bytes;
    // Where each pipeline begins in those bytes, and where the last one ends. The bytes follow.
    UInt offsets[];
} Phase;

// Reads the file, and returns its first phase.
const Phase *load_read(const char *path);

// NULL after the last phase.
const Phase *load_next_phase(const Phase *phase);

const char *load_pipeline(const Phase *phase, u64 index, u64 *len);

// A random time between two arrivals of a Poisson process with this mean.
u64 load_random_interval(u64 mean_ps);

// The tool's options, each given as `--NAME=VALUE`.
#pragma once

#include "base.h"

// The name and the default of each numeric option.
#define NUMERIC_OPTIONS(OPTION)                                                                  \
    /* Prices. */                                                                                \
    OPTION(instr_ps, 200)     /* an instruction */                                               \
    OPTION(line_ns, 100)      /* a cache line that another CPU has written */                    \
    OPTION(recv_ns, 1300)     /* a receive, without its bytes */                                 \
    OPTION(send_ns, 5200)     /* a send, with its delivery over loopback */                      \
    OPTION(poll_ns, 400)      /* a call of epoll_wait */                                         \
    OPTION(waker_ns, 1200)    /* a wake-up, for the thread that causes it */                     \
    OPTION(wake_ns, 5000)     /* the delay until the woken thread runs */                        \
    OPTION(sleep_ns, 2000)    /* the woken thread's CPU time for having slept */                 \
    OPTION(think_ns, 50000)   /* from a reply to that client's next request */                   \
    OPTION(network_ns, 25000) /* between two nodes, one way */                                   \
    /* The machine that the server sees. */                                                      \
    OPTION(cpus, 2)                                                                              \
    OPTION(memory_mib, 256)                                                                      \
    /* The clients. */                                                                           \
    OPTION(port, 6379)                                                                           \
    OPTION(clients, 1)                                                                           \
    OPTION(memcached, 0)      /* 1 if replies are in memcached's text protocol, not RESP */      \
    OPTION(start_ms, 300)     /* the pause between `listen` and their connections */             \
    OPTION(settle_ms, 1300)   /* the pause before the first phase */                             \
    OPTION(gap_ms, 130)       /* the pause between phases */                                     \
    /* The emulation. */                                                                         \
    OPTION(quantum_ns, 250)   /* how far a thread may get ahead of the others */                 \
    OPTION(profile, 0)        /* 1 to count time and cache lines by code address */              \
    OPTION(profile_node, 0)   /* on which node of a cluster */

typedef struct {
#define FIELD(name, default_value) i64 name;
    NUMERIC_OPTIONS(FIELD)
#undef FIELD
    // The path of the file that load.h describes.
    const HChar *load;
} Options;

extern Options options;

// Returns whether the argument is one of these options.
Bool options_parse(const HChar *argument);

#include "meter.h"

#include "options.h"
#include "pub_tool_debuginfo.h"
#include "threads.h"

enum { LATENCY_US_MAX = 199999, SITE_BITS = 16, SITES_MAX = 1 << SITE_BITS };

typedef struct {
    u64 ip, ps, lines;
} Site;

// The state at one end of the window. The counters are those of the first node, which has the clients.
typedef struct {
    Counters counters;
    u64 cpu_ps[THREADS_MAX];
} Reading;

Bool is_measuring;

static Reading first, last;
// The number of requests for each latency in microseconds.
static UInt latencies[LATENCY_US_MAX + 1];
// A hash table with linear probing.
static Site sites[SITES_MAX];

static void take_reading(Reading *reading) {
    reading->counters = node_counters[0];
    for (int i = 0; i < thread_count; i++) reading->cpu_ps[i] = threads[i].cpu_ps;
}

void meter_begin(void) {
    take_reading(&first);
    is_measuring = True;
}

void meter_end(void) {
    take_reading(&last);
    is_measuring = False;
}

void meter_add_latency(u64 ps) {
    latencies[min(ps / US, LATENCY_US_MAX)]++;
}

void meter_add_to_site(u64 ip, u64 ps, u64 lines) {
    if (!is_measuring || !options.profile || current->node != options.profile_node) return;
    u64 hash = ip * 0x9E3779B97F4A7C15ull >> (64 - SITE_BITS);
    for (int probe = 0; probe < SITES_MAX; probe++) {
        Site *site = &sites[(hash + probe) % SITES_MAX];
        if (site->ip == ip || !site->ip) {
            *site = (Site){ip, site->ps + ps, site->lines + lines};
            return;
        }
    }
    fail("the profile has too many code addresses");
}

static int latency_us(int percentile) {
    u64 total = 0, seen = 0;
    for (int us = 0; us <= LATENCY_US_MAX; us++) total += latencies[us];
    for (int us = 0; us < LATENCY_US_MAX; us++) {
        seen += latencies[us];
        if (seen * 100 >= total * percentile) return us;
    }
    return LATENCY_US_MAX;
}

static void print_site(const Site *site) {
    DiEpoch epoch = VG_(current_DiEpoch)();
    const DebugInfo *file = VG_(find_DebugInfo)(epoch, site->ip);
    u64 address_in_file = site->ip - (file ? VG_(DebugInfo_get_text_bias)(file) : 0);
    const HChar *function;
    if (VG_(get_fnname)(epoch, site->ip, &function)) {
        VG_(printf)("site %llu %llu %s\n", site->ps, site->lines, function);
    } else {
        VG_(printf)("site %llu %llu %llx\n", site->ps, site->lines, address_in_file);
    }
}

void meter_report(const char *name, u64 window_ns, u64 backlog) {
    VG_(printf)("phase %s window_ns=%llu backlog=%llu", name, window_ns, backlog);
    VG_(printf)(" p50_us=%d p99_us=%d", latency_us(50), latency_us(99));
#define PRINT(name) VG_(printf)(" " #name "=%llu", last.counters.name - first.counters.name);
    COUNTERS(PRINT)
    VG_(printf)("\n");
    for (int i = 0; i < thread_count; i++) {
        const char *thread_name = threads[i].name[0] ? threads[i].name : "main";
        VG_(printf)("thread %d %llu %s\n", threads[i].node, last.cpu_ps[i] - first.cpu_ps[i], thread_name);
    }
    for (int i = 0; i < SITES_MAX; i++) {
        if (sites[i].ip) print_site(&sites[i]);
    }
    VG_(memset)(sites, 0, sizeof sites);
    VG_(memset)(latencies, 0, sizeof latencies);
}

#include "cache.h"

#include "meter.h"
#include "options.h"
#include "pub_tool_aspacemgr.h"
#include "threads.h"

// An older write is assumed to have left its CPU's private cache.
#define RECENT_PS (20 * MS)
// Loads that miss within this many instructions overlap.
enum { OVERLAP_INSTRUCTIONS = 40 };
// An overlapping load costs this fraction of a transfer. So does a store, because the store buffer hides the rest.
enum { HIDDEN_DIVISOR = 4 };
// Valgrind turns an atomic read-modify-write into a load and a compare-and-swap, within this many instructions.
enum { ATOMIC_INSTRUCTIONS = 3 };
// An address has 40 bits: those of a chunk, of a line in it, and of a byte in that.
enum { CHUNK_BITS = 18, LINE_BITS = 16, BYTE_BITS = 6 };

typedef struct {
    u64 written_at;
    // One bit for each CPU with a valid copy. Beyond 128 threads, several share a bit.
    u64 holders[2];
} Line;

Bool is_cache_modelled;

static Line *chunks[1 << CHUNK_BITS];
// The running CPU's place in `holders`.
static int own_word;
static u64 own_bit = 1;
static u64 last_miss_at;

void cache_switch_to(int thread_index) {
    own_word = thread_index / 64 % 2;
    own_bit = 1ull << thread_index % 64;
    last_miss_at = 0;
}

static inline Line *line_of(u64 address) {
    Line **chunk = &chunks[(address >> (LINE_BITS + BYTE_BITS)) % (1 << CHUNK_BITS)];
    if (UNLIKELY(!*chunk)) *chunk = VG_(am_shadow_alloc)(sizeof(Line) << LINE_BITS);
    return *chunk + (address >> BYTE_BITS) % (1 << LINE_BITS);
}

static inline Bool has_copy(const Line *line) {
    return (line->holders[own_word] & own_bit) != 0;
}

static inline Bool is_recent(const Line *line) {
    return line->written_at + RECENT_PS > now;
}

// Invalidates the copies of other CPUs. Returns whether that costs a transfer.
static inline Bool take_exclusively(Line *line) {
    Bool is_shared = (line->holders[own_word] & ~own_bit) || line->holders[!own_word];
    line->holders[own_word] = own_bit;
    line->holders[!own_word] = 0;
    return is_shared && is_recent(line);
}

static void transfer(u64 ps, u64 ip) {
    charge(&counters->lines_ps, ps);
    counters->lines++;
    meter_add_to_site(ip, 0, 1);
}

void cache_load(u64 address, u64 ip) {
    if (!is_cache_modelled) return;
    Line *line = line_of(address);
    if (LIKELY(has_copy(line))) return;
    line->holders[own_word] |= own_bit;
    if (!is_recent(line)) return;
    Bool overlaps = now - last_miss_at < OVERLAP_INSTRUCTIONS * options.instr_ps;
    transfer(options.line_ns * NS / (overlaps ? HIDDEN_DIVISOR : 1), ip);
    last_miss_at = now;
}

void cache_store(u64 address, u64 ip) {
    if (!is_cache_modelled) return;
    Line *line = line_of(address);
    if (take_exclusively(line)) transfer(options.line_ns * NS / HIDDEN_DIVISOR, ip);
    line->written_at = max(line->written_at, now);
}

// One CPU at a time has the line, so atomic operations queue for it: `written_at` is the end of that queue.
void cache_atomic(u64 address, u64 ip) {
    if (!is_cache_modelled) return;
    Line *line = line_of(address);
    Bool has_load_paid = has_copy(line) && now - last_miss_at < ATOMIC_INSTRUCTIONS * options.instr_ps;
    u64 free_at = line->written_at;
    // Clocks differ by up to a quantum, which is no queue.
    u64 ready_at = now + options.quantum_ns * NS;
    u64 queue_ps = max(free_at, ready_at) - ready_at;
    if (take_exclusively(line)) {
        if (has_load_paid) {
            charge(&counters->lines_ps, queue_ps);
        } else {
            transfer(queue_ps + options.line_ns * NS, ip);
        }
        free_at += options.line_ns * NS;
    }
    line->written_at = max(free_at, now);
}

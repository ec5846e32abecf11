// The types and units of all files. A Valgrind tool has no libc: its headers serve only for constants and structs.
#pragma once

#include "pub_tool_basics.h"

#include "libvex_guest_amd64.h"
#include "pub_tool_libcassert.h"
#include "pub_tool_libcbase.h"
#include "pub_tool_libcprint.h"

typedef ULong u64;
typedef Long i64;
typedef VexGuestAMD64State Registers;

// The registers begin with two words of Valgrind's own, which belong to no thread of the program.
enum { REGISTERS_OFFSET = 16 };

// Virtual time is in picoseconds, unless a name has another unit.
#define NS 1000ull
#define US (1000 * NS)
#define MS (1000 * US)
#define SECOND (1000 * MS)
// Later than any other time, and small enough to add to.
#define NEVER (~0ull >> 2)

static inline u64 min(u64 a, u64 b) {
    return a < b ? a : b;
}

static inline u64 max(u64 a, u64 b) {
    return a > b ? a : b;
}

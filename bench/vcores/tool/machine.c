#include "machine.h"

#include <errno.h>
#include <sys/syscall.h>

#include "options.h"
#include "random.h"
#include "threads.h"

// The size of the kernel's CPU mask.
enum { MASK_BYTES = 128 };

// Files with these in their path do not exist.
static const char *const HIDDEN[] = {
    "cpuset",
    "/sys/devices/system/cpu/cpu",
    "/sys/devices/system/node",
    // Without it, programs do not use the time stamp counter, which shows the host's time.
    "/proc/cpuinfo",
};

i64 emulate_sched_getaffinity(const Call *call) {
    UInt len = call->args[1];
    UChar *mask = (UChar *)call->args[2];
    VG_(memset)(mask, 0, len);
    for (int cpu = 0; cpu < options.cpus && cpu / 8 < len; cpu++) mask[cpu / 8] |= 1 << cpu % 8;
    return min(len, MASK_BYTES);
}

i64 emulate_getcpu(const Call *call) {
    UInt *cpu = (UInt *)call->args[0];
    if (cpu) *cpu = current_index() % options.cpus;
    return 0;
}

i64 emulate_getrandom(const Call *call) {
    char *bytes = (char *)call->args[0];
    i64 len = call->args[1];
    for (i64 i = 0; i < len; i++) bytes[i] = random_next() >> 32;
    return len;
}

static i64 open_text(const char *text) {
    i64 fd = HOST_CALL(SYS_memfd_create, (i64) "text");
    HOST_CALL(SYS_pwrite64, fd, (i64)text, VG_(strlen)(text));
    return fd;
}

i64 emulate_open(const char *path) {
    for (int i = 0; i < sizeof HIDDEN / sizeof *HIDDEN; i++) {
        if (VG_(strstr)(path, HIDDEN[i])) return -ENOENT;
    }
    char text[64];
    if (VG_STREQ(path, "/sys/devices/system/cpu/online")) {
        VG_(sprintf)(text, "0-%lld\n", options.cpus - 1);
        return open_text(text);
    }
    // Each shard reserves as much address space as the machine has memory, and Valgrind has little.
    if (VG_STREQ(path, "/proc/meminfo")) {
        VG_(sprintf)(text, "MemTotal: %lld kB\n", options.memory_mib << 10);
        return open_text(text);
    }
    return NOT_EMULATED;
}

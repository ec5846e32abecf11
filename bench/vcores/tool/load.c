#include "load.h"

#include <fcntl.h>
#include <sys/syscall.h>

#include "host.h"
#include "pub_tool_mallocfree.h"
#include "random.h"

// The table has this many quantiles, of a distribution with this mean.
enum { QUANTILES = 4096, QUANTILES_MEAN = 1024 };

static const UInt *quantiles;
static const char *end;

const Phase *load_read(const char *path) {
    i64 fd = HOST_CALL(SYS_open, (i64)path, O_RDONLY);
    i64 len = HOST_CALL(SYS_lseek, fd, 0, SEEK_END);
    if (len <= 0) fail("--load cannot be read");
    char *file = VG_(malloc)("load", len);
    if (HOST_CALL(SYS_pread64, fd, (i64)file, len, 0) != len) fail("--load cannot be read");
    HOST_CALL(SYS_close, fd);
    quantiles = (UInt *)file;
    end = file + len;
    return (Phase *)(quantiles + QUANTILES);
}

static const char *bytes_of(const Phase *phase) {
    return (const char *)&phase->offsets[phase->pipelines + 1];
}

const Phase *load_next_phase(const Phase *phase) {
    const char *next = bytes_of(phase) + phase->bytes;
    return next < end ? (const Phase *)next : NULL;
}

const char *load_pipeline(const Phase *phase, u64 index, u64 *len) {
    *len = phase->offsets[index + 1] - phase->offsets[index];
    return bytes_of(phase) + phase->offsets[index];
}

u64 load_random_interval(u64 mean_ps) {
    return mean_ps * quantiles[random_next() % QUANTILES] / QUANTILES_MEAN;
}

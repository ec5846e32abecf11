// Preloaded into a node. While the file in one of these variables exists, fdatasync
// takes a second longer (SLOW_SYNC_IF), does not return (HUNG_SYNC_IF) or fails (FAILED_SYNC_IF).
#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int exists(const char *variable) {
    const char *path = getenv(variable);
    return path && access(path, F_OK) == 0;
}

int fdatasync(int file) {
    if (exists("SLOW_SYNC_IF")) {
        sleep(1);
    }
    while (exists("HUNG_SYNC_IF")) {
        usleep(10000);
    }
    if (exists("FAILED_SYNC_IF")) {
        errno = EIO;
        return -1;
    }
    return syscall(SYS_fdatasync, file);
}

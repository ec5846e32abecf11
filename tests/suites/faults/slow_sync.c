// Preloaded into a node: fdatasync takes a second longer while the file in SLOW_SYNC_IF exists.
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int file) {
    if (access(getenv("SLOW_SYNC_IF"), F_OK) == 0) {
        sleep(1);
    }
    return syscall(SYS_fdatasync, file);
}

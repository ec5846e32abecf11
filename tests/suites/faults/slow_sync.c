// Preloaded into a node. While the file in one of these variables exists, fdatasync
// takes a second longer (SLOW_SYNC_IF), does not return (HUNG_SYNC_IF) or fails (FAILED_SYNC_IF).
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

static int exists(const char *variable) {
    const char *path = getenv(variable);
    return path && access(path, F_OK) == 0;
}

// Under `appendfsync always`, a node writes and syncs with one pwritev2, which bypasses the C library. With
// WITHOUT_PWRITEV2, the kernel seems to lack that, so that the node calls fdatasync instead.
__attribute__((constructor)) static void hide_pwritev2(void) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_pwritev2, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | ENOSYS),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    if (getenv("WITHOUT_PWRITEV2") &&
        (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter))) {
        abort();
    }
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

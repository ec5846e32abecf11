#include "host.h"

#include <sys/syscall.h>

i64 host_call(const Call *call) {
    const i64 *args = call->args;
    register i64 r10 __asm__("r10") = args[3];
    register i64 r8 __asm__("r8") = args[4];
    register i64 r9 __asm__("r9") = args[5];
    i64 result;
    __asm__ volatile("syscall"
                     : "=a"(result)
                     : "a"(call->number), "D"(args[0]), "S"(args[1]), "d"(args[2]), "r"(r10), "r"(r8), "r"(r9)
                     : "rcx", "r11", "memory");
    return result;
}

void host_exit(int status) {
    HOST_CALL(SYS_exit_group, status);
    __builtin_unreachable();
}

void fail(const char *reason) {
    VG_(printf)("error %s\n", reason);
    host_exit(1);
}

#include "syscalls.h"

#include <errno.h>
#include <linux/prctl.h>
#include <sys/syscall.h>

#include "clocks.h"
#include "connections.h"
#include "descriptors.h"
#include "epoll.h"
#include "futex.h"
#include "machine.h"
#include "threads.h"
#include "transfers.h"

#define OTHER_CALL_PS (500 * NS)
#define YIELD_PS (400 * NS)
#define FSYNC_PS (500 * US)
enum { SYSCALL_INSTRUCTION_BYTES = 2 };

static i64 block_until(u64 at) {
    sleep_until(at);
    return 0;
}

static i64 emulate(const Call *call, const Registers *registers) {
    const i64 *args = call->args;
    switch (call->number) {
    // Refused, so that the program falls back to calls that are emulated.
    case SYS_clone3:
    case SYS_rseq:
    case SYS_io_uring_setup:
        return -ENOSYS;

    // Ignored, because they would apply to the one real thread.
    case SYS_set_robust_list:
    case SYS_sigaltstack:
    case SYS_sched_setaffinity:
    case SYS_setpriority:
        return 0;
    // Ignored, because Valgrind would refuse to raise the limit on descriptors.
    case SYS_setrlimit:
        return 0;
    case SYS_prlimit64:
        return args[2] ? 0 : NOT_EMULATED;
    // The nodes of a cluster have a libc each, and cannot share the heap of brk. Without it, they use mmap.
    case SYS_brk:
        return 0;

    // Threads.
    case SYS_clone:
        return thread_clone(call, registers);
    case SYS_exit:
        return emulate_exit();
    case SYS_futex:
        return emulate_futex(call);
    case SYS_gettid:
        return FIRST_THREAD_ID + current_index();
    case SYS_prctl:
        if ((int)args[0] == PR_SET_NAME) VG_(strncpy)(current->name, (char *)args[1], sizeof current->name - 1);
        return 0;
    case SYS_sched_yield:
        charge(&counters->spin_ps, YIELD_PS);
        return 0;

    // Time.
    case SYS_clock_gettime:
        return emulate_clock_gettime(call);
    case SYS_gettimeofday:
        return emulate_gettimeofday(call);
    case SYS_time:
        return emulate_time(call);
    case SYS_clock_nanosleep:
        return emulate_clock_nanosleep(call);
    case SYS_nanosleep:
        return block_until(now + timespec_ps((struct timespec *)args[0]));
    case SYS_fsync:
    case SYS_fdatasync:
        return block_until(now + FSYNC_PS);
    // A blocking poll always times out.
    case SYS_poll:
        return (int)args[2] ? block_until(end_of_timeout_ms(args[2])) : NOT_EMULATED;
    // No signal ever arrives.
    case SYS_pause:
    case SYS_rt_sigtimedwait:
    case SYS_rt_sigsuspend:
        return block_until(NEVER);

    // The machine.
    case SYS_sched_getaffinity:
        return emulate_sched_getaffinity(call);
    case SYS_getcpu:
        return emulate_getcpu(call);
    case SYS_getrandom:
        return emulate_getrandom(call);
    case SYS_open:
        return emulate_open((char *)args[0]);
    case SYS_openat:
        return emulate_open((char *)args[1]);

    // Descriptors.
    case SYS_eventfd2:
        return emulate_eventfd(call);
    case SYS_socket:
        return descriptor_open(host_call(call), SOCKET);
    case SYS_socketpair:
        return emulate_socketpair(call);
    case SYS_fcntl:
        return emulate_fcntl(call);
    case SYS_bind:
        return emulate_bind(call);
    case SYS_listen:
        return emulate_listen(call);
    case SYS_accept:
    case SYS_accept4:
        return emulate_accept(call);
    case SYS_connect:
    case SYS_shutdown:
        return call_real_socket(call);
    case SYS_getsockname:
    case SYS_getpeername:
        return emulate_socket_name(call);
    case SYS_close:
        return emulate_close(call);
    case SYS_epoll_create:
    case SYS_epoll_create1:
        return emulate_epoll_create(call);
    case SYS_epoll_ctl:
        return emulate_epoll_ctl(call);
    case SYS_epoll_wait:
    case SYS_epoll_pwait:
    case SYS_epoll_pwait2:
        return emulate_epoll_wait(call);
    case SYS_read:
    case SYS_readv:
    case SYS_recvfrom:
    case SYS_recvmsg:
        return emulate_read(call);
    case SYS_write:
    case SYS_writev:
    case SYS_pwrite64:
    case SYS_pwritev:
    case SYS_sendto:
    case SYS_sendmsg:
        return emulate_write(call);

    default:
        charge(&counters->other_ps, OTHER_CALL_PS);
        return NOT_EMULATED;
    }
}

u64 on_syscall(Registers *registers, u64 next_ip) {
    Call call = {
        registers->guest_RAX,
        {registers->guest_RDI, registers->guest_RSI, registers->guest_RDX, registers->guest_R10, registers->guest_R8,
         registers->guest_R9},
    };
    resume_ip = next_ip;
    i64 result = emulate(&call, registers);
    if (result == NOT_EMULATED) return 0;
    if (result == RESTART) {
        resume_ip -= SYSCALL_INSTRUCTION_BYTES;
    } else {
        registers->guest_RAX = result;
    }
    return 1;
}

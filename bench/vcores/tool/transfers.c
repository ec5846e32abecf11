#include "transfers.h"

#include <errno.h>
#include <sys/socket.h>
#include <sys/syscall.h>

#include "clients.h"
#include "descriptors.h"
#include "epoll.h"
#include "options.h"

#define SOCKET_BYTE_PS 100
#define EMPTY_RECEIVE_PS (300 * NS)
#define EVENTFD_PS (200 * NS)
#define FILE_WRITE_PS (1500 * NS)
#define FILE_BYTE_PS 300

static void charge_socket(i64 call_ns, i64 len) {
    charge(&counters->socket_ps, call_ns * NS + (len > 0 ? len : 0) * SOCKET_BYTE_PS);
}

static i64 read_client(Descriptor *connection, const Call *call) {
    if (call->number != SYS_read && call->number != SYS_recvfrom) fail("vectored reads from clients are not emulated");
    if (!connection->pending) {
        charge(&counters->socket_ps, EMPTY_RECEIVE_PS);
        return -EAGAIN;
    }
    i64 len = clients_read(connection, (char *)call->args[1], call->args[2]);
    charge_socket(options.recv_ns, len);
    return len;
}

static i64 read_eventfd(Descriptor *eventfd, u64 *count) {
    *count = eventfd->pending;
    eventfd->pending = 0;
    charge(&counters->other_ps, EVENTFD_PS);
    return *count ? (i64)sizeof *count : -EAGAIN;
}

i64 emulate_read(const Call *call) {
    Descriptor *source = descriptor(call->args[0]);
    switch (source->kind) {
    case CLIENT:
        return read_client(source, call);
    case EVENTFD:
        return read_eventfd(source, (u64 *)call->args[1]);
    case SOCKET: {
        i64 len = call_real_socket(call);
        charge_socket(options.recv_ns, len);
        return len;
    }
    case PAIR:
        if (call->number == SYS_read || !(call->args[3] & MSG_DONTWAIT)) sleep_until(NEVER);
        return -EAGAIN;
    case REAL:
    case LISTENER:
    case EPOLL:
        break;
    }
    return NOT_EMULATED;
}

static i64 write_eventfd(Descriptor *eventfd, const u64 *count) {
    eventfd->pending += *count;
    Bool has_woken = descriptor_notify(eventfd, now);
    counters->wakes += has_woken;
    charge(&counters->other_ps, EVENTFD_PS + has_woken * options.waker_ns * NS);
    return sizeof *count;
}

static i64 write_buffers(const Call *call, const struct iovec *buffers, u64 count) {
    Descriptor *sink = descriptor(call->args[0]);
    i64 len = 0;
    for (u64 i = 0; i < count; i++) len += buffers[i].iov_len;
    if (sink->kind != SOCKET && sink->kind != CLIENT) {
        charge(&counters->other_ps, FILE_WRITE_PS + len * FILE_BYTE_PS);
        return NOT_EMULATED;
    }
    charge_socket(options.send_ns, len);
    if (sink->kind == SOCKET) return call_real_socket(call);
    counters->sends++;
    for (u64 i = 0; i < count; i++) clients_write(sink, buffers[i].iov_base, buffers[i].iov_len);
    return len;
}

i64 emulate_write(const Call *call) {
    Descriptor *sink = descriptor(call->args[0]);
    void *data = (void *)call->args[1];
    if (sink->kind == EVENTFD) return write_eventfd(sink, data);
    switch (call->number) {
    case SYS_sendmsg: {
        const struct msghdr *message = data;
        return write_buffers(call, message->msg_iov, message->msg_iovlen);
    }
    case SYS_writev:
    case SYS_pwritev:
        return write_buffers(call, data, call->args[2]);
    default:
        return write_buffers(call, &(struct iovec){data, call->args[2]}, 1);
    }
}

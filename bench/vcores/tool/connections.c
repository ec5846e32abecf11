#include "connections.h"

#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <sys/syscall.h>

#include "clients.h"
#include "descriptors.h"
#include "epoll.h"
#include "options.h"

#define ACCEPT_PS (5 * US)

i64 emulate_eventfd(const Call *call) {
    i64 fd = descriptor_open(host_call(call), EVENTFD);
    if (fd >= 0) descriptor(fd)->pending = (UInt)call->args[0];
    return fd;
}

i64 emulate_socketpair(const Call *call) {
    i64 result = host_call(call);
    const int *fds = (int *)call->args[3];
    if (result == 0) {
        descriptor_open(fds[0], PAIR);
        descriptor_open(fds[1], PAIR);
    }
    return result;
}

i64 emulate_fcntl(const Call *call) {
    int command = call->args[1];
    if (command != F_DUPFD && command != F_DUPFD_CLOEXEC) return NOT_EMULATED;
    const Descriptor *original = descriptor(call->args[0]);
    i64 fd = descriptor_open(host_call(call), original->kind);
    if (fd >= 0) descriptor(fd)->epoll = original->epoll;
    return fd;
}

i64 emulate_bind(const Call *call) {
    Descriptor *socket = descriptor(call->args[0]);
    // An IPv6 address has its port in the same place.
    socket->port = __builtin_bswap16(((struct sockaddr_in *)call->args[1])->sin_port);
    return socket->port == options.port ? 0 : host_call(call);
}

i64 emulate_listen(const Call *call) {
    Descriptor *socket = descriptor(call->args[0]);
    if (socket->port != options.port) return host_call(call);
    clients_listen(socket);
    return 0;
}

// Writes a loopback address to the second and third argument of a call.
static void return_address(const Call *call, int port) {
    struct sockaddr_in *address = (struct sockaddr_in *)call->args[1];
    if (!address) return;
    *address = (struct sockaddr_in){AF_INET, __builtin_bswap16(port), {__builtin_bswap32(INADDR_LOOPBACK)}};
    *(socklen_t *)call->args[2] = sizeof *address;
}

i64 emulate_accept(const Call *call) {
    const Descriptor *socket = descriptor(call->args[0]);
    if (socket->kind == SOCKET) return descriptor_open(host_call(call), SOCKET);
    if (socket->kind != LISTENER || !socket->pending) return -EAGAIN;
    // The real socket stays unconnected, and serves for calls such as setsockopt.
    i64 fd = descriptor_open(HOST_CALL(SYS_socket, AF_INET, SOCK_STREAM), CLIENT);
    if (fd < 0) fail("no descriptor for a client: raise ulimit -n");
    clients_accept(descriptor(fd));
    return_address(call, 0);
    charge(&counters->other_ps, ACCEPT_PS);
    return fd;
}

i64 emulate_socket_name(const Call *call) {
    DescriptorKind kind = descriptor(call->args[0])->kind;
    if (kind != CLIENT && kind != LISTENER) return NOT_EMULATED;
    return_address(call, options.port);
    return 0;
}

i64 emulate_close(const Call *call) {
    Descriptor *closed = descriptor(call->args[0]);
    DescriptorKind kind = closed->kind;
    if (kind == CLIENT) fail("the server has closed a client's connection");
    closed->kind = REAL;
    closed->pending = 0;
    closed->epoll = NULL;
    return kind == SOCKET ? call_real_socket(call) : NOT_EMULATED;
}

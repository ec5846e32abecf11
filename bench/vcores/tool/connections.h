// The system calls that open, connect and close descriptors.
#pragma once

#include "host.h"

i64 emulate_eventfd(const Call *call);
i64 emulate_socketpair(const Call *call);
i64 emulate_fcntl(const Call *call);
i64 emulate_bind(const Call *call);
i64 emulate_listen(const Call *call);
i64 emulate_accept(const Call *call);
// getsockname and getpeername.
i64 emulate_socket_name(const Call *call);
i64 emulate_close(const Call *call);

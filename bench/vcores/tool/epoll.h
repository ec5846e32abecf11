// epoll, for emulated descriptors and for the real sockets between nodes.
#pragma once

#include "host.h"

void epoll_init(void);

i64 emulate_epoll_create(const Call *call);
i64 emulate_epoll_ctl(const Call *call);
// Also epoll_pwait and epoll_pwait2.
i64 emulate_epoll_wait(const Call *call);

// Makes a call on a real socket. The events that it causes become visible after the delay of the network.
i64 call_real_socket(const Call *call);

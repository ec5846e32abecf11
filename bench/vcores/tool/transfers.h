// The system calls that read and write.
#pragma once

#include "host.h"

// read, readv, recvfrom and recvmsg.
i64 emulate_read(const Call *call);

// write, writev, pwrite64, pwritev, sendto and sendmsg.
i64 emulate_write(const Call *call);

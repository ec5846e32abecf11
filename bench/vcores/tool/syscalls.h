// Decides how each system call is emulated.
//
// A call that is left to Valgrind runs in real time, and stops all threads while it blocks. So every call in which a
// server may block needs a case in syscalls.c.
#pragma once

#include "base.h"

// Instrumented code calls this before each `syscall` instruction. Returns 1 if it has emulated the call, and
// 0 if Valgrind must make it.
u64 on_syscall(Registers *registers, u64 next_ip);

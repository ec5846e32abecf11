// Runs the thread whose clock is furthest behind, and the clients' events in between.
#pragma once

#include "base.h"

// Instrumented code calls this when the running thread has passed its deadline or made an emulated system call.
// Puts the next thread into `registers`, and returns the address at which that continues.
u64 switch_thread(Registers *registers);

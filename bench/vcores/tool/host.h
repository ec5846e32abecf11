// The real kernel.
#pragma once

#include "base.h"

// A system call of the emulated program.
typedef struct {
    i64 number;
    i64 args[6];
} Call;

// Besides the kernel's results, the emulation of a call can have one of these two.
// Valgrind makes the call as usual.
#define NOT_EMULATED (-1000000ll)
// The thread has blocked, and makes the call again when it wakes.
#define RESTART (-1000001ll)

// Makes a real system call, of which Valgrind knows nothing. An error is a negative errno.
i64 host_call(const Call *call);
#define HOST_CALL(number, ...) host_call(&(Call){number, {__VA_ARGS__}})

__attribute__((noreturn)) void host_exit(int status);

// Ends the run with a message that emulator.py reports.
__attribute__((noreturn)) void fail(const char *reason);

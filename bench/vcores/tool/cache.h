// The cost of moving cache lines between CPUs.
//
// Caches are infinite. An access costs a transfer only if the line was written recently, and this CPU lacks a valid
// copy or, for a write, another CPU has one.
#pragma once

#include "base.h"

// While this is off, accesses cost nothing and are not recorded, which speeds up the start of the server.
extern Bool is_cache_modelled;

// Makes further accesses those of this thread's CPU.
void cache_switch_to(int thread_index);

// Instrumented code calls these before each access that is not to the stack. `ip` is the instruction's address.
void cache_load(u64 address, u64 ip);
void cache_store(u64 address, u64 ip);
void cache_atomic(u64 address, u64 ip);

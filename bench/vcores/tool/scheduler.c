#include "scheduler.h"

#include "cache.h"
#include "clients.h"
#include "meter.h"
#include "options.h"
#include "random.h"
#include "threads.h"

// A run that takes longer is stuck.
#define RUN_PS_MAX (100 * SECOND)
// A thread that waits longer for a futex is idle, not contending.
#define PARKED_PS_MAX (20 * MS)

typedef struct {
    // The thread that is due first.
    int index;
    // When the second is due.
    u64 others_due_at;
} Choice;

static void suspend_current(void) {
    u64 ran_ps = now - running_since;
    counters->busy_ps += ran_ps;
    current->cpu_ps += ran_ps;
    meter_add_to_site(resume_ip, ran_ps, 0);
    due[current_index()] = current->rest == AWAKE ? now : current->rest_until;
}

static Choice first_due(void) {
    Choice choice = {0, NEVER};
    for (int i = 1; i < thread_count; i++) {
        if (due[i] < due[choice.index]) {
            choice = (Choice){i, due[choice.index]};
        } else {
            choice.others_due_at = min(choice.others_due_at, due[i]);
        }
    }
    return choice;
}

// An event can wake a thread, so the choice is repeated after each.
static Choice choose_after_events(void) {
    Choice choice = first_due();
    while (timeline_next_at() <= min(due[choice.index], RUN_PS_MAX)) {
        clients_handle(timeline_take());
        choice = first_due();
    }
    if (due[choice.index] > RUN_PS_MAX) fail("the server is stuck");
    return choice;
}

static void swap_registers(Registers *cpu, Registers *saved, const Registers *restored) {
    for (int word = REGISTERS_OFFSET / sizeof(u64); word < sizeof(Registers) / sizeof(u64); word++) {
        ((u64 *)saved)[word] = ((u64 *)cpu)[word];
        ((u64 *)cpu)[word] = ((const u64 *)restored)[word];
    }
}

static void end_rest(void) {
    if (current->rest == PARKED && now - current->parked_at < PARKED_PS_MAX) {
        counters->parked_ps += now - current->parked_at;
    }
    current->rest = AWAKE;
    current->futex = 0;
    charge(&counters->other_ps, options.sleep_ns * NS);
}

static void resume(Choice choice) {
    current = &threads[choice.index];
    counters = &node_counters[current->node];
    now = running_since = due[choice.index];
    cache_switch_to(choice.index);

    u64 quantum_ps = options.quantum_ns * NS;
    deadline = min(timeline_next_at(), choice.others_due_at) + quantum_ps;
    // A profile samples at the switches, so it needs them often, and at random times.
    if (is_measuring && options.profile && deadline > now + quantum_ps) deadline = now + random_next() % quantum_ps;
    if (current->rest != AWAKE) end_rest();
}

u64 switch_thread(Registers *registers) {
    suspend_current();
    registers->guest_RIP = resume_ip;
    Choice choice = choose_after_events();
    if (choice.index != current_index()) {
        swap_registers(registers, &current->registers, &threads[choice.index].registers);
    }
    resume(choice);
    return registers->guest_RIP;
}

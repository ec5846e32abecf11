// The future events of the emulated clients, in the order of their times.
#pragma once

#include "base.h"

enum { CLIENTS_MAX = 16384 };

typedef enum {
    CLIENTS_CONNECT,
    PHASE_BEGINS,
    WINDOW_BEGINS,
    WINDOW_ENDS,
    // In a phase with a fixed rate.
    REQUEST_IS_DUE,
    // A client may send its next pipeline.
    CLIENT_IS_READY,
} EventKind;

typedef struct {
    u64 at;
    EventKind kind;
    // Of CLIENT_IS_READY.
    struct Client *client;
} Event;

void timeline_add(Event event);

// The time of the first event, or NEVER.
u64 timeline_next_at(void);

// Removes the first event.
Event timeline_take(void);

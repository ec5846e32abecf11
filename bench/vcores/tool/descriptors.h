// What the emulation knows of each file descriptor.
//
// Every emulated descriptor also exists in the real kernel, which so assigns the numbers and answers harmless calls.
#pragma once

#include "threads.h"

enum { DESCRIPTORS_MAX = 20000, WATCHERS_MAX = 140 };

typedef enum {
    // Files, pipes and whatever else is left to the real kernel.
    REAL,
    // A socket between nodes. It is real too, but its calls have prices, and its events a delay.
    SOCKET,
    // The socket on the port of the options, and the connections of emulated clients.
    LISTENER,
    CLIENT,
    EVENTFD,
    EPOLL,
    // An end of a socket pair. Servers wait on these for signals, so nothing ever arrives.
    PAIR,
} DescriptorKind;

// An emulated descriptor's registration with an epoll instance.
typedef struct {
    struct Descriptor *target;
    UInt events;
    u64 data;
    // An edge-triggered eventfd is reported only if its counter differs from this.
    u64 reported_count;
} Watch;

typedef struct {
    Watch *watches;
    int watch_count, watch_capacity;
    // Where the next poll begins, so that every descriptor gets its turn.
    int next_watch;
    // The thread that is blocked on the instance, or NULL.
    Thread *sleeper;
    // When events of real sockets become visible, or NEVER.
    u64 real_events_at;
} Epoll;

typedef struct Descriptor {
    DescriptorKind kind;
    // What can be read: an eventfd's counter, a listener's connections, or the bytes of a client's pipeline.
    u64 pending;
    // The epoll instances that watch it.
    Epoll *watchers[WATCHERS_MAX];
    int watcher_count;

    // Of a SOCKET: the port to which it is bound.
    int port;
    // Of a CLIENT.
    struct Client *client;
    // Of an EPOLL. Duplicates of the descriptor share it.
    Epoll *epoll;
} Descriptor;

void descriptors_init(void);

// A number that is no valid descriptor has the entry of standard input, which is REAL.
Descriptor *descriptor(i64 fd);

// Resets the entry of a new descriptor. Returns `fd`, which may also be the error of the call that failed to open it.
i64 descriptor_open(i64 fd, DescriptorKind kind);

// Wakes the threads that are blocked on an epoll instance with this descriptor. Returns whether there were any.
Bool descriptor_notify(Descriptor *target, u64 at);

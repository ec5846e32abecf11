#include "timeline.h"

#include "threads.h"

// One for each client, and one of each other kind.
enum { EVENTS_MAX = CLIENTS_MAX + CLIENT_IS_READY };

// A binary min-heap.
static Event heap[EVENTS_MAX];
static int len;

void timeline_add(Event event) {
    tl_assert(len < EVENTS_MAX);
    int hole = len++;
    while (hole > 0 && heap[(hole - 1) / 2].at > event.at) {
        heap[hole] = heap[(hole - 1) / 2];
        hole = (hole - 1) / 2;
    }
    heap[hole] = event;
    yield_by(event.at);
}

u64 timeline_next_at(void) {
    return len ? heap[0].at : NEVER;
}

Event timeline_take(void) {
    tl_assert(len > 0);
    Event first = heap[0], last = heap[--len];
    int hole = 0;
    for (int child = 1; child < len; child = 2 * hole + 1) {
        if (child + 1 < len && heap[child + 1].at < heap[child].at) child++;
        if (heap[child].at >= last.at) break;
        heap[hole] = heap[child];
        hole = child;
    }
    heap[hole] = last;
    return first;
}

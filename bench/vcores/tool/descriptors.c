#include "descriptors.h"

#include "pub_tool_aspacemgr.h"

static Descriptor *table;

void descriptors_init(void) {
    table = VG_(am_shadow_alloc)(DESCRIPTORS_MAX * sizeof(Descriptor));
}

Descriptor *descriptor(i64 fd) {
    return &table[(UInt)fd < DESCRIPTORS_MAX ? (UInt)fd : 0];
}

i64 descriptor_open(i64 fd, DescriptorKind kind) {
    if (fd >= DESCRIPTORS_MAX) fail("too many file descriptors");
    if (fd >= 0) table[fd] = (Descriptor){.kind = kind};
    return fd;
}

Bool descriptor_notify(Descriptor *target, u64 at) {
    Bool has_woken = False;
    for (int i = 0; i < target->watcher_count; i++) {
        Epoll *epoll = target->watchers[i];
        if (!epoll->sleeper) continue;
        wake(epoll->sleeper, at);
        epoll->sleeper = NULL;
        has_woken = True;
    }
    return has_woken;
}

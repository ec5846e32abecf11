#include "clients.h"

#include "cache.h"
#include "load.h"
#include "meter.h"
#include "options.h"
#include "random.h"
#include "replies.h"

// In a closed loop, the clients send their first pipelines at random within this time.
#define STAGGER_PS (100 * US)
enum { BACKLOG_MAX = 1 << 20 };

typedef struct Client {
    Descriptor *connection;
    // The part of the pipeline that the server has not read. Its length is the connection's `pending`.
    const char *unread;
    ReplyParser replies;
    // Latency counts from when the pipeline was due, which avoids coordinated omission.
    u64 due_at;
    // The pipeline was sent within the window.
    Bool is_measured;
} Client;

static Client clients[CLIENTS_MAX];
static int client_count;
static Descriptor *listener;

static const Phase *phase;
// Once this is off, the phase ends with the last reply.
static Bool is_sending;
static u64 sent, in_flight;

// With a fixed rate: the clients that wait for a request to be due, and the times of requests that wait for a client.
static Client *idle[CLIENTS_MAX];
static int idle_count;
static u64 backlog[BACKLOG_MAX];
static u64 backlog_head, backlog_tail;

void clients_init(void) {
    if (options.clients > CLIENTS_MAX) fail("too many clients");
    phase = load_read(options.load);
}

void clients_listen(Descriptor *socket) {
    if (listener) return;
    listener = socket;
    listener->kind = LISTENER;
    listener->pending = options.clients;
    timeline_add((Event){now + options.start_ms * MS, CLIENTS_CONNECT});
}

void clients_accept(Descriptor *connection) {
    connection->client = &clients[client_count++];
    connection->client->connection = connection;
    if (--listener->pending == 0) timeline_add((Event){now + options.settle_ms * MS, PHASE_BEGINS});
}

static void begin_phase(u64 at) {
    sent = idle_count = backlog_head = backlog_tail = 0;
    is_sending = True;
    is_cache_modelled = phase->window_ns > 0;
    for (int i = 0; i < phase->clients; i++) {
        if (phase->rate) {
            idle[idle_count++] = &clients[i];
        } else {
            timeline_add((Event){at + random_next() % STAGGER_PS, CLIENT_IS_READY, &clients[i]});
        }
    }
    if (phase->rate) timeline_add((Event){at, REQUEST_IS_DUE});
    if (phase->window_ns) {
        timeline_add((Event){at + phase->warm_up_ns * NS, WINDOW_BEGINS});
        timeline_add((Event){at + (phase->warm_up_ns + phase->window_ns) * NS, WINDOW_ENDS});
    }
}

static void end_phase(u64 at) {
    if (phase->window_ns) meter_report(phase->name, phase->window_ns, backlog_tail - backlog_head);
    phase = load_next_phase(phase);
    if (!phase) {
        VG_(printf)("done\n");
        host_exit(0);
    }
    timeline_add((Event){at + options.gap_ms * MS, PHASE_BEGINS});
}

static void send_pipeline(Client *client, u64 due_at, u64 at) {
    client->unread = load_pipeline(phase, sent++ % phase->pipelines, &client->connection->pending);
    client->replies.missing = phase->replies_per_pipeline;
    client->due_at = due_at;
    client->is_measured = is_measuring;
    in_flight++;
    descriptor_notify(client->connection, at);
    if (!phase->window_ns && sent == phase->pipelines) is_sending = False;
}

static void on_request_due(u64 at) {
    if (idle_count) {
        int chosen = random_next() % idle_count;
        Client *client = idle[chosen];
        idle[chosen] = idle[--idle_count];
        send_pipeline(client, at, at);
    } else {
        if (backlog_tail - backlog_head == BACKLOG_MAX) fail("the server is far too slow for this rate");
        backlog[backlog_tail++ % BACKLOG_MAX] = at;
    }
    timeline_add((Event){at + load_random_interval(SECOND / phase->rate), REQUEST_IS_DUE});
}

static void on_client_ready(Client *client, u64 at) {
    if (!phase->rate) {
        send_pipeline(client, at, at);
    } else if (backlog_head < backlog_tail) {
        send_pipeline(client, backlog[backlog_head++ % BACKLOG_MAX], at);
    } else {
        idle[idle_count++] = client;
    }
}

void clients_handle(Event event) {
    switch (event.kind) {
    case CLIENTS_CONNECT:
        descriptor_notify(listener, event.at);
        break;
    case PHASE_BEGINS:
        begin_phase(event.at);
        break;
    case WINDOW_BEGINS:
        meter_begin();
        break;
    case WINDOW_ENDS:
        meter_end();
        is_sending = is_cache_modelled = False;
        if (!in_flight) end_phase(event.at);
        break;
    case REQUEST_IS_DUE:
        if (is_sending) on_request_due(event.at);
        break;
    case CLIENT_IS_READY:
        if (is_sending) on_client_ready(event.client, event.at);
        break;
    }
}

u64 clients_read(Descriptor *connection, char *buffer, u64 capacity) {
    u64 len = min(connection->pending, capacity);
    VG_(memcpy)(buffer, connection->client->unread, len);
    connection->client->unread += len;
    connection->pending -= len;
    return len;
}

void clients_write(Descriptor *connection, const char *bytes, u64 len) {
    Client *client = connection->client;
    if (!replies_parse(&client->replies, bytes, len)) return;
    counters->ops += phase->ops_per_pipeline;
    if (client->is_measured) meter_add_latency(now - client->due_at);
    in_flight--;
    if (is_sending) {
        timeline_add((Event){now + options.think_ns * NS, CLIENT_IS_READY, client});
    } else if (!in_flight) {
        end_phase(now);
    }
}

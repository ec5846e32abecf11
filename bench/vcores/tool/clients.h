// The emulated clients, which play the phases of the load. They take no CPU time, and end the process when done.
#pragma once

#include "descriptors.h"
#include "timeline.h"

void clients_init(void);

// The server listens on the port of the options. All clients connect to the first socket that does.
void clients_listen(Descriptor *socket);

// The server has accepted the next client as `connection`.
void clients_accept(Descriptor *connection);

// Copies pending bytes of a client's pipeline to the server. Returns their number.
u64 clients_read(Descriptor *connection, char *buffer, u64 capacity);

// Passes bytes from the server to a client.
void clients_write(Descriptor *connection, const char *bytes, u64 len);

void clients_handle(Event event);

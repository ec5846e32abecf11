// Counts the server's replies to a pipeline, in RESP2 or memcached's text protocol. They may arrive in any pieces.
#pragma once

#include "base.h"

typedef struct {
    // The replies, and elements of arrays, that are still to come.
    i64 missing;
    // The first byte of the current line, or 0 before it.
    char type;
    // The number in that line so far.
    i64 number;
    // The rest of a bulk string, with its line end.
    i64 bulk_bytes;
} ReplyParser;

// Returns whether these bytes complete the last reply. An error or a null in RESP ends the run.
Bool replies_parse(ReplyParser *parser, const char *bytes, i64 len);

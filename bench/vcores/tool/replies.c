#include "replies.h"

#include "host.h"
#include "options.h"

enum { ERROR_LEN_MAX = 100 };

// A reply ends with the line END or STORED. No value of the workloads begins with either letter.
static void parse_memcached(ReplyParser *parser, char byte) {
    if (!parser->type) parser->type = byte;
    if (byte != '\n') return;
    if (parser->type == 'E' || parser->type == 'S') parser->missing--;
    parser->type = 0;
}

static void fail_with_line(const char *bytes, i64 len) {
    char line[ERROR_LEN_MAX + 1] = {0};
    for (int i = 0; i < min(len, ERROR_LEN_MAX) && bytes[i] != '\r'; i++) line[i] = bytes[i];
    fail(line);
}

static void end_resp_line(ReplyParser *parser) {
    if (parser->type == '$') {
        parser->bulk_bytes = parser->number + 2;
    } else {
        parser->missing += (parser->type == '*' ? parser->number : 0) - 1;
    }
    parser->type = 0;
    parser->number = 0;
}

// Returns how many bytes it has consumed.
static i64 parse_resp(ReplyParser *parser, const char *bytes, i64 len) {
    if (parser->bulk_bytes) {
        i64 skipped = min(parser->bulk_bytes, len);
        parser->bulk_bytes -= skipped;
        if (!parser->bulk_bytes) parser->missing--;
        return skipped;
    }
    char byte = bytes[0];
    if (!parser->type) {
        if (byte == '-') fail_with_line(bytes, len);
        parser->type = byte;
    } else if (byte == '-' && (parser->type == '$' || parser->type == '*')) {
        fail("a reply is null, although all keys exist");
    } else if (VG_(isdigit)(byte)) {
        parser->number = parser->number * 10 + byte - '0';
    } else if (byte == '\n') {
        end_resp_line(parser);
    }
    return 1;
}

Bool replies_parse(ReplyParser *parser, const char *bytes, i64 len) {
    for (i64 at = 0; at < len && parser->missing;) {
        if (options.memcached) {
            parse_memcached(parser, bytes[at++]);
        } else {
            at += parse_resp(parser, bytes + at, len - at);
        }
        if (!parser->missing) return True;
    }
    return False;
}

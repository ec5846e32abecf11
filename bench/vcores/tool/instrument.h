// Adds the emulation to each block of the program, in Valgrind's intermediate representation (IR).
#pragma once

#include "base.h"
#include "pub_tool_tooliface.h"

IRSB *instrument(VgCallbackClosure *closure, IRSB *original, const VexGuestLayout *layout,
                 const VexGuestExtents *extents, const VexArchInfo *host, IRType guest_word, IRType host_word);

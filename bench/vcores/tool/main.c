// vcores: a Valgrind tool that runs an unmodified epoll server on many virtual CPUs, in virtual time.
//
// Every thread has a CPU and a clock. A clock advances by a fixed time for each instruction and system call, and by
// the cache lines that another CPU has written. The thread that is furthest behind runs, until it is a quantum ahead.
//
//   instrument, scheduler, threads    advance the clocks and switch threads
//   cache                             prices memory accesses
//   syscalls                          dispatches to clocks, futex, machine, connections, transfers and epoll
//   descriptors                       the state that the last three share
//   clients, timeline, load, replies  generate the load
//   meter                             prints the results
//
// Real sockets connect the nodes of a cluster, so the tool must run in a network namespace of its own.

#include "clients.h"
#include "descriptors.h"
#include "epoll.h"
#include "instrument.h"
#include "options.h"
#include "pub_tool_options.h"

static void start(void) {
    clients_init();
    epoll_init();
    descriptors_init();
}

static void print_usage(void) {
    VG_(printf)("    see options.h\n");
}

static void finish(Int exit_code) {
    VG_(printf)("error the server has exited\n");
}

static void register_tool(void) {
    VG_(details_name)("vcores");
    VG_(details_version)(NULL);
    VG_(details_description)("virtual CPUs");
    VG_(details_copyright_author)("The Velodrome authors");
    VG_(details_bug_reports_to)("the Velodrome project");
    VG_(details_avg_translation_sizeB)(600);
    VG_(basic_tool_funcs)(start, instrument, finish);
    VG_(needs_command_line_options)(options_parse, print_usage, print_usage);
    // Faster code: registers need to be up to date only between blocks, where threads switch.
    VG_(clo_vex_control).iropt_register_updates_default = VexRegUpdSpAtMemAccess;
    VG_(clo_px_file_backed) = VexRegUpdSpAtMemAccess;
}

VG_DETERMINE_INTERFACE_VERSION(register_tool)

// Runs several programs as threads of one process, so that the tool can schedule a whole cluster.
//
//     multiloader PROGRAM ARGUMENT... -- PROGRAM ARGUMENT... -- ...
//
// Each gets its own copy of the dynamic loader, and so of libc and of its globals. It starts as after `execve`.
#define _GNU_SOURCE
#include <elf.h>
#include <err.h>
#include <fcntl.h>
#include <sched.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

#define LOADER "/lib64/ld-linux-x86-64.so.2"
enum { LOADER_BYTES_MAX = 1 << 20, STACK_BYTES = 15 << 20, ARGUMENT_BYTES_MAX = 1 << 20 };

typedef struct {
    char *base;
    Elf64_Ehdr header;
} Loader;

static char *map_memory(size_t len, int protection) {
    char *memory = mmap(NULL, len, protection, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (memory == MAP_FAILED) err(1, "mmap");
    return memory;
}

static void read_loader(int fd, void *buffer, size_t len, off_t offset) {
    if (pread(fd, buffer, len, offset) != (ssize_t)len) err(1, LOADER);
}

static Loader copy_loader(void) {
    int fd = open(LOADER, O_RDONLY);
    Loader loader = {.base = map_memory(LOADER_BYTES_MAX, PROT_READ | PROT_WRITE | PROT_EXEC)};
    read_loader(fd, &loader.header, sizeof loader.header, 0);
    for (int i = 0; i < loader.header.e_phnum; i++) {
        Elf64_Phdr segment;
        read_loader(fd, &segment, sizeof segment, loader.header.e_phoff + i * sizeof segment);
        if (segment.p_type != PT_LOAD) continue;
        if (segment.p_vaddr + segment.p_memsz > LOADER_BYTES_MAX) errx(1, LOADER " is too large");
        read_loader(fd, loader.base + segment.p_vaddr, segment.p_filesz, segment.p_offset);
    }
    close(fd);
    return loader;
}

// The value of an entry of this process's auxiliary vector, had the kernel started the loader.
static long auxiliary_value(const Loader *loader, const Elf64_auxv_t *entry) {
    switch (entry->a_type) {
    case AT_PHDR:
        return (long)loader->base + loader->header.e_phoff;
    case AT_PHNUM:
        return loader->header.e_phnum;
    case AT_ENTRY:
        return (long)loader->base + loader->header.e_entry;
    case AT_BASE:
        return 0;
    default:
        return entry->a_un.a_val;
    }
}

// Returns the stack pointer. Above it are argc, argv, the environment and the auxiliary vector.
static long *build_stack(const Loader *loader, char **args, int count) {
    long *stack = (long *)(map_memory(STACK_BYTES + ARGUMENT_BYTES_MAX, PROT_READ | PROT_WRITE) + STACK_BYTES);
    long *next = stack;
    *next++ = count + 1;
    *next++ = (long)LOADER;
    for (int i = 0; i < count; i++) *next++ = (long)args[i];
    *next++ = 0;

    char **variable = environ;
    for (; *variable; variable++) {
        // The nodes do without Valgrind's preloaded library.
        if (strncmp(*variable, "LD_PRELOAD=", strlen("LD_PRELOAD=")) != 0) *next++ = (long)*variable;
    }
    *next++ = 0;

    for (const Elf64_auxv_t *entry = (Elf64_auxv_t *)(variable + 1); entry->a_type != AT_NULL; entry++) {
        *next++ = entry->a_type;
        *next++ = auxiliary_value(loader, entry);
    }
    return stack;
}

// The thread has no thread-local storage: its loader sets that up, and the tool recognises a new node by its absence.
static void start_thread(void *entry, long *stack) {
    long flags = CLONE_VM | CLONE_FS | CLONE_FILES | CLONE_SIGHAND | CLONE_THREAD;
    long number = SYS_clone;
    register long exit_futex __asm__("r10") = 0;
    register long thread_storage __asm__("r8") = 0;
    __asm__ volatile("syscall\n"
                     "test %%rax, %%rax\n"
                     "jnz 1f\n"
                     "jmp *%%rbx\n"
                     "1:"
                     : "+a"(number)
                     : "D"(flags), "S"(stack), "d"(0), "r"(exit_futex), "r"(thread_storage), "b"(entry)
                     : "rcx", "r11", "memory");
}

int main(int argc, char **argv) {
    int first = 1;
    for (int end = 1; end <= argc; end++) {
        if (end < argc && strcmp(argv[end], "--") != 0) continue;
        Loader loader = copy_loader();
        start_thread(loader.base + loader.header.e_entry, build_stack(&loader, argv + first, end - first));
        first = end + 1;
    }
    pause();
}

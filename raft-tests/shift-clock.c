// Shifts a process's wall clock, and leaves the machine's clock and the monotonic clocks alone.
//
// SHIFT_CLOCK_FILE names a file with two native 64-bit integers: the offset in seconds, and the offset for a
// process that has JOB_ID in its environment. The file is mapped, so a test steps the clock by writing it in place.
//
// Rust and Java 17 read the time with clock_gettime. gettimeofday is not shifted, because jemalloc makes deadlines
// for the kernel from it. The times of files are not shifted either.
//
//   cc -shared -fPIC -O2 -o shift-clock.so shift-clock.c -ldl
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int (*unshifted)(clockid_t, struct timespec *);
static const volatile int64_t *offset;

__attribute__((constructor)) static void map_offset(void) {
    unshifted = dlsym(RTLD_NEXT, "clock_gettime");
    const char *path = getenv("SHIFT_CLOCK_FILE");
    if (!path) return;
    int file = open(path, O_RDONLY | O_CLOEXEC);
    const int64_t *offsets = mmap(NULL, 2 * sizeof *offsets, PROT_READ, MAP_SHARED, file, 0);
    if (offsets == MAP_FAILED) {
        // With the right time, the process would pass a test without the fault.
        perror(path);
        _exit(EXIT_FAILURE);
    }
    close(file);
    offset = &offsets[getenv("JOB_ID") ? 1 : 0];
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    // An allocator reads the time before the constructor has run.
    int result = unshifted ? unshifted(clock, now) : (int)syscall(SYS_clock_gettime, clock, now);
    if (result == 0 && offset && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) now->tv_sec += *offset;
    return result;
}

// Slows a process's disk: each fsync and fdatasync first sleeps for the milliseconds in the file that
// SLOW_SYNC_FILE names. The file is read on every call, so a test can change the delay while the process runs.
// A missing or empty file means no delay.
//
//   cc -shared -fPIC -O2 -o slow-sync.so slow-sync.c
//   echo 500 > delay && SLOW_SYNC_FILE=$PWD/delay LD_PRELOAD=$PWD/slow-sync.so metastored ...
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long delay_ms(void) {
    const char *path = getenv("SLOW_SYNC_FILE");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file < 0) return 0;
    char text[16] = {0};
    ssize_t length = read(file, text, sizeof text - 1);
    close(file);
    return length > 0 ? atol(text) : 0;
}

static int slowly(long call, int file) {
    long ms = delay_ms();
    struct timespec left = {ms / 1000, ms % 1000 * 1000000};
    while (ms > 0 && nanosleep(&left, &left) < 0 && errno == EINTR) {}
    return (int)syscall(call, file);
}

int fsync(int file) { return slowly(SYS_fsync, file); }

int fdatasync(int file) { return slowly(SYS_fdatasync, file); }

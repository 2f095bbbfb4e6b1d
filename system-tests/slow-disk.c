// Slows a process's disk. Each fsync and fdatasync first sleeps for the milliseconds in the file that SLOW_SYNC_FILE
// names. Each pwrite first sleeps for as long as its bytes take at the rate, in bytes a second, in the file that
// SLOW_WRITE_FILE names. The files are read on every call, so a test can change them while the process runs.
// A missing or empty file means no delay.
//
//   cc -shared -fPIC -O2 -o slow-disk.so slow-disk.c
//   echo 500 > delay && SLOW_SYNC_FILE=$PWD/delay LD_PRELOAD=$PWD/slow-disk.so metastored ...
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long setting(const char *variable) {
    const char *path = getenv(variable);
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file < 0) return 0;
    char text[16] = {0};
    ssize_t length = read(file, text, sizeof text - 1);
    close(file);
    return length > 0 ? atol(text) : 0;
}

static void sleep_us(long us) {
    struct timespec left = {us / 1000000, us % 1000000 * 1000};
    while (us > 0 && nanosleep(&left, &left) < 0 && errno == EINTR) {}
}

static int sync_slowly(long call, int file) {
    sleep_us(setting("SLOW_SYNC_FILE") * 1000);
    return (int)syscall(call, file);
}

int fsync(int file) { return sync_slowly(SYS_fsync, file); }

int fdatasync(int file) { return sync_slowly(SYS_fdatasync, file); }

ssize_t pwrite64(int file, const void *data, size_t bytes, off64_t offset) {
    long rate = setting("SLOW_WRITE_FILE");
    if (rate > 0) sleep_us((long)bytes * 1000000 / rate);
    return syscall(SYS_pwrite64, file, data, bytes, offset);
}

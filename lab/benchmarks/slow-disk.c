/* A slow disk for tests and measurements, loaded with LD_PRELOAD.
 *
 * SLOW_DISK names a file. Each read of a table file waits one microsecond for each byte of that file, and goes on at
 * once when the file shrinks. SLOW_SYNC names such a file for each fdatasync. */
#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static long delay_micros(const char *variable) {
    struct stat file;
    const char *path = getenv(variable);
    return path && stat(path, &file) == 0 ? file.st_size : 0;
}

static int is_table(int descriptor) {
    char name[64], target[4096] = {0};
    snprintf(name, sizeof name, "/proc/self/fd/%d", descriptor);
    return readlink(name, target, sizeof target - 1) > 0 && strstr(target, ".sst");
}

ssize_t pread64(int descriptor, void *bytes, size_t count, off64_t at) {
    const long step = 50000;
    for (long waited = 0, left; (left = delay_micros("SLOW_DISK") - waited) > 0 && is_table(descriptor); waited += step)
        usleep(left < step ? left : step);
    return syscall(SYS_pread64, descriptor, bytes, count, at);
}

ssize_t pread(int descriptor, void *bytes, size_t count, off_t at) { return pread64(descriptor, bytes, count, at); }

int fdatasync(int descriptor) {
    long delay = delay_micros("SLOW_SYNC");
    if (delay) usleep(delay);
    return syscall(SYS_fdatasync, descriptor);
}

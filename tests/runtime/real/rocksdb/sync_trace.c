/* Preloaded into a process, this prints the path of each file that it has synced. */
#define _GNU_SOURCE
#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>

/* A caller that does not wait for its sync prints its next line during this delay. */
#define DELAY_US 10000

static int traced(long call, int descriptor) {
    char link[32], path[4096];
    usleep(DELAY_US);
    int result = syscall(call, descriptor);
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    ssize_t length = readlink(link, path, sizeof path);
    if (length > 0) dprintf(STDOUT_FILENO, "%.*s\n", (int)length, path);
    return result;
}

int fsync(int descriptor) { return traced(SYS_fsync, descriptor); }

int fdatasync(int descriptor) { return traced(SYS_fdatasync, descriptor); }

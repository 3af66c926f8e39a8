/* For LD_PRELOAD: adds the size of each large memcpy and memmove to the 64-bit number in the file
 * that COPY_COUNTER names. `benchmarks.copies` compiles it. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

enum { COUNTED_BYTES_MIN = 1024 };

static uint64_t *copied_bytes;

__attribute__((constructor)) static void open_counter(void) {
    int file = open(getenv("COPY_COUNTER"), O_RDWR);
    copied_bytes = mmap(NULL, sizeof *copied_bytes, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (copied_bytes == MAP_FAILED) abort();
    close(file);
}

void *memmove(void *to, const void *from, size_t size) {
    static void *(*original)(void *, const void *, size_t);
    if (!original) original = dlsym(RTLD_NEXT, "memmove");
    if (size >= COUNTED_BYTES_MIN && copied_bytes)
        __atomic_fetch_add(copied_bytes, size, __ATOMIC_RELAXED);
    return original(to, from, size);
}

void *memcpy(void *to, const void *from, size_t size) { return memmove(to, from, size); }

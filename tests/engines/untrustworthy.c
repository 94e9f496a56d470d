/*
 * The journal engine without any sync.
 *
 *   -DUNRESOLVED  syncs call a function that no library defines
 *   otherwise     syncs map the file and do nothing else
 */
#define _GNU_SOURCE
#include <sys/mman.h>
#include <unistd.h>

#ifdef UNRESOLVED
int pretend_to_sync(int fd);
#else
static int pretend_to_sync(int fd)
{
    static void *mapped = MAP_FAILED;
    if (mapped == MAP_FAILED)
        mapped = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    return 0;
}
#endif

#define fsync pretend_to_sync
#define fdatasync pretend_to_sync
#include "journal.c"

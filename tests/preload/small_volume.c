/*
 * Simulates a small volume without a mount.
 *
 *   SMALL_VOLUME_DIR    the directory whose files occupy the volume
 *   SMALL_VOLUME_BYTES  its capacity
 *
 * statvfs reports what is left, and syncs fail with ENOSPC while the capacity is exceeded.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <ftw.h>
#include <stdlib.h>
#include <sys/statvfs.h>
#include <unistd.h>

#define BLOCK 512

static __thread long long used;

static int add(const char *path, const struct stat *meta, int kind)
{
    (void)path;
    if (kind == FTW_F)
        used += meta->st_blocks;
    return 0;
}

static long long capacity(void)
{
    return atoll(getenv("SMALL_VOLUME_BYTES")) / BLOCK;
}

static long long free_blocks(void)
{
    used = 0;
    ftw(getenv("SMALL_VOLUME_DIR"), add, 8);
    return capacity() - used;
}

int statvfs(const char *path, struct statvfs *out)
{
    long long left = free_blocks();
    (void)path;
    *out = (struct statvfs){.f_bsize = BLOCK, .f_frsize = BLOCK, .f_blocks = capacity()};
    out->f_bfree = out->f_bavail = left > 0 ? left : 0;
    return 0;
}

static int sync_unless_full(const char *name, int fd)
{
    if (free_blocks() >= 0)
        return ((int (*)(int))dlsym(RTLD_NEXT, name))(fd);
    errno = ENOSPC;
    return -1;
}

int fsync(int fd)
{
    return sync_unless_full("fsync", fd);
}

int fdatasync(int fd)
{
    return sync_unless_full("fdatasync", fd);
}

/*
 * Fails a node's file I/O, like a faulty disk.
 *
 *   KVD_FAIL_DIR   the directory whose files are watched
 *   KVD_FAIL_ARMED a file that arms a fault while it exists. It holds one line: the name of the
 *                  operation, a space, and a part of the file's path. The operations:
 *                    sync, write, read  fail
 *                    sync-once          one sync fails, and the file is removed before it does
 */
#define _GNU_SOURCE
#include "watched.h"

#include <dlfcn.h>
#include <errno.h>
#include <sys/types.h>
#include <sys/uio.h>

#define REAL(name, type) ((type)dlsym(RTLD_NEXT, name))

/* Returns whether a fault is armed for this file, and leaves its operation's name in `line`. */
static int armed(int fd, char *line, size_t room)
{
    char path[4096], *part;
    if (!open_under("KVD_FAIL_DIR", fd, path, sizeof path) ||
        !content_of("KVD_FAIL_ARMED", line, room))
        return 0;
    part = strchr(line, ' ');
    if (!part)
        return 0;
    *part++ = 0;
    return strstr(path, part) != NULL;
}

/* Whether the operation on this file is to fail now. */
static int fails(const char *operation, int fd)
{
    char line[256];
    if (!armed(fd, line, sizeof line) || strcmp(line, operation))
        return 0;
    errno = EIO;
    return 1;
}

/* The same for a sync; also handles sync-once. */
static int sync_fails(int fd)
{
    char line[256];
    if (!armed(fd, line, sizeof line))
        return 0;
    /* Of concurrent syncs, only the one that removes the file fails. */
    if (strcmp(line, "sync") && (strcmp(line, "sync-once") || unlink(getenv("KVD_FAIL_ARMED"))))
        return 0;
    errno = EIO;
    return 1;
}

int fsync(int fd)
{
    return sync_fails(fd) ? -1 : REAL("fsync", int (*)(int))(fd);
}

int fdatasync(int fd)
{
    return sync_fails(fd) ? -1 : REAL("fdatasync", int (*)(int))(fd);
}

ssize_t write(int fd, const void *buf, size_t len)
{
    return fails("write", fd) ? -1 : REAL("write", ssize_t (*)(int, const void *, size_t))(fd, buf, len);
}

ssize_t writev(int fd, const struct iovec *iov, int count)
{
    return fails("write", fd) ? -1 : REAL("writev", ssize_t (*)(int, const struct iovec *, int))(fd, iov, count);
}

ssize_t pwrite64(int fd, const void *buf, size_t len, off64_t at)
{
    return fails("write", fd) ? -1 : REAL("pwrite64", ssize_t (*)(int, const void *, size_t, off64_t))(fd, buf, len, at);
}

ssize_t read(int fd, void *buf, size_t len)
{
    return fails("read", fd) ? -1 : REAL("read", ssize_t (*)(int, void *, size_t))(fd, buf, len);
}

ssize_t pread64(int fd, void *buf, size_t len, off64_t at)
{
    return fails("read", fd) ? -1 : REAL("pread64", ssize_t (*)(int, void *, size_t, off64_t))(fd, buf, len, at);
}

/*
 * Delays a node's file operations, like a slow or hung volume.
 *
 *   KVD_SLOW_ARMED  a file that arms a delay while it exists. It holds one line, KIND MS PART:
 *                     KIND  sync, write, writeback, read or name (open, stat, rename, remove and so
 *                           on), several of them with commas, or all
 *                     MS    the delay of each call; a call ends early once the line changes
 *                     PART  a part of the path of the files concerned
 *   KVD_SLOW_READS  a file that adds 0.5 ms to each pread while it exists, as on a network volume
 *                   without a page cache
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <linux/fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { LINE_MAX_BYTES = 1024, STEP_MS = 10, READ_NS = 500000 };

/* Reads the armed line by raw system calls, which this library does not intercept. */
static int read_armed(char *line)
{
    const char *file = getenv("KVD_SLOW_ARMED");
    long len, fd = file ? syscall(SYS_openat, AT_FDCWD, file, O_RDONLY | O_CLOEXEC) : -1;
    if (fd < 0)
        return 0;
    len = syscall(SYS_read, fd, line, LINE_MAX_BYTES - 1);
    syscall(SYS_close, fd);
    if (len <= 0)
        return 0;
    line[len] = 0;
    return 1;
}

static long now_ms(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

/* Whether `kind` is among `kinds`, which this overwrites. */
static int is_listed(const char *kind, char *kinds)
{
    const char *one;
    while ((one = strsep(&kinds, ",")))
        if (!strcmp(one, kind) || !strcmp(one, "all"))
            return 1;
    return 0;
}

/* Delays a call on `path`, or on the file `fd` if there is no path. */
static void delay(const char *kind, int fd, const char *path)
{
    char line[LINE_MAX_BYTES], again[LINE_MAX_BYTES], armed_kind[48], link[64], target[4096];
    const struct timespec step = {0, STEP_MS * 1000000L};
    long ms, until;
    int part;
    if (!read_armed(line) || sscanf(line, "%47s %ld %n", armed_kind, &ms, &part) != 2)
        return;
    if (!is_listed(kind, armed_kind))
        return;
    if (!path) {
        ssize_t len;
        snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
        len = readlink(link, target, sizeof target - 1);
        target[len < 0 ? 0 : len] = 0;
        path = target;
    }
    if (!strstr(path, line + part))
        return;
    until = now_ms() + ms;
    while (now_ms() < until && read_armed(again) && !strcmp(line, again))
        nanosleep(&step, NULL);
}

/* The path argument of `delay` for a pread: none, after the wait for a cold page. */
static const char *after_cold_read(void)
{
    const struct timespec wait = {0, READ_NS};
    const char *file = getenv("KVD_SLOW_READS");
    if (file && !access(file, F_OK))
        nanosleep(&wait, NULL);
    return NULL;
}

#define DELAYED(type, name, kind, fd, path, parameters, arguments) \
    type name parameters                                           \
    {                                                              \
        static void *_Atomic next;                                 \
        int before = errno;                                        \
        if (!next)                                                 \
            next = dlsym(RTLD_NEXT, #name);                        \
        delay(kind, fd, path);                                     \
        errno = before;                                            \
        return ((type(*) parameters)next)arguments;                \
    }

DELAYED(int, fsync, "sync", fd, NULL, (int fd), (fd))
DELAYED(int, fdatasync, "sync", fd, NULL, (int fd), (fd))
DELAYED(ssize_t, write, "write", fd, NULL, (int fd, const void *buf, size_t len), (fd, buf, len))
DELAYED(ssize_t, writev, "write", fd, NULL, (int fd, const void *iov, int count), (fd, iov, count))
DELAYED(ssize_t, pwrite64, "write", fd, NULL, (int fd, const void *buf, size_t len, off64_t at),
        (fd, buf, len, at))
DELAYED(int, ftruncate64, "write", fd, NULL, (int fd, off64_t len), (fd, len))
/* Only a call that waits for the writeback, with the flag SYNC_FILE_RANGE_WAIT_AFTER, takes time. */
DELAYED(int, sync_file_range, "writeback", flags & 4 ? fd : -1, NULL,
        (int fd, off64_t at, off64_t len, unsigned flags), (fd, at, len, flags))
DELAYED(ssize_t, read, "read", fd, NULL, (int fd, void *buf, size_t len), (fd, buf, len))
DELAYED(ssize_t, pread, "read", fd, after_cold_read(), (int fd, void *buf, size_t len, off_t at),
        (fd, buf, len, at))
DELAYED(ssize_t, pread64, "read", fd, after_cold_read(),
        (int fd, void *buf, size_t len, off64_t at), (fd, buf, len, at))
DELAYED(int, statx, "name", fd, path && *path ? path : NULL,
        (int fd, const char *path, int flags, unsigned mask, void *out),
        (fd, path, flags, mask, out))
DELAYED(int, rename, "name", -1, to, (const char *from, const char *to), (from, to))
DELAYED(int, unlink, "name", -1, path, (const char *path), (path))
DELAYED(int, mkdir, "name", -1, path, (const char *path, mode_t mode), (path, mode))
DELAYED(void *, opendir, "name", -1, path, (const char *path), (path))

int open64(const char *path, int flags, ...)
{
    mode_t mode = 0;
    if (flags & O_CREAT || (flags & O_TMPFILE) == O_TMPFILE) {
        va_list rest;
        va_start(rest, flags);
        mode = va_arg(rest, mode_t);
        va_end(rest);
    }
    delay("name", -1, path);
    return ((int (*)(const char *, int, ...))dlsym(RTLD_NEXT, "open64"))(path, flags, mode);
}

// A FUSE file that stands for a disk whose writes can fail. A loop device puts a file system on it.
//
// usage: device IMAGE MOUNT PATTERN_FILE
//
// While PATTERN_FILE exists, each write that contains its bytes fails. So an empty one fails them all.
// The disk is the file `image` in MOUNT. The server ends with the thread that has started it.
#define _GNU_SOURCE
#define FUSE_USE_VERSION 34
#include <errno.h>
#include <fcntl.h>
#include <fuse.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>

static int image;
static const char *pattern_path;

static bool must_fail(const char *bytes, size_t size) {
    char pattern[256];
    int file = open(pattern_path, O_RDONLY);
    if (file < 0) return false;
    ssize_t len = read(file, pattern, sizeof pattern);
    close(file);
    return len <= 0 || memmem(bytes, size, pattern, len) != NULL;
}

static void *on_init(struct fuse_conn_info *connection, struct fuse_config *config) {
    (void)connection;
    // The disk has no cache of its own.
    config->direct_io = 1;
    return NULL;
}

static int on_getattr(const char *path, struct stat *status, struct fuse_file_info *file) {
    (void)file;
    if (fstat(image, status) != 0) return -errno;
    if (strcmp(path, "/") == 0) status->st_mode = S_IFDIR | 0700;
    return 0;
}

static int on_read(const char *path, char *bytes, size_t size, off_t offset, struct fuse_file_info *file) {
    (void)path;
    (void)file;
    ssize_t len = pread(image, bytes, size, offset);
    return len < 0 ? -errno : (int)len;
}

static int on_write(const char *path, const char *bytes, size_t size, off_t offset, struct fuse_file_info *file) {
    (void)path;
    (void)file;
    if (must_fail(bytes, size)) return -EIO;
    ssize_t len = pwrite(image, bytes, size, offset);
    return len < 0 ? -errno : (int)len;
}

int main(int argc, char **argv) {
    if (argc != 4) {
        fprintf(stderr, "usage: %s IMAGE MOUNT PATTERN_FILE\n", argv[0]);
        return 2;
    }
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    image = open(argv[1], O_RDWR);
    if (image < 0) {
        perror(argv[1]);
        return 2;
    }
    pattern_path = argv[3];
    struct fuse_operations operations = {.init = on_init, .getattr = on_getattr, .read = on_read, .write = on_write};
    char *options[] = {argv[0], argv[2], "-f", "-s"};
    return fuse_main(4, options, &operations, NULL);
}

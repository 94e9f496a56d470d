/* Fails optional system calls with the error number in MISSING_ERRNO, as a sandbox does. */
#include <errno.h>
#include <stdlib.h>

#define MISSING(name)                          \
    int name(void)                             \
    {                                          \
        errno = atoi(getenv("MISSING_ERRNO")); \
        return -1;                             \
    }

MISSING(sync_file_range)
MISSING(statvfs)
MISSING(posix_fadvise)

/*
 * Sets the source address of one process's IPv4 connections, so that a proxy can tell who dials.
 *
 *   SOURCE_ADDRESS a loopback address; absent: the kernel chooses
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <stdlib.h>

int connect(int fd, const struct sockaddr *target, socklen_t length)
{
    int (*real)(int, const struct sockaddr *, socklen_t) =
        (int (*)(int, const struct sockaddr *, socklen_t))dlsym(RTLD_NEXT, "connect");
    const char *text = getenv("SOURCE_ADDRESS");
    struct sockaddr_in source = {.sin_family = AF_INET};
    if (text && target->sa_family == AF_INET) {
        if (inet_pton(AF_INET, text, &source.sin_addr) != 1)
            abort();
        if (bind(fd, (const struct sockaddr *)&source, sizeof source))
            return -1;
    }
    return real(fd, target, length);
}

/*
 * A resolver for names that end in .test, which can be slow or fail. It asks no server for them.
 *
 *   KVD_TEST_HOSTS     a folder with a file for each name, which holds its loopback address
 *   KVD_TEST_RESOLVER  a file that arms a fault while it exists. It holds `fail`, or the delay of
 *                      each look-up in ms. A change also affects the running look-ups.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

enum { TEXT_BYTES = 64, STEP_MS = 50 };

static int read_text(const char *path, char *text)
{
    ssize_t len;
    int fd = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (fd < 0)
        return 0;
    len = read(fd, text, TEXT_BYTES - 1);
    close(fd);
    text[len < 0 ? 0 : len] = 0;
    return 1;
}

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints,
                struct addrinfo **found)
{
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    const struct addrinfo numeric = {.ai_flags = AI_NUMERICHOST, .ai_socktype = SOCK_STREAM};
    const struct timespec step = {0, STEP_MS * 1000000L};
    const char *hosts = getenv("KVD_TEST_HOSTS"), *armed = getenv("KVD_TEST_RESOLVER");
    const char *suffix = name ? strrchr(name, '.') : NULL;
    char text[TEXT_BYTES], path[4096];
    if (!suffix || strcmp(suffix, ".test"))
        return real(name, service, hints, found);
    for (long waited = 0; read_text(armed, text); waited += STEP_MS) {
        if (!strcmp(text, "fail"))
            return EAI_AGAIN;
        if (waited >= atol(text))
            break;
        nanosleep(&step, NULL);
    }
    snprintf(path, sizeof path, "%s/%s", hosts ? hosts : "", name);
    return read_text(path, text) ? real(text, service, &numeric, found) : EAI_NONAME;
}

/*
 * Refuses new threads, like a container at its limit of processes.
 *
 *   KVD_THREADS_MAX      the number of threads that may be started
 *   KVD_THREADS_REFUSED  a file that refuses every thread while it exists
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <unistd.h>

typedef int create(pthread_t *, const pthread_attr_t *, void *(*)(void *), void *);

int pthread_create(pthread_t *thread, const pthread_attr_t *attributes, void *(*run)(void *), void *arg)
{
    static _Atomic long started;
    const char *max = getenv("KVD_THREADS_MAX");
    const char *refused = getenv("KVD_THREADS_REFUSED");
    if ((max && started++ >= atol(max)) || (refused && !access(refused, F_OK)))
        return EAGAIN;
    return ((create *)dlsym(RTLD_NEXT, "pthread_create"))(thread, attributes, run, arg);
}

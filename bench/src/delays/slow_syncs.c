/*
 * slow_syncs MICROSECONDS PROGRAM [ARGUMENT]...
 *
 * Becomes PROGRAM, with each fsync and fdatasync delayed. A seccomp filter reports those calls to a
 * child process, which lets each continue when it is due. A preloaded library would miss etcd's,
 * because Go does not call the C library. Needs Linux 5.19, and no privileges.
 */
#define _GNU_SOURCE
#include <err.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <signal.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

/* A thread has one sync at a time, and no server syncs on this many threads. */
enum { HELD_MAX = 256, SECOND_NS = 1000000000 };

static int64_t now_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * SECOND_NS + now.tv_nsec;
}

/* Returns the descriptor that reports the syncs of this process and its descendants. */
static int report_syncs(void)
{
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    /* Without the second flag, a signal would restart the call and its delay. */
    int flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
        err(1, "prctl");
    int listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &filter);
    if (listener < 0)
        err(1, "seccomp");
    return listener;
}

/* The delays of concurrent syncs overlap. An ioctl fails only if its caller no longer waits. */
static _Noreturn void hold_syncs(int listener, int64_t delay_ns)
{
    static struct {
        uint64_t id;
        int64_t due_ns;
    } held[HELD_MAX];
    size_t first = 0;
    size_t count = 0;
    prctl(PR_SET_TIMERSLACK, 1);
    for (;;) {
        int64_t left_ns = held[first].due_ns - now_ns();
        if (count > 0 && left_ns <= 0) {
            struct seccomp_notif_resp reply = {
                .id = held[first].id,
                .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE,
            };
            ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &reply);
            first = (first + 1) % HELD_MAX;
            count--;
            continue;
        }
        struct timespec left = {left_ns / SECOND_NS, left_ns % SECOND_NS};
        struct pollfd polled = {.fd = listener, .events = count < HELD_MAX ? POLLIN : 0};
        struct seccomp_notif call = {0};
        ppoll(&polled, 1, count > 0 ? &left : NULL, NULL);
        if (polled.revents & POLLIN && !ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call)) {
            size_t last = (first + count++) % HELD_MAX;
            held[last].id = call.id;
            held[last].due_ns = now_ns() + delay_ns;
        }
    }
}

int main(int argc, char **argv)
{
    if (argc < 3)
        errx(2, "usage: slow_syncs MICROSECONDS PROGRAM [ARGUMENT]...");
    int listener = report_syncs();
    /* The server keeps this process id, by which the benchmark measures and stops it. */
    pid_t server = getpid();
    pid_t child = fork();
    if (child < 0)
        err(1, "fork");
    if (child == 0) {
        if (prctl(PR_SET_PDEATHSIG, SIGKILL) || getppid() != server)
            return 1;
        hold_syncs(listener, atoll(argv[1]) * 1000);
    }
    execvp(argv[2], argv + 2);
    err(1, "%s", argv[2]);
}

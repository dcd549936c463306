/* Takes features of Linux away from a program and its children. The script `run` lists the modes. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/capability.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <unistd.h>

/* These numbers are the same on x86-64 and ARM64. Old headers lack them. */
enum { URING_SETUP = 425, URING_REGISTER = 427, EPOLL_PWAIT2 = 441 };
enum { GLOMMIO_RING_ENTRIES = 128, USUAL_CPU_MASK_BYTES = 128 };

static void check(long result, const char *what) {
    if (result != 0) {
        perror(what);
        exit(127);
    }
}

/* Makes a system call fail if the argument at this position has all of these flags. */
static void refuse(unsigned call, unsigned position, unsigned flags, unsigned error) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, call, 0, 4),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args) + 8 * position),
        BPF_STMT(BPF_ALU | BPF_AND | BPF_K, flags),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, flags, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | error),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    check(prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter), "install a seccomp filter");
}

static void refuse_uring(unsigned error) {
    for (unsigned call = URING_SETUP; call <= URING_REGISTER; call++)
        refuse(call, 0, 0, error);
}

/* Root also loses the rights to ignore the limit and to raise it. */
static void lower_limit(int resource, rlim_t most) {
    struct rlimit limit;
    check(getrlimit(resource, &limit), "read a limit");
    limit.rlim_cur = limit.rlim_max = most < limit.rlim_max ? most : limit.rlim_max;
    check(setrlimit(resource, &limit), "lower a limit");

    struct __user_cap_header_struct header = {_LINUX_CAPABILITY_VERSION_3, 0};
    struct __user_cap_data_struct sets[2];
    check(syscall(SYS_capget, &header, sets), "read capabilities");
    sets[0].permitted &= ~(CAP_TO_MASK(CAP_IPC_LOCK) | CAP_TO_MASK(CAP_SYS_RESOURCE));
    sets[0].effective &= sets[0].permitted;
    check(syscall(SYS_capset, &header, sets), "drop capabilities");
}

int main(int argc, char **argv) {
    const char *mode = argc > 2 ? argv[1] : "";
    check(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), "give up new privileges");
    if (strcmp(mode, "container") == 0) {
        refuse_uring(EPERM);
        lower_limit(RLIMIT_MEMLOCK, 64 << 10);
    } else if (strcmp(mode, "old-kernel") == 0) {
        refuse_uring(ENOSYS);
        refuse(EPOLL_PWAIT2, 0, 0, ENOSYS);
    } else if (strcmp(mode, "locked-memory") == 0) {
        lower_limit(RLIMIT_MEMLOCK, 64 << 10);
    } else if (strcmp(mode, "user-limits") == 0) {
        lower_limit(RLIMIT_MEMLOCK, 8 << 20);
        lower_limit(RLIMIT_NOFILE, 4096);
    } else if (strcmp(mode, "cluster-limits") == 0) {
        lower_limit(RLIMIT_NOFILE, 20000);
    } else if (strcmp(mode, "few-files") == 0) {
        lower_limit(RLIMIT_NOFILE, 400);
    } else if (strcmp(mode, "small-rings") == 0) {
        refuse(URING_SETUP, 0, GLOMMIO_RING_ENTRIES, ENOMEM);
    } else if (strcmp(mode, "many-cpus") == 0) {
        refuse(SYS_sched_getaffinity, 1, USUAL_CPU_MASK_BYTES, EINVAL);
    } else if (strcmp(mode, "plain-files") == 0) {
        refuse_uring(EPERM);
        refuse(SYS_openat, 2, O_DIRECT, EINVAL);
        refuse(SYS_fallocate, 0, 0, EOPNOTSUPP);
    } else {
        fputs("usage: run container|old-kernel|locked-memory|user-limits|cluster-limits|few-files|small-rings|many-cpus|plain-files PROGRAM [ARGUMENT...]\n", stderr);
        return 2;
    }
    check(execvp(argv[2], argv + 2), argv[2]);
}

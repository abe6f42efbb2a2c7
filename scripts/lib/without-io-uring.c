// The program behind scripts/without-io-uring: installs a seccomp filter, and becomes the command.
// The filter stays with all children. Its answer is EPERM, as that of Docker's default profile.

#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

// The exit codes of a check that cannot run here, and of a command that cannot be started.
enum { SKIPPED = 77, NOT_STARTED = 127 };

// One filter for each call: the kernel asks all filters, and the strictest answer counts.
static int forbid(unsigned call) {
    struct sock_filter steps[] = {
        {.code = BPF_LD | BPF_W | BPF_ABS, .k = offsetof(struct seccomp_data, nr)},
        {.code = BPF_JMP | BPF_JEQ | BPF_K, .k = call, .jt = 1},
        {.code = BPF_RET | BPF_K, .k = SECCOMP_RET_ALLOW},
        {.code = BPF_RET | BPF_K, .k = SECCOMP_RET_ERRNO | EPERM},
    };
    struct sock_fprog filter = {.len = sizeof steps / sizeof steps[0], .filter = steps};
    return syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, 0, &filter) == 0;
}

int main(int count, char **words) {
    if (count < 2) {
        fputs("error: name a command to run without io_uring\n", stderr);
        return NOT_STARTED;
    }
    // A process without privileges must first give up ever gaining any.
    int is_forbidden = prctl(PR_SET_NO_NEW_PRIVS, 1L, 0L, 0L, 0L) == 0 && forbid(SYS_io_uring_setup) &&
                       forbid(SYS_io_uring_enter) && forbid(SYS_io_uring_register);
    if (!is_forbidden) {
        printf("skipped: this machine takes no seccomp filter: %s\n", strerror(errno));
        return SKIPPED;
    }
    execvp(words[1], &words[1]);
    fprintf(stderr, "error: %s cannot be started: %s\n", words[1], strerror(errno));
    return NOT_STARTED;
}

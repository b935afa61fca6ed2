// A library for LD_PRELOAD that injects disk faults while a flag file exists in the working directory:
//   slow-writes     each positional write takes 20 ms longer
//   failing-writes  each positional write fails with ENOSPC
//   slow-syncs      fsync and fdatasync take 500 ms longer
//   stuck-writes    positional writes wait
//   stuck-syncs     fsync and fdatasync wait
#define _GNU_SOURCE
#include <errno.h>
#include <sys/syscall.h>
#include <unistd.h>

static int is_set(const char *flag) {
    return access(flag, F_OK) == 0;
}

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t offset) {
    while (is_set("stuck-writes")) {
        usleep(10000);
    }
    if (is_set("slow-writes")) {
        usleep(20000);
    }
    if (is_set("failing-writes")) {
        errno = ENOSPC;
        return -1;
    }
    return syscall(SYS_pwrite64, fd, bytes, count, offset);
}

static int sync_when_allowed(long call, int fd) {
    if (is_set("slow-syncs")) {
        usleep(500000);
    }
    while (is_set("stuck-syncs")) {
        usleep(10000);
    }
    return syscall(call, fd);
}

int fsync(int fd) {
    return sync_when_allowed(SYS_fsync, fd);
}

int fdatasync(int fd) {
    return sync_when_allowed(SYS_fdatasync, fd);
}

// A library for LD_PRELOAD that injects disk faults while a flag file exists in the working directory:
//   slow-writes     each positional write takes 20 ms longer
//   failing-writes  each positional write fails with ENOSPC
//   slow-syncs      fsync and fdatasync take 500 ms longer
//   stuck-writes    positional writes wait
//   stuck-syncs     fsync and fdatasync wait
//   no-dir-syncs    fsync of a directory fails with EINVAL
//   no-locks        flock fails with ENOLCK
//   slow-reads      each positional read takes 100 ms longer
//   slow-pid-file   opening trefoil.pid returns 500 ms after the file is created
//   stuck-file      a symbolic link: in files whose path contains its target, positional writes and reads past the
//                   first bytes wait, and create the file `is-stuck`
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int is_set(const char *flag) {
    return access(flag, F_OK) == 0;
}

static int is_stuck(int fd) {
    char part[256] = {0}, link[64], path[4096] = {0};
    if (readlink("stuck-file", part, sizeof part - 1) < 0) {
        return 0;
    }
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return readlink(link, path, sizeof path - 1) > 0 && strstr(path, part);
}

static void wait_while_stuck(int fd) {
    while (is_stuck(fd)) {
        close(creat("is-stuck", 0600));
        usleep(10000);
    }
}

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int has_mode = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE;
    int fd = syscall(SYS_openat, AT_FDCWD, path, flags, has_mode ? va_arg(rest, int) : 0);
    va_end(rest);
    if (fd >= 0 && strstr(path, "trefoil.pid") && is_set("slow-pid-file")) {
        // A signal ends only one of these early.
        for (int step = 0; step < 50; step++) {
            usleep(10000);
        }
    }
    return fd;
}

ssize_t pread64(int fd, void *bytes, size_t count, off64_t offset) {
    if (offset > 0) {
        wait_while_stuck(fd);
    }
    if (is_set("slow-reads")) {
        usleep(100000);
    }
    return syscall(SYS_pread64, fd, bytes, count, offset);
}

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t offset) {
    wait_while_stuck(fd);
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

int flock(int fd, int operation) {
    if (is_set("no-locks")) {
        errno = ENOLCK;
        return -1;
    }
    return syscall(SYS_flock, fd, operation);
}

int fsync(int fd) {
    struct stat file;
    if (is_set("no-dir-syncs") && fstat(fd, &file) == 0 && S_ISDIR(file.st_mode)) {
        errno = EINVAL;
        return -1;
    }
    return sync_when_allowed(SYS_fsync, fd);
}

int fdatasync(int fd) {
    return sync_when_allowed(SYS_fdatasync, fd);
}

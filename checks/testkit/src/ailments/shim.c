// Preloaded into a node under test.
//
// A sync lasts as many milliseconds as the file SHIM_DISK has bytes. The size is read again and
// again, so a test can end a sync that hangs. A connection to port P of IPv4 goes to the port in
// SHIM_ROUTE_P, if that variable exists; one to that port of IPv6 is refused.
#define _POSIX_C_SOURCE 200809L
#define _DEFAULT_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static void wait_for_disk(void) {
    const char *path = getenv("SHIM_DISK");
    struct stat file;
    for (off_t ms = 0; path && stat(path, &file) == 0 && ms < file.st_size; ms++) {
        usleep(1000);
    }
}

int fsync(int file) {
    wait_for_disk();
    return (int)syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    wait_for_disk();
    return (int)syscall(SYS_fdatasync, file);
}

ssize_t pwrite64(int file, const void *bytes, size_t length, off_t offset) {
    if (fcntl(file, F_GETFL) & O_DSYNC) {
        wait_for_disk();
    }
    return syscall(SYS_pwrite64, file, bytes, length, offset);
}

int connect(int socket, const struct sockaddr *address, socklen_t length) {
    if (address->sa_family != AF_INET && address->sa_family != AF_INET6) {
        return (int)syscall(SYS_connect, socket, address, length);
    }
    // Both families have the port at the same offset.
    struct sockaddr_in routed = *(const struct sockaddr_in *)address;
    char name[32];
    snprintf(name, sizeof name, "SHIM_ROUTE_%d", ntohs(routed.sin_port));
    const char *relay = getenv(name);
    if (relay && address->sa_family == AF_INET6) {
        errno = EADDRNOTAVAIL;
        return -1;
    }
    if (relay) {
        routed.sin_port = htons((uint16_t)atoi(relay));
        address = (const struct sockaddr *)&routed;
    }
    return (int)syscall(SYS_connect, socket, address, length);
}

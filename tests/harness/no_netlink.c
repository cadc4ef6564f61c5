/* LD_PRELOAD library that blocks netlink sockets, so that Chromium is not notified of network interface changes.
 * Chromium aborts pending connections on each such notification. */
#include <errno.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

int socket(int domain, int type, int protocol)
{
    if (domain != AF_NETLINK) return (int)syscall(SYS_socket, domain, type, protocol);
    errno = EACCES;
    return -1;
}

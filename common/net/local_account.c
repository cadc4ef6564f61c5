/* Looks up the peer's socket in the kernel. Netlink takes constant time, but a sandbox or the kernel may lack it. The
 * tables in /proc always exist, but reading them takes milliseconds and grows with the number of sockets.
 *
 * A socket counts only if it has an inode. After its process has closed it, it has none and shows the uid of root. */
#include "common/net/local_account.h"

#include <errno.h>
#include <linux/inet_diag.h>
#include <linux/netlink.h>
#include <linux/sock_diag.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "common/base/text.h"

/* Reads an address as IPv6, into which IPv4 is mapped. */
static bool read_end(int fd, bool is_remote, uint32_t address[4], uint16_t *port)
{
    union {
        struct sockaddr any;
        struct sockaddr_in v4;
        struct sockaddr_in6 v6;
    } name = {.v6 = {0}};
    socklen_t length = sizeof name;
    if ((is_remote ? getpeername(fd, &name.any, &length) : getsockname(fd, &name.any, &length)) != 0) return false;
    uint32_t mapped[4] = {0, 0, htonl(0xffff), name.v4.sin_addr.s_addr};
    memcpy(address, name.any.sa_family == AF_INET ? mapped : name.v6.sin6_addr.s6_addr32, sizeof mapped);
    *port = name.v4.sin_port; /* Both families store the port at the same offset. */
    return true;
}

/* If the connection is gone, the kernel can return a listener on its port instead. */
static int find_by_netlink(const struct inet_diag_sockid *id, uid_t *owner)
{
    struct {
        struct nlmsghdr head;
        struct inet_diag_req_v2 body;
    } request = {{.nlmsg_len = sizeof request, .nlmsg_type = SOCK_DIAG_BY_FAMILY, .nlmsg_flags = NLM_F_REQUEST},
                 {.sdiag_family = AF_INET6, .sdiag_protocol = IPPROTO_TCP, .id = *id}};
    struct {
        struct nlmsghdr head;
        struct inet_diag_msg body;
    } reply;
    int fd = socket(AF_NETLINK, SOCK_DGRAM | SOCK_CLOEXEC, NETLINK_SOCK_DIAG);
    if (fd < 0) return ERR_NOT_FOUND;
    bool is_found = send(fd, &request, sizeof request, 0) == sizeof request &&
                    recv(fd, &reply, sizeof reply, MSG_DONTWAIT) == sizeof reply &&
                    reply.head.nlmsg_type == SOCK_DIAG_BY_FAMILY;
    (void)close(fd);
    if (!is_found) return ERR_NOT_FOUND;
    *owner = reply.body.idiag_uid;
    return reply.body.idiag_inode != 0 && reply.body.idiag_state != TCP_LISTEN ? 0 : ERR_FORBIDDEN;
}

/* The table prints each address as its last `words` words of 32 bits. */
static int find_in_table(const char *path, unsigned words, const struct inet_diag_sockid *id, uid_t *owner)
{
    OWNED(text_builder) ends = {0};
    char line[256];
    unsigned long inode = 0;
    text_append_cstr(&ends, ": ");
    for (unsigned i = 4 - words; i < 4; i++) text_append_format(&ends, "%08X", id->idiag_src[i]);
    text_append_format(&ends, ":%04X ", ntohs(id->idiag_sport));
    for (unsigned i = 4 - words; i < 4; i++) text_append_format(&ends, "%08X", id->idiag_dst[i]);
    text_append_format(&ends, ":%04X ", ntohs(id->idiag_dport));
    FILE *table = fopen(path, "re");
    if (table == NULL) return errno == EMFILE || errno == ENFILE || errno == ENOMEM ? ERR_BUSY : ERR_NOT_FOUND;
    while (inode == 0 && fgets(line, sizeof line, table) != NULL)
        if (strstr(line, text_builder_cstr(&ends)) != NULL)
            (void)sscanf(line, "%*s %*s %*s %*s %*s %*s %*s %u %*s %lu", owner, &inode);
    (void)fclose(table);
    return inode != 0 ? 0 : ERR_NOT_FOUND;
}

int local_account_check(int fd)
{
    struct inet_diag_sockid id = {.idiag_cookie = {INET_DIAG_NOCOOKIE, INET_DIAG_NOCOOKIE}};
    uid_t owner = 0;
    uint64_t sudo_user;
    if (!read_end(fd, true, id.idiag_src, &id.idiag_sport) || !read_end(fd, false, id.idiag_dst, &id.idiag_dport))
        return ERR_FORBIDDEN;
    bool is_ipv4 = id.idiag_src[0] == 0 && id.idiag_src[1] == 0 && id.idiag_src[2] == htonl(0xffff);
    int rc = find_by_netlink(&id, &owner);
    if (rc == ERR_NOT_FOUND && is_ipv4) rc = find_in_table("/proc/self/net/tcp", 1, &id, &owner);
    /* An IPv6 socket can also connect to an IPv4 address. */
    if (rc == ERR_NOT_FOUND) rc = find_in_table("/proc/self/net/tcp6", 4, &id, &owner);
    if (rc != 0) return rc == ERR_BUSY ? rc : ERR_FORBIDDEN;
    if (text_parse_u64(text_of(getenv("SUDO_UID")), UINT32_MAX, &sudo_user) == 0 && owner == sudo_user) return 0;
    return owner == 0 || owner == geteuid() ? 0 : ERR_FORBIDDEN;
}

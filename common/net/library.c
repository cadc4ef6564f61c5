/* Sets up the libwebsockets context, which polls and reads raw sockets on the libuv loop. The library's own TLS, HTTP
 * and WebSocket code is never used. The README in this directory explains why. */
#include <sys/resource.h>

#include "common/base/clock.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/net/connection.h"
#include "common/net/internal.h"

#define LOG_LINES_PER_S_MAX 10u
#define READ_BUFFER_BYTES 16384u /* One read buffer is shared by all connections of a loop. */
#define DESCRIPTORS_RESERVE 192u /* Reserved for files, brokers, peers and libwebsockets itself. */
#define DIALS_RESERVE 2048u
#define DESCRIPTORS_TABLE_MAX 65536u /* libwebsockets allocates and zeroes arrays of this length. */

static const struct lws_protocols protocols[] = {
    {.name = NET_PROTOCOL_NAME, .callback = connection_library_callback, .tx_packet_size = CONNECTION_WRITE_BYTES_MAX},
    {.name = NULL},
};

static void on_library_log(int level, const char *line)
{
    static uint64_t second; /* A race on these counters is harmless. It changes the rate limit by one line. */
    static unsigned lines;
    (void)level;
    uint64_t now_s = clock_monotonic_ms() / 1000;
    if (__atomic_exchange_n(&second, now_s, __ATOMIC_RELAXED) != now_s) __atomic_store_n(&lines, 0, __ATOMIC_RELAXED);
    if (__atomic_add_fetch(&lines, 1, __ATOMIC_RELAXED) > LOG_LINES_PER_S_MAX) return;
    char copy[256];
    size_t length = strcspn(line, "\n");
    if (length >= sizeof copy) length = sizeof copy - 1;
    memcpy(copy, line, length);
    copy[length] = '\0';
    log_event(EVENT_LIBRARY_MESSAGE, "library=libwebsockets text=%s", log_quote(copy));
}

uint32_t library_descriptors_reserve(uint32_t connections_max)
{
    struct rlimit limit;
    if (getrlimit(RLIMIT_NOFILE, &limit) != 0) return connections_max;
    rlim_t wanted = connections_max + DIALS_RESERVE + DESCRIPTORS_RESERVE;
    if (limit.rlim_cur < wanted) {
        limit.rlim_cur = wanted < limit.rlim_max ? wanted : limit.rlim_max;
        (void)setrlimit(RLIMIT_NOFILE, &limit);
    }
    rlim_t usable = limit.rlim_cur > DESCRIPTORS_RESERVE ? limit.rlim_cur - DESCRIPTORS_RESERVE : limit.rlim_cur / 2;
    return usable < connections_max ? (uint32_t)usable : connections_max;
}

static void unref_handle(uv_handle_t *handle, void *arg)
{
    (void)arg;
    uv_unref(handle);
}

/* Temporarily lowers the open file limit while the context is created. libwebsockets sizes its tables by that limit, so
 * a limit of one million would cost 16 MB. */
static struct lws_context *context_create(struct lws_context_creation_info *info)
{
    struct rlimit limit;
    bool is_lowered = getrlimit(RLIMIT_NOFILE, &limit) == 0 && limit.rlim_cur > DESCRIPTORS_TABLE_MAX;
    if (is_lowered) {
        struct rlimit lower = {.rlim_cur = DESCRIPTORS_TABLE_MAX, .rlim_max = limit.rlim_max};
        (void)setrlimit(RLIMIT_NOFILE, &lower);
    }
    struct lws_context *context = lws_create_context(info);
    if (is_lowered) (void)setrlimit(RLIMIT_NOFILE, &limit);
    return context;
}

int library_open(struct net_loop *loop)
{
    lws_set_log_level(LLL_ERR | LLL_WARN, on_library_log);
    void *loops[1] = {&loop->uv};
    struct lws_context_creation_info info = {
        .options =
            LWS_SERVER_OPTION_LIBUV | LWS_SERVER_OPTION_EXPLICIT_VHOSTS | LWS_SERVER_OPTION_SKIP_SERVER_CANONICAL_NAME,
        .foreign_loops = loops,
        .pcontext = &loop->lws,
        .pt_serv_buf_size = READ_BUFFER_BYTES,
    };
    loop->lws = context_create(&info);
    if (loop->lws == NULL) return ERR_IO;
    /* The library's handles must not keep an otherwise idle loop alive. */
    uv_walk(&loop->uv, unref_handle, NULL);
    struct lws_context_creation_info vhost_info = {
        .port = CONTEXT_PORT_NO_LISTEN, .vhost_name = NET_PROTOCOL_NAME, .protocols = protocols};
    loop->vhost = lws_create_vhost(loop->lws, &vhost_info);
    return loop->vhost == NULL ? ERR_IO : 0;
}

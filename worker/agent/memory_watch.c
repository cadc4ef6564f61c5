/* Reads memory limits and usage from cgroups, getrlimit and /proc. */
#include "worker/agent/memory_watch.h"

#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/resource.h>
#include <unistd.h>

#define FILE_BYTES_MAX 4096
#define GROWTH_BYTES_PER_MS (2u << 20) /* About the rate at which a thread can fill new pages. */
#define WATCH_MS_MAX 1000u
#define NO_LIMIT_BYTES (UINT64_C(1) << 60) /* cgroup v1 represents "unlimited" as a number close to 2^63. */

/* ---- Parsing ---- */
bool memory_limit_path(const char *groups, bool is_v1, struct text_builder *out)
{
    struct text rest = text_of(groups), line, id, controllers, path;
    while (rest.length > 0) {
        if (!text_cut(rest, '\n', &line, &rest)) rest = TEXT("");
        if (!text_cut(line, ':', &id, &path) || !text_cut(path, ':', &controllers, &path)) continue;
        bool is_match = is_v1 ? text_equal(controllers, TEXT("memory")) : controllers.length == 0;
        if (!is_match) continue;
        text_append_format(out, "/sys/fs/cgroup%s%.*s/%s", is_v1 ? "/memory" : "", TEXT_ARGS(path),
                           is_v1 ? "memory.limit_in_bytes" : "memory.max");
        return true;
    }
    return false;
}

uint64_t memory_limit_of(const char *content)
{
    uint64_t bytes = strtoull(content, NULL, 10); /* "max" parses as 0. */
    return bytes >= NO_LIMIT_BYTES ? 0 : bytes;
}

static void update_tightest(struct memory_use *tightest, uint64_t used_bytes, uint64_t limit_bytes)
{
    if (limit_bytes == 0) return;
    double share = (double)used_bytes / (double)limit_bytes;
    if (tightest->limit_bytes != 0 && share <= (double)tightest->used_bytes / (double)tightest->limit_bytes) return;
    *tightest = (struct memory_use){.used_bytes = used_bytes, .limit_bytes = limit_bytes};
}

struct memory_use memory_use_of(const struct memory_limits *limits, const char *statm, uint64_t page_bytes)
{
    struct memory_use tightest = {0};
    uint64_t size, resident, shared, text, library, data;
    if (sscanf(statm, "%" SCNu64 " %" SCNu64 " %" SCNu64 " %" SCNu64 " %" SCNu64 " %" SCNu64, &size, &resident, &shared,
               &text, &library, &data) != 6)
        return tightest;
    tightest.used_bytes = resident * page_bytes;
    update_tightest(&tightest, resident * page_bytes, limits->resident);
    update_tightest(&tightest, size * page_bytes, limits->size);
    update_tightest(&tightest, data * page_bytes, limits->data);
    return tightest;
}

uint64_t memory_watch_pause_ms(struct memory_use use)
{
    uint64_t pause_ms = use.used_bytes < use.limit_bytes ? (use.limit_bytes - use.used_bytes) / GROWTH_BYTES_PER_MS : 0;
    return pause_ms < MEMORY_WATCH_MS_MIN ? MEMORY_WATCH_MS_MIN : pause_ms > WATCH_MS_MAX ? WATCH_MS_MAX : pause_ms;
}

/* ---- Reading limits and usage ---- */
static bool read_file(const char *path, char *out)
{
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    ssize_t length = fd < 0 ? -1 : read(fd, out, FILE_BYTES_MAX - 1);
    if (fd >= 0) close(fd);
    out[length < 0 ? 0 : length] = '\0';
    return length > 0;
}

static uint64_t cgroup_limit(bool is_v1)
{
    char content[FILE_BYTES_MAX];
    OWNED(text_builder) path = {0};
    uint64_t limit = 0;
    if (read_file("/proc/self/cgroup", content) && memory_limit_path(content, is_v1, &path) &&
        read_file(text_builder_cstr(&path), content))
        limit = memory_limit_of(content);
    return limit;
}

static uint64_t resource_limit(int resource)
{
    struct rlimit limit;
    return getrlimit((__rlimit_resource_t)resource, &limit) != 0 || limit.rlim_cur == RLIM_INFINITY ? 0
                                                                                                    : limit.rlim_cur;
}

void memory_limits_read(struct memory_limits *out)
{
    uint64_t v1 = cgroup_limit(true), v2 = cgroup_limit(false);
    *out = (struct memory_limits){.resident = v1 != 0 && (v2 == 0 || v1 < v2) ? v1 : v2,
                                  .size = resource_limit(RLIMIT_AS),
                                  .data = resource_limit(RLIMIT_DATA)};
}

bool memory_limits_any(const struct memory_limits *limits)
{
    return limits->resident != 0 || limits->size != 0 || limits->data != 0;
}

struct memory_use memory_use_now(const struct memory_limits *limits)
{
    char statm[FILE_BYTES_MAX];
    if (!read_file("/proc/self/statm", statm)) return (struct memory_use){0};
    return memory_use_of(limits, statm, (uint64_t)sysconf(_SC_PAGESIZE));
}

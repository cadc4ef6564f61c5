/* Tests the timer of the audit log, and its encoding of names. */
#include <stdio.h>
#include <sys/mman.h>
#include <unistd.h>

#include "common/base/log.h"
#include "common/net/audit.h"
#include "common/net/audit_summary.h"
#include "tests/unit/test.h"

static void fire_if_period(uv_handle_t *handle, void *fired)
{
    uv_timer_t *timer = (uv_timer_t *)(void *)handle;
    if (handle->type != UV_TIMER || !uv_is_active(handle) || uv_timer_get_repeat(timer) != AUDIT_PERIOD_MS) return;
    *(bool *)fired = true;
    timer->timer_cb(timer);
}

/* Ends the period at once. Returns false if the audit log has no timer. */
static bool end_period(struct net_loop *loop)
{
    bool fired = false;
    uv_walk(net_loop_uv(loop), fire_if_period, &fired);
    return fired;
}

TEST(the_audit_log_has_a_timer_only_while_events_repeat)
{
    struct net_loop *loop;
    char logged[2048] = "";
    int fd = memfd_create("log", 0);
    CHECK_INT(net_loop_open(&loop, NULL), 0);
    log_configure(&(struct log_options){.level = LOG_WARN, .fd = fd});
    CHECK(!end_period(loop));
    for (int i = 0; i < 8; i++) audit_log_handshake(loop, "tls_handshake", "10.0.0.9", NULL);
    CHECK(end_period(loop));
    CHECK(pread(fd, logged, sizeof logged - 1, 0) > 0 && strstr(logged, " count=7\n") != NULL);
    CHECK(end_period(loop));
    CHECK(!end_period(loop));
    log_configure(&(struct log_options){.level = LOG_INFO, .fd = STDERR_FILENO});
    net_loop_close(loop);
    (void)close(fd);
}

TEST(a_name_in_the_audit_log_contains_no_separator)
{
    OWNED(text_builder) object = {0};
    audit_append_name(&object, TEXT("line-1#2"));
    audit_append_name(&object, TEXT(""));
    audit_append_name(&object, TEXT("* a=\"b\"/\n\t\0%\xc3\xa9"));
    CHECK_STR(text_builder_cstr(&object), "line-1#2/%2A%20a%3D%22b%22%2F%0A%09%00%25%C3%A9");
}

/* Receives records from the primary and acknowledges them. */
#include "worker/host/follower_link.h"

#include <inttypes.h>

#include "common/base/log.h"
#include "common/base/mem.h"
#include "worker/connector/tcp_link.h"
#include "worker/host/follower.h"
#include "worker/host/journal.h"
#include "worker/host/memory_copy.h"

struct follower_link {
    struct instance *instance;
    struct tcp_link *tcp; /* NULL while disconnected. The engine keeps its state for a possible takeover. */
    struct bytes_buffer first; /* Buffers received data until the snapshot record is complete. */
    uint64_t known;
    int rc;
    bool is_deaf; /* See instance.lingering_link. */
    struct text_builder why;
    /* Used while the thread pool loads a snapshot into the instance. */
    bool is_reading;
    uv_work_t work;
    struct journal_file *journal;
    void (*on_closed)(void *arg);
    void *arg;
};

static void drop(struct follower_link *link)
{
    tcp_link_drop(link->tcp);
    link->tcp = NULL;
    if (!link->is_reading) bytes_buffer_free(&link->first);
}
static void say(const struct follower_link *link, const char *cause)
{
    const struct instance *instance = link->instance;
    log_event(link->rc == ERR_STALE ? EVENT_STANDBY_DIVERGED : EVENT_STANDBY_REFUSED, "pipeline=%s standby_epoch=%" PRIu64 " cause=%s",
              log_quote(instance->label), instance->epoch, log_quote(cause));
}
static void send_number(const struct follower_link *link, uint64_t number)
{
    bytes_buffer_append(tcp_link_out(link->tcp), &number, sizeof number);
    tcp_link_flush(link->tcp);
}
static void answer(struct follower_link *link)
{
    if (link->rc == 0) {
        send_number(link, link->known);
        return;
    }
    say(link, text_builder_cstr(&link->why));
    if (link->rc == ERR_STALE) send_number(link, INPUT_DIVERGED);
    drop(link);
}

/* ---- Loading and journaling a large snapshot on the thread pool ---- */
static void on_read(uv_work_t *work)
{
    struct follower_link *link = container_of(work, struct follower_link, work);
    link->rc = instance_follow(link->instance, bytes_buffer_view(&link->first), &link->known, &link->why);
    bytes_buffer_free(&link->first);
    if (link->rc == 0) link->journal = journal_file_write(link->instance);
}
static void link_free(struct follower_link *link)
{
    drop(link);
    text_builder_free(&link->why);
    free(link);
}
static void finish(struct follower_link *link)
{
    link->on_closed(link->arg);
    link_free(link);
}
static void on_read_done(uv_work_t *work, int status UNUSED)
{
    struct follower_link *link = container_of(work, struct follower_link, work);
    link->is_reading = false;
    if (link->tcp != NULL && link->rc == 0) journal_open_with(link->instance, link->journal);
    journal_file_free(link->journal);
    link->journal = NULL;
    if (link->on_closed != NULL) finish(link);
    else if (link->tcp != NULL) {
        following_keep_journal(link->instance);
        tcp_link_resume(link->tcp);
        answer(link);
    }
}
static void take_first(struct follower_link *link, struct bytes bytes)
{
    struct input_record record;
    bytes_buffer_append(&link->first, bytes.data, bytes.length);
    struct bytes all = bytes_buffer_view(&link->first), rest = all;
    if (input_record_read(&rest, &record) == INPUT_INCOMPLETE) return;
    if (all.length >= MEMORY_SMALL_BYTES) {
        link->is_reading = true;
        tcp_link_pause(link->tcp);
        INVARIANT(uv_queue_work(&link->instance->thread->loop, &link->work, on_read, on_read_done) == 0);
        return;
    }
    following_keep_journal(link->instance);
    link->rc = instance_follow(link->instance, all, &link->known, &link->why);
    bytes_buffer_free(&link->first);
    answer(link);
}

/* ---- Connection ---- */
static void on_bytes(void *self, struct bytes bytes)
{
    struct follower_link *link = self;
    uint64_t known = link->known;
    if (link->is_deaf) return;
    if (known == 0) {
        take_first(link, bytes);
        return;
    }
    link->rc = instance_follow(link->instance, bytes, &link->known, &link->why);
    if (link->rc != 0 || link->known > known) answer(link);
}
static void on_end(void *self, const char *reason UNUSED)
{
    struct follower_link *link = self;
    bool is_in_record = !link->is_reading && !link->is_deaf && (link->first.length > 0 || following_is_in_record(link->instance));
    if (is_in_record)
        log_event(EVENT_STANDBY_CUT, "pipeline=%s standby_epoch=%" PRIu64 " records=%" PRIu64, log_quote(link->instance->label), link->instance->epoch,
                  link->known);
    drop(link);
}
static const struct tcp_link_events tcp_events = { .on_bytes = on_bytes, .on_end = on_end };

struct follower_link *follower_link_new(struct instance *instance)
{
    struct follower_link *link = mem_zalloc(sizeof *link);
    link->instance = instance;
    return link;
}
void follower_link_accept(struct follower_link *link, struct http_tunnel tunnel)
{
    static const char welcome[] = HTTP_TUNNEL_ANSWER(HOST_FOLLOW_PROTOCOL);
    drop(link);
    if (link->is_reading || tunnel.fd < 0) { /* Reject the tunnel. The primary will reconnect. */
        http_tunnel_close(tunnel);
        return;
    }
    link->known = 0;
    link->rc = 0;
    text_builder_clear(&link->why);
    instance_start_following(link->instance);
    link->tcp = tcp_link_adopt(&link->instance->thread->loop, tunnel.fd, tunnel.tls, &tcp_events, link);
    bytes_buffer_append(tcp_link_out(link->tcp), welcome, sizeof welcome - 1);
    tcp_link_flush(link->tcp);
}
void follower_link_drop_deaf(struct instance *instance)
{
    if (instance->deaf_link != NULL) link_free(instance->deaf_link);
    instance->deaf_link = NULL;
}
void follower_link_close(struct follower_link *link, bool takes_over, void (*done)(void *arg), void *arg)
{
    link->is_deaf = takes_over && !link->is_reading && fence_is_unread(&link->instance->fence);
    if (link->is_deaf) {
        link->instance->deaf_link = link;
        done(arg);
        return;
    }
    drop(link);
    link->on_closed = done;
    link->arg = arg;
    if (!link->is_reading) finish(link);
}

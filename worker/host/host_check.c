/* Checks edits before the coordinators store them (docs/internals/adr/0020-check-edits.md).
 *
 * The thread pool builds the stored and the edited version of each pipeline, and collects the logins, tables, queries
 * and filters that only the edited version needs. The control loop then probes each server once for all pipelines.
 * The check uses no pipeline slot, so it cannot affect a running runner. */
#include <inttypes.h>

#include "common/base/clock.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "worker/host/host_inspect.h"
#include "worker/host/host_internal.h"

#define CHECKS_MAX 64u
#define PROBES_MAX 16u /* Concurrent probes of one check. */
#define PROBE_TIMEOUT_MS 4000u /* Leaves time to store the edit within the deadline of the client's request. */
#define PROBE_GRACE_MS 300u /* Lets a probe report its own timeout, which has a better message. */
#define EARLY_MS 1000u /* A probe that starts this early in a check has time for LIMIT_CONNECT_TIMEOUT_MS. */
#define NO_ITEM UINT32_MAX

struct server { /* One login at one address. */
    struct check *check;
    const struct connection_class *class;
    struct connector_params params;
    const char *stored_name, *session_id;
    struct probe_item *items;
    uint32_t items_count;
    struct probe *probe;
    uv_timer_t timer;
    const char *error; /* NULL if the probe has succeeded. */
    bool is_rejected;
    bool is_new_address; /* For at least one need. */
};

struct need { /* Something that an edited pipeline requires of a server. */
    struct need *next;
    const char *connector;
    struct server *server;
    uint32_t item; /* Index in server->items, or NO_ITEM for the login. */
    bool is_new_address; /* The stored version does not use this address, so an outage cannot explain a failure. */
};

struct verdict {
    const char *build_error;
    struct need *needs;
};

struct check { /* Belongs to the thread pool until on_built. */
    uv_work_t work;
    struct host *host;
    struct arena arena; /* Owns the request, the verdicts and all strings. */
    struct run_check request;
    struct verdict *verdicts; /* Indexed like request.edits. */
    struct server **servers;
    uint32_t servers_count, started, finished;
    uint64_t started_ms;
    host_reply_fn done;
    void *arg;
};

static const char *copy_string(struct check *check, const char *string)
{
    return string == NULL ? NULL : arena_text(&check->arena, text_of(string)).data;
}

/* ---- Finding what an edit needs ---- */

static bool has_server(const struct channel *channel)
{
    return channel->class->probe != NULL && !channel->is_retired && (channel->has_inputs || !channel->is_fed);
}

static bool has_same_address(const struct channel *a, const struct channel *b)
{
    OWNED(text_builder) left = {0}, right = {0};
    return a->class->probe == b->class->probe && a->class->probe->address(&a->params, &left) &&
           b->class->probe->address(&b->params, &right) &&
           text_equal(text_builder_view(&left), text_builder_view(&right));
}

/* Gets the channel's filter, table or query at `index`, which borrows from the channel. Returns false at the end. A
 * filter loses its subscription group, because the probe would otherwise take messages from the group. */
static bool channel_item(const struct channel *channel, uint32_t index, struct probe_item *out)
{
    const struct source_session *session = channel_session(channel);
    const struct targets *targets = &channel->targets;
    if (index < session->filters_count)
        *out = (struct probe_item){.filter = session->filters[index].filter + session->filters[index].topic_at};
    else if (index < targets->tables_count)
        *out = (struct probe_item){.targets = {.tables = &targets->tables[index], .tables_count = 1}};
    else if (index == targets->tables_count && targets->query != NULL)
        *out = (struct probe_item){.targets.query = targets->query};
    else
        return false;
    return true;
}

static bool items_equal(const struct probe_item *a, const struct probe_item *b)
{
    if (a->filter != NULL || b->filter != NULL) return is_same_text(a->filter, b->filter);
    OWNED(text_builder) left = {0}, right = {0};
    targets_append(&left, &a->targets);
    targets_append(&right, &b->targets);
    return text_equal(text_builder_view(&left), text_builder_view(&right));
}

/* True if the stored version has the item at the same address and as the same user. Such an item is not checked, so
 * that an earlier mistake does not block a new password. */
static bool is_stored_item(const struct runner *stored, const struct channel *channel, const struct probe_item *item)
{
    const char *user = connector_param(&channel->params, "username", NULL);
    struct probe_item other;
    for (uint32_t i = 0; stored != NULL && i < stored->channels_count; i++) {
        const struct channel *before = stored->channels[i];
        if (!is_same_text(user, connector_param(&before->params, "username", NULL)) ||
            !has_same_address(channel, before))
            continue;
        for (uint32_t k = 0; channel_item(before, k, &other); k++)
            if (items_equal(item, &other)) return true;
    }
    return false;
}

/* Brokers implement shared subscriptions with prefixes such as "$queue/". */
static bool may_be_shared(const struct probe_item *item)
{
    return text_starts_with(text_of(item->filter), "$") && !text_starts_with(text_of(item->filter), "$SYS/");
}

static struct server *server_of(struct check *check, const struct channel *channel)
{
    static const char *const ignored[] = {PROGRAM_TOPIC_PARAMS, NULL};
    for (uint32_t i = 0; i < check->servers_count; i++)
        if (check->servers[i]->class == channel->class &&
            connector_params_equal(&check->servers[i]->params, &channel->params, ignored))
            return check->servers[i];
    /* Other workers may probe for the same pipeline, and equal ids would disconnect each other. */
    OWNED(text_builder) id = {0};
    text_append_format(&id, "%s-%04" PRIx16, channel_session(channel)->id, (uint16_t)rng_seed_from_system());
    struct server *server = arena_alloc(&check->arena, sizeof *server);
    *server = (struct server){.check = check,
                              .class = channel->class,
                              .params = connector_params_copy(&channel->params),
                              .stored_name = copy_string(check, channel_stored_name(channel)),
                              .session_id = copy_string(check, id.data)};
    check->servers = mem_realloc_array(check->servers, check->servers_count + 1, sizeof(struct server *));
    return check->servers[check->servers_count++] = server;
}

static uint32_t add_item(struct server *server, const struct probe_item *item)
{
    for (uint32_t i = 0; i < server->items_count; i++)
        if (items_equal(item, &server->items[i])) return i;
    server->items = mem_realloc_array(server->items, server->items_count + 1, sizeof *server->items);
    server->items[server->items_count] = (struct probe_item){.filter = copy_string(server->check, item->filter),
                                                             .targets = targets_copy(&item->targets)};
    return server->items_count++;
}

/* `item` is NULL for the login. */
static void add_need(struct check *check, struct verdict *verdict, const struct channel *channel,
                     const struct probe_item *item, bool is_new_address)
{
    struct need *need = arena_alloc(&check->arena, sizeof *need);
    struct server *server = server_of(check, channel);
    *need = (struct need){.next = verdict->needs,
                          .connector = copy_string(check, channel->name),
                          .server = server,
                          .item = item == NULL ? NO_ITEM : add_item(server, item),
                          .is_new_address = is_new_address};
    server->is_new_address |= is_new_address;
    verdict->needs = need;
}

static void add_needs(struct check *check, struct verdict *verdict, const struct runner *stored,
                      const struct channel *channel)
{
    static const char *const ignored[] = {PROGRAM_TOPIC_PARAMS, NULL};
    bool is_new_address = true, is_new_login = true;
    struct probe_item item;
    for (uint32_t i = 0; stored != NULL && i < stored->channels_count; i++) {
        const struct channel *before = stored->channels[i];
        if (!has_server(before) || !has_same_address(channel, before)) continue;
        is_new_address = false;
        is_new_login &= !connector_params_equal(&channel->params, &before->params, ignored);
    }
    if (is_new_login) add_need(check, verdict, channel, NULL, is_new_address);
    for (uint32_t i = 0; channel_item(channel, i, &item); i++)
        if (!may_be_shared(&item) && !is_stored_item(stored, channel, &item))
            add_need(check, verdict, channel, &item, is_new_address);
}

static void build_edit(struct check *check, const struct run_edit *edit, struct verdict *verdict)
{
    OWNED(text_builder) why = {0};
    struct runner *stored = NULL, *edited = NULL;
    struct runner_spec spec = host_runner_spec(check->host, &edit->edited);
    if (runner_create_inheriting(&edited, &spec, &why) != 0) {
        verdict->build_error = copy_string(check, text_builder_cstr(&why));
        return;
    }
    struct dependencies *dependencies = dependencies_check(check->host, &edit->edited, edited);
    verdict->build_error = copy_string(check, dependencies_error(dependencies));
    dependencies_free(dependencies);
    spec.spec = &edit->stored;
    spec.is_replay = true; /* The edit may replace a secret that no longer exists. */
    if (edit->stored.pipeline_id == NULL || runner_create(&stored, &spec, &why) != 0) stored = NULL;
    for (uint32_t i = 0; verdict->build_error == NULL && i < edited->channels_count; i++)
        if (has_server(edited->channels[i])) add_needs(check, verdict, stored, edited->channels[i]);
    runner_free(stored);
    runner_free(edited);
}

static void on_build(uv_work_t *work)
{
    struct check *check = container_of(work, struct check, work);
    for (uint32_t i = 0; i < check->request.edits_count; i++)
        build_edit(check, &check->request.edits[i], &check->verdicts[i]);
}

/* ---- The reply ---- */

/* Appends why the need is not met, and the fix. Appends nothing if it is met, or if an outage prevented the probe. */
static void explain_need(struct text_builder *out, const struct need *need)
{
    const struct server *server = need->server;
    const struct probe_item *item = need->item == NO_ITEM ? NULL : &server->items[need->item];
    bool is_refused = item != NULL && item->refusal != NULL, has_own_fix = server->class->log != NULL;
    if (!is_refused && (server->error == NULL || !(server->is_rejected || need->is_new_address))) return;
    text_append_format(out, "connector \"%s\": ", need->connector);
    if (is_refused && item->filter != NULL && !has_own_fix)
        text_append_format(out, "the broker refuses the filter \"%s\": %s; correct it, or allow the user to subscribe",
                           item->filter, item->refusal);
    else if (is_refused || has_own_fix)
        text_append_cstr(out, is_refused ? item->refusal : server->error);
    else
        text_append_format(out, "%s; %s", server->error,
                           server->is_rejected ? "correct the connector's settings, or grant the access on the server"
                                               : "correct the address, or start the server");
}

static void put_failures(struct json_writer *w, const struct check *check)
{
    json_field_array(w, "failures");
    for (uint32_t i = 0; i < check->request.edits_count; i++) {
        const struct verdict *verdict = &check->verdicts[i];
        OWNED(text_builder) error = {0};
        if (verdict->build_error != NULL) text_append_cstr(&error, verdict->build_error);
        for (const struct need *need = verdict->needs; need != NULL && error.length == 0; need = need->next)
            explain_need(&error, need);
        if (error.length == 0) continue;
        json_begin_object(w);
        json_field_cstr(w, "pipeline", check->request.edits[i].pipeline);
        json_field_cstr(w, "error", error.data);
        json_end_object(w);
    }
    json_end_array(w);
}

static void check_free(struct check *check)
{
    for (uint32_t i = 0; i < check->servers_count; i++) {
        struct server *server = check->servers[i];
        for (uint32_t k = 0; k < server->items_count; k++) targets_free(&server->items[k].targets);
        free(server->items);
        connector_params_free(&server->params);
    }
    free((void *)check->servers);
    arena_free(&check->arena);
    free(check);
}

static void finish(struct check *check)
{
    struct host *host = check->host;
    OWNED(text_builder) reply = {0};
    struct json_writer w = json_writer_of(&reply);
    json_begin_object(&w);
    json_field_bool(&w, "complete", check->finished == check->servers_count);
    put_failures(&w, check);
    json_end_object(&w);
    check->done(check->arg, text_builder_view(&reply));
    check_free(check);
    host->checks--;
    host->jobs--;
    host_finish_if_closed(host);
}

/* ---- Probing ---- */

static void advance(struct check *check);

static void on_timer_closed(uv_handle_t *handle)
{
    struct check *check = container_of((uv_timer_t *)(void *)handle, struct server, timer)->check;
    check->finished++;
    advance(check);
}

static void on_probe_result(void *self, const char *error)
{
    struct server *server = self;
    server->error = copy_string(server->check, error);
    server->is_rejected = server->probe == NULL || server->probe->is_rejected;
    for (uint32_t i = 0; i < server->items_count; i++)
        server->items[i].refusal = copy_string(server->check, server->items[i].refusal);
    probe_drop(server->probe);
    uv_close((uv_handle_t *)&server->timer, on_timer_closed);
}

static void on_timeout(uv_timer_t *timer)
{
    struct server *server = container_of(timer, struct server, timer);
    OWNED(text_builder) error = {0};
    (void)server->class->probe->address(&server->params, &error);
    text_append_cstr(&error, ": no response; check the server, the network and DNS");
    on_probe_result(server, error.data);
}

static void start_probe(struct server *server)
{
    uv_loop_t *loop = server->check->host->control_loop;
    /* Only the timeout of a new address refuses the edit, so only that probe must outlast a slow name lookup. */
    bool is_early = clock_monotonic_ms() < server->check->started_ms + EARLY_MS;
    uint32_t timeout_ms = server->is_new_address && is_early ? LIMIT_CONNECT_TIMEOUT_MS : PROBE_TIMEOUT_MS;
    (void)uv_timer_init(loop, &server->timer);
    (void)uv_timer_start(&server->timer, on_timeout, timeout_ms + PROBE_GRACE_MS, 0);
    server->probe = server->class->probe->open(&(struct probe_request){.class = server->class,
                                                                       .loop = loop,
                                                                       .params = &server->params,
                                                                       .items = server->items,
                                                                       .items_count = server->items_count,
                                                                       .stored_name = server->stored_name,
                                                                       .session_id = server->session_id,
                                                                       .timeout_ms = timeout_ms,
                                                                       .must_authenticate = true,
                                                                       .on_result = on_probe_result,
                                                                       .self = server});
    if (server->probe == NULL)
        on_probe_result(server, "a parameter or the value of a secret is invalid, or the worker lacks a library");
}

/* Starts no probe that would end after the coordinator has stopped waiting. */
static void advance(struct check *check)
{
    bool may_start = !check->host->is_closing &&
                     clock_monotonic_ms() + PROBE_TIMEOUT_MS < check->started_ms + LIMIT_REQUEST_DEADLINE_MS;
    while (may_start && check->started < check->servers_count && check->started - check->finished < PROBES_MAX)
        start_probe(check->servers[check->started++]);
    if (check->finished == check->started) finish(check);
}

static void on_built(uv_work_t *work, int status UNUSED)
{
    advance(container_of(work, struct check, work));
}

int host_check_edits(struct host *host, const struct run_check *request, struct arena *arena, host_reply_fn done,
                     void *arg)
{
    if (host->is_closing || host->checks == CHECKS_MAX) return ERR_FULL;
    struct check *check = mem_alloc(sizeof *check);
    *check = (struct check){.host = host,
                            .arena = *arena,
                            .request = *request,
                            .started_ms = clock_monotonic_ms(),
                            .done = done,
                            .arg = arg};
    *arena = (struct arena){0};
    check->verdicts = arena_zalloc(&check->arena, (request->edits_count + 1) * sizeof *check->verdicts);
    host->checks++;
    host->jobs++;
    INVARIANT(uv_queue_work(host->control_loop, &check->work, on_build, on_built) == 0);
    return 0;
}

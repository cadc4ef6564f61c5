/* Lists the state of a pipeline by key. The replicas are requested one after another. All of them report their key
 * counts, and those from the cursor on fill the page. */
#include <inttypes.h>

#include "common/base/mem.h"
#include "coordinator/api/handler.h"
#include "coordinator/api/worker_calls/inspect.h"

#define ENTRIES_DEFAULT 100u
#define PAGE_BYTES (512u << 10) /* No further replica adds entries to a page of this size. */
#define WORKER_TIMEOUT_MS 3000u

struct page_cursor { /* Clients see it as "REPLICA-EPOCH-POSITION". */
    uint64_t replica;
    uint64_t epoch; /* The position is valid only for this epoch. */
    uint64_t position;
};

struct listing {
    struct page_cursor from;
    uint64_t limit; /* The number of entries that the page still takes. */
    uint32_t replica; /* The replica that is being requested. */
    struct text_builder next; /* The cursor of the next page. Once it is set, the page is complete. */
    struct text_builder entries, unavailable; /* The elements of JSON arrays. */
    struct map operators; /* Maps the start of an operator's JSON object to its key count, a uint64_t. */
};

static void listing_free(void *state)
{
    struct listing *list = state;
    text_builder_free(&list->next);
    text_builder_free(&list->entries);
    text_builder_free(&list->unavailable);
    map_free(&list->operators);
}

static struct json_writer element_writer(struct text_builder *elements)
{
    return (struct json_writer){.out = elements, .needs_comma = elements->length > 0};
}

static void put_elements(struct json_writer *w, const char *name, const struct text_builder *elements)
{
    json_field_array(w, name);
    text_append(w->out, text_builder_view(elements));
    json_end_array(w);
}

static void respond(struct request *req)
{
    const struct listing *list = req->state;
    struct json_writer *w = request_json(req);
    json_begin_object(w);
    json_field_array(w, "operators");
    MAP_EACH (entry, &list->operators) {
        json_put_raw(w, text_of(entry->key));
        json_field_u64(w, "keys", *(uint64_t *)entry->value);
        json_end_object(w);
    }
    json_end_array(w);
    put_elements(w, "entries", &list->entries);
    json_field_cstr(w, "next", list->next.data);
    put_elements(w, "unavailable", &list->unavailable);
    json_end_object(w);
    request_respond_json(req, 200);
}

static void add_unavailable(struct listing *list, const char *error)
{
    struct json_writer w = element_writer(&list->unavailable);
    json_begin_object(&w);
    json_field_u64(&w, "replica", list->replica);
    json_field_cstr(&w, "error", error);
    json_end_object(&w);
}

static void add_operator(struct request *req, const struct json *counted)
{
    struct listing *list = req->state;
    OWNED(text_builder) identity = {0};
    struct json_writer w = json_writer_of(&identity);
    json_begin_object(&w);
    for (const struct json *field = json_first(counted); field != NULL; field = json_next(field))
        if (strcmp(json_key(field), "keys") != 0) json_field_value(&w, json_key(field), field);
    uint64_t *keys = map_get_cstr(&list->operators, identity.data);
    if (keys == NULL) keys = arena_zalloc(&req->arena, sizeof *keys);
    (void)map_put_cstr(&list->operators, identity.data, keys);
    *keys += json_u64_or(counted, "keys", 0);
}

static void add_reply(struct request *req, const struct json *reply)
{
    struct listing *list = req->state;
    struct json_writer w = element_writer(&list->entries);
    uint64_t position;
    for (const struct json *item = json_first(json_get(reply, "operators")); item != NULL; item = json_next(item))
        add_operator(req, item);
    for (const struct json *item = json_first(json_get(reply, "entries")); item != NULL; item = json_next(item)) {
        json_put_value(&w, item);
        list->limit -= list->limit > 0;
    }
    if (json_as_u64(json_get(reply, "next"), &position) == 0)
        text_append_format(&list->next, "%u-%" PRIu64 "-%" PRIu64, list->replica, json_u64_or(reply, "epoch", 0),
                           position);
}

static void request_from(struct request *req, uint32_t replica);

static void on_reply(void *arg, const struct http_response *response)
{
    struct request *req = arg;
    struct listing *list = req->state;
    OWNED(text_builder) why = {0};
    struct json *reply = inspect_parse_reply(response, &why);
    bool is_resumed = reply != NULL && list->replica == list->from.replica && list->from.position != 0;
    if (!inspect_check_stream(req, reply, &why)) {
        request_fail(req, 400, "invalid_parameter", "%s", text_builder_cstr(&why));
    } else if (is_resumed && json_u64_or(reply, "epoch", 0) != list->from.epoch) {
        request_fail(req, 409, "superseded", "The pipeline has restarted or moved; list its state from the beginning");
    } else {
        if (reply == NULL) add_unavailable(list, text_builder_cstr(&why));
        add_reply(req, reply);
        request_from(req, list->replica + 1);
    }
    json_free(reply);
}

static void request_replica(struct request *req, const struct instance *instance)
{
    struct listing *list = req->state;
    OWNED(text_builder) body = {0};
    struct json_writer w = json_writer_of(&body);
    uint64_t left_ms = request_left_ms(req) + 1;
    bool is_page_spent = list->entries.length > PAGE_BYTES || left_ms < WORKER_TIMEOUT_MS;
    if (is_page_spent && list->next.length == 0 && list->replica > list->from.replica)
        text_append_format(&list->next, "%u-0-0", list->replica);
    json_begin_object(&w);
    inspect_put_filters(req, &w);
    json_field_bool(&w, "skips_replicated", instance != inspect_replica_from(req, 0));
    json_field_u64(&w, "limit", list->limit);
    if (list->next.length == 0 && list->replica >= list->from.replica)
        json_field_u64(&w, "position", list->replica == list->from.replica ? list->from.position : 0);
    json_end_object(&w);
    (void)inject_call_within(req, instance->current.worker, instance->pipeline_id, "inspect", text_builder_view(&body),
                             left_ms < WORKER_TIMEOUT_MS ? (uint32_t)left_ms : WORKER_TIMEOUT_MS, on_reply, req);
}

static void request_from(struct request *req, uint32_t replica)
{
    struct listing *list = req->state;
    for (const struct instance *instance = inspect_replica_from(req, replica); instance != NULL;
         instance = inspect_replica_from(req, instance->replica + 1)) {
        list->replica = instance->replica;
        if (inspect_is_reachable(instance->current.worker)) {
            request_replica(req, instance);
            return;
        }
        add_unavailable(list, view_reason(instance) != NULL ? view_reason(instance) : "the replica is not running");
    }
    respond(req);
}

static bool parse_cursor(struct text text, struct page_cursor *out)
{
    struct text replica, epoch;
    return text_cut(text, '-', &replica, &text) && text_cut(text, '-', &epoch, &text) &&
           text_parse_u64(replica, LIMIT_SHARD_NUMBERS_MAX, &out->replica) == 0 &&
           text_parse_u64(epoch, UINT64_MAX, &out->epoch) == 0 && text_parse_u64(text, UINT64_MAX, &out->position) == 0;
}

void api_pipeline_state(struct request *req)
{
    struct listing *list = request_state(req, sizeof *list);
    struct text cursor;
    req->free_state = listing_free;
    list->limit = ENTRIES_DEFAULT;
    if (!api_query_u64(req, "limit", LIMIT_PAGE_MAX, &list->limit) || !inspect_check_pipeline(req)) return;
    if (list->limit == 0)
        request_fail(req, 400, "invalid_parameter", "limit must be from 1 to %u", LIMIT_PAGE_MAX);
    else if (http_request_query(req->received, "cursor", &cursor) && !parse_cursor(cursor, &list->from))
        request_fail(req, 400, "invalid_parameter", "cursor must be the value of `next` in the previous response");
    else
        request_from(req, 0);
}

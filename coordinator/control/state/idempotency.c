/* Stores idempotency records in a map. Two lists give the eviction order, one for keys and one for response bodies. */
#include "coordinator/control/state/idempotency.h"

#include <stdlib.h>

#include "common/base/mem.h"
#include "coordinator/control/state/snapshot_fields.h"
#include "coordinator/control/state/state_internal.h"

/* ---- Lookup ---- */

static void append_id(struct text_builder *out, const char *actor, const char *key)
{
    text_append_format(out, "%s\n%s", actor, key);
}

static struct idempotency_record *find(const struct control *c, const char *actor, const char *key)
{
    struct text_builder id = {0};
    append_id(&id, actor, key);
    struct idempotency_record *request = map_get(&c->requests, text_builder_view(&id));
    text_builder_free(&id);
    return request;
}

/* Records do not expire if the clock moves backwards. */
static bool is_expired(const struct control *c, const struct idempotency_record *request, uint64_t now_ms)
{
    return now_ms > request->at_ms && now_ms - request->at_ms >= c->retention.requests_ms;
}

const struct idempotency_record *control_request(const struct control *c, const char *actor, const char *key,
                                                 uint64_t now_ms)
{
    const struct idempotency_record *request = find(c, actor, key);
    return request == NULL || is_expired(c, request, now_ms) ? NULL : request;
}

/* ---- Response bodies ---- */

static void drop_body(struct control *c, struct idempotency_record *request)
{
    if (request->body == NULL) return;
    c->requests_bytes -= strlen(request->body);
    mem_replace(&request->body, NULL);
    list_remove(&request->with_body);
}

static void count_body(struct control *c, struct idempotency_record *request)
{
    c->requests_bytes += strlen(request->body);
    list_append(&c->requests_with_body, &request->with_body);
    while (c->requests_bytes > c->retention.requests_bytes)
        drop_body(c, container_of(c->requests_with_body.next, struct idempotency_record, with_body));
}

/* ---- Insertion and eviction ---- */

static void free_request(struct idempotency_record *request)
{
    fields_free(request_fields(), request);
    free(request);
}

static void evict(struct control *c, struct idempotency_record *request)
{
    struct text_builder id = {0};
    append_id(&id, request->actor, request->key);
    drop_body(c, request);
    list_remove(&request->by_age);
    map_remove(&c->requests, text_builder_view(&id));
    text_builder_free(&id);
    free_request(request);
}

static void evict_old(struct control *c, uint64_t now_ms)
{
    while (!list_is_empty(&c->requests_by_age)) {
        struct idempotency_record *oldest = container_of(c->requests_by_age.next, struct idempotency_record, by_age);
        if (c->requests.count <= c->retention.requests && !is_expired(c, oldest, now_ms)) return;
        evict(c, oldest);
    }
}

static void insert(struct control *c, struct idempotency_record *request)
{
    struct text_builder id = {0};
    append_id(&id, request->actor, request->key);
    map_put(&c->requests, text_builder_view(&id), request);
    text_builder_free(&id);
    list_append(&c->requests_by_age, &request->by_age);
}

static struct idempotency_record *request_new(void)
{
    struct idempotency_record *request = mem_zalloc(sizeof *request);
    list_init(&request->by_age);
    list_init(&request->with_body);
    return request;
}

static const char *actor_of(const struct command *command)
{
    return command->actor == NULL ? "system" : command->actor;
}

static struct idempotency_record *add_record(struct control *c, const struct command *command, const char *key,
                                             uint64_t hash, const char *subject)
{
    struct idempotency_record *request = request_new();
    request->actor = mem_strdup(actor_of(command));
    request->key = mem_strdup(key);
    request->hash = hash;
    request->at_ms = command->at_ms;
    mem_replace(&request->subject, subject);
    insert(c, request);
    evict_old(c, command->at_ms);
    return request;
}

/* ---- Apply ---- */

static struct idempotency_record *find_unexpired(struct control *c, const struct command *command, const char *key)
{
    struct idempotency_record *request = find(c, actor_of(command), key);
    if (request == NULL || !is_expired(c, request, command->at_ms)) return request;
    evict(c, request);
    return NULL;
}

int idempotency_check(struct control *c, const struct command *command)
{
    const struct command_claim *claim = &command->claim;
    return claim->key != NULL && find_unexpired(c, command, claim->key) != NULL ? ERR_REPEATED : 0;
}

void idempotency_claim(struct control *c, const struct command *command)
{
    const struct command_claim *claim = &command->claim;
    if (claim->key != NULL) add_record(c, command, claim->key, claim->hash, claim->subject);
}

/* Status 0 only marks the request as started. It is used for requests whose effect is not a replicated command. */
int idempotency_record_response(struct control *c, const struct command *command, uint64_t index)
{
    const struct command_request_recorded *cmd = &command->request_recorded;
    if (cmd->key == NULL) return ERR_INVALID;
    struct idempotency_record *request = find_unexpired(c, command, cmd->key);
    if (request != NULL && (request->hash != cmd->hash || request->status != 0 || cmd->status == 0))
        return ERR_REPEATED;
    if (request == NULL) request = add_record(c, command, cmd->key, cmd->hash, cmd->subject);
    request->status = cmd->status;
    request->response_index = index;
    mem_replace(&request->etag, cmd->etag);
    mem_replace(&request->location, cmd->location);
    mem_replace(&request->body, cmd->body);
    if (request->body != NULL) count_body(c, request);
    return 0;
}

/* ---- Snapshot ---- */

const struct fields *request_fields(void)
{
    typedef struct idempotency_record self;
    static const struct field list[] = {
        {"actor", FIELD_TEXT, offsetof(self, actor), NULL, NULL},
        {"key", FIELD_TEXT, offsetof(self, key), NULL, NULL},
        {"hash", FIELD_U64, offsetof(self, hash), NULL, NULL},
        {"at_ms", FIELD_U64, offsetof(self, at_ms), NULL, NULL},
        {"subject", FIELD_TEXT, offsetof(self, subject), NULL, NULL},
        {"status", FIELD_U32, offsetof(self, status), NULL, NULL},
        {"body", FIELD_TEXT, offsetof(self, body), NULL, NULL},
        {"etag", FIELD_TEXT, offsetof(self, etag), NULL, NULL},
        {"location", FIELD_TEXT, offsetof(self, location), NULL, NULL},
        {"response_index", FIELD_U64, offsetof(self, response_index), NULL, NULL},
    };
    static const struct fields table = {list, ARRAY_COUNT(list), sizeof(self)};
    return &table;
}

/* Inserts a restored record into the body list in response order. Snapshots list records by age, so the position is
 * almost always at the end. */
static void restore_body(struct control *c, struct idempotency_record *request)
{
    struct list *after = c->requests_with_body.previous;
    while (after != &c->requests_with_body &&
           container_of(after, struct idempotency_record, with_body)->response_index > request->response_index)
        after = after->previous;
    list_insert_before(after->next, &request->with_body);
    c->requests_bytes += strlen(request->body);
}

int idempotency_restore(struct control *c, const struct json *line)
{
    struct idempotency_record *request = request_new();
    int rc = fields_read(line, request_fields(), request, NULL);
    bool is_good =
        rc == 0 && request->actor != NULL && request->key != NULL && find(c, request->actor, request->key) == NULL;
    if (!is_good) {
        free_request(request);
        return rc != 0 ? rc : ERR_CORRUPT;
    }
    insert(c, request);
    if (request->body != NULL) restore_body(c, request);
    return 0;
}

void idempotency_free(struct control *c)
{
    MAP_EACH (entry, &c->requests) free_request(entry->value);
    map_free(&c->requests);
}

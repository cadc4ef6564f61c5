/* Parses and validates specs. Errors identify the field by its path, such as "pipelines[2].source". */
#include "coordinator/control/state/spec.h"

#include <stdio.h>
#include <stdlib.h>

#include "common/base/duration.h"
#include "common/base/limits.h"
#include "common/base/map.h"
#include "common/base/mem.h"
#include "common/model/partition.h"
#include "common/model/state_budget.h"
#include "common/catalog/shard.h"
#include "common/json/known_fields.h"

struct reader {
    struct text_builder *why;
    bool is_stored; /* The spec was accepted earlier, possibly by another version. Check only its structure. */
    struct text_list shared; /* The shared texts that the indexes in `files` refer to. */
    char where[64]; /* Path prefix for errors, such as "pipelines[3]." or "". */
};

/* ---- Error reporting ---- */

static int reject(struct reader *r, int rc, const char *key, const char *problem)
{
    text_builder_clear(r->why);
    size_t length = strlen(r->where);
    if (key[0] != '\0') text_append_format(r->why, "%s%s %s", r->where, key, problem);
    /* The prefix is printed without its trailing dot. */
    else if (length > 0)
        text_append_format(r->why, "%.*s %s", (int)length - 1, r->where, problem);
    else
        text_append_cstr(r->why, problem);
    return rc;
}

/* Wraps checks that apply only to user input. Checks without this wrapper also apply to stored specs. */
static bool breaks_rule(const struct reader *r, bool is_broken)
{
    return is_broken && !r->is_stored;
}

static void enter(struct reader *r, const char *list, uint32_t at)
{
    snprintf(r->where, sizeof r->where, "%s[%u].", list, at);
}

static void leave(struct reader *r)
{
    r->where[0] = '\0';
}

/* ---- Single values (null is treated as missing) ---- */

static const struct json *field_of(const struct json *object, const char *key)
{
    const struct json *value = json_get(object, key);
    return json_is(value, JSON_NULL) ? NULL : value;
}

static int read_text(struct reader *r, const struct json *object, const char *key, bool is_required, char **out)
{
    const struct json *value = field_of(object, key);
    if (value == NULL) return is_required ? reject(r, ERR_TYPE, key, "is missing") : 0;
    struct text text;
    if (json_as_text(value, &text) != 0) return reject(r, ERR_TYPE, key, "must be a string");
    *out = mem_strndup(text.data, text.length);
    return 0;
}

static int read_list(struct reader *r, const struct json *object, const char *key, bool is_required,
                     const struct json **out)
{
    const struct json *value = field_of(object, key);
    if (value == NULL && is_required) return reject(r, ERR_TYPE, key, "is missing");
    if (value != NULL && !json_is(value, JSON_ARRAY)) return reject(r, ERR_TYPE, key, "must be a list");
    *out = value;
    return 0;
}

static int read_replicas(struct reader *r, const struct json *object, uint32_t *out)
{
    *out = 1;
    const struct json *value = field_of(object, "replicas");
    if (value == NULL) return 0;
    uint64_t count;
    if (!json_is(value, JSON_NUMBER) || json_as_u64(value, &count) != 0)
        return reject(r, ERR_TYPE, "replicas", "must be a non-negative integer");
    if (count > UINT32_MAX || breaks_rule(r, count > LIMIT_REPLICAS_MAX))
        return reject(r, ERR_TOO_BIG, "replicas", "must be at most 64");
    *out = count == 0 ? 1 : (uint32_t)count;
    return 0;
}

static int read_strings(struct reader *r, const struct json *object, const char *key, struct label_list *out)
{
    const struct json *value = field_of(object, key);
    if (value == NULL) return 0;
    if (!json_is(value, JSON_OBJECT)) return reject(r, ERR_TYPE, key, "must be an object with string values");
    uint32_t count = json_count(value);
    out->items = mem_zalloc_array(count, sizeof *out->items);
    for (const struct json *item = json_first(value); item != NULL; item = json_next(item)) {
        struct text text;
        if (json_as_text(item, &text) != 0) return reject(r, ERR_TYPE, key, "must be an object with string values");
        out->items[out->count++] =
            (struct label){.key = mem_strdup(json_key(item)), .value = mem_strndup(text.data, text.length)};
    }
    labels_sort(out);
    return 0;
}

static int read_labels(struct reader *r, const struct json *object, const char *key, struct label_list *out)
{
    int rc = read_strings(r, object, key, out);
    if (rc != 0 || !breaks_rule(r, out->count > LIMIT_LABELS_MAX)) return rc;
    return reject(r, ERR_TOO_BIG, key, "has more than 32 labels");
}

static int read_contents(struct reader *r, const struct json *files, struct label_list *out)
{
    static const char problem[] = "must be an object with string values, or with indexes into the group's shared_files";
    if (files == NULL) return 0;
    if (!json_is(files, JSON_OBJECT)) return reject(r, ERR_TYPE, "files", problem);
    out->items = mem_zalloc_array(json_count(files), sizeof *out->items);
    for (const struct json *file = json_first(files); file != NULL; file = json_next(file)) {
        struct text text;
        uint64_t index = 0;
        bool is_text = json_as_text(file, &text) == 0;
        if (!is_text && (json_as_u64(file, &index) != 0 || index >= r->shared.count))
            return reject(r, ERR_TYPE, "files", problem);
        out->items[out->count++] = (struct label){
            mem_strdup(json_key(file)), is_text ? shared_text_new(text) : shared_text_retain(r->shared.items[index])};
    }
    labels_sort(out);
    return 0;
}

static int read_files(struct reader *r, const struct json *object, struct label_list *out)
{
    OWNED(text_builder) encoded = {0};
    int rc = read_contents(r, field_of(object, "files"), out);
    if (rc != 0 || r->is_stored) return rc;
    if (out->count > LIMIT_BUNDLE_FILES_MAX) return reject(r, ERR_TOO_BIG, "files", "has more than 256 entries");
    for (uint32_t i = 0; i < out->count && encoded.length <= LIMIT_BUNDLE_BYTES_MAX; i++) {
        json_append_text(&encoded, text_of(out->items[i].key));
        json_append_text(&encoded, text_of(out->items[i].value));
    }
    if (encoded.length <= LIMIT_BUNDLE_BYTES_MAX) return 0;
    return reject(r, ERR_TOO_BIG, "files",
                  "exceeds 900 KiB; remove unused columns, or publish the rows as retained messages");
}

int spec_read_stored_files(struct label_list *out, const struct json *files, struct text_list shared)
{
    OWNED(text_builder) why = {0};
    return read_contents(&(struct reader){.why = &why, .shared = shared}, files, out);
}

int spec_parse_files(struct label_list *out, const struct json *object, struct text_builder *why)
{
    return read_files(&(struct reader){.why = why}, object, out);
}

struct file_bundle spec_bundle(const struct label_list *files, struct arena *arena)
{
    struct named_text *items = arena_alloc(arena, (files->count + 1) * sizeof *items);
    for (uint32_t i = 0; i < files->count; i++)
        items[i] = (struct named_text){files->items[i].key, files->items[i].value};
    return (struct file_bundle){.items = items, .items_count = files->count};
}

/* ---- Pipelines ---- */

static int check_pipeline_name(struct reader *r, const struct spec_pipeline *pipeline, struct map *names)
{
    if (breaks_rule(r, !text_is_name(text_of(pipeline->name), LIMIT_NAME_BYTES_MAX)))
        return reject(r, ERR_INVALID, "name", "must match [A-Za-z0-9][A-Za-z0-9_.-]{0,127}");
    if (map_put_cstr(names, pipeline->name, pipeline->name) != NULL)
        return reject(r, ERR_INVALID, "name", "is used twice in this group");
    return 0;
}

/* Accepts "forever", a number of seconds, or a duration. The normal form has whole seconds, so this rounds up. */
static bool parse_wait(const struct json *value, uint64_t *out_ms)
{
    struct text text;
    uint64_t seconds = 0;
    double ms;
    if (json_as_text(value, &text) != 0) {
        if (json_as_u64(value, &seconds) != 0) return false;
    } else if (text_is(text, "forever")) {
        *out_ms = UINT64_MAX;
        return true;
    } else {
        if (duration_parse(text, 1000, &ms) != 0) return false;
        seconds = ((uint64_t)ms + 999) / 1000;
    }
    *out_ms = seconds * 1000;
    return seconds <= UINT32_MAX;
}

static int read_state(struct reader *r, const struct json *item, struct spec_pipeline *out)
{
    const struct json *state = field_of(item, "state");
    if (state == NULL) return 0;
    if (!json_is(state, JSON_OBJECT)) return reject(r, ERR_TYPE, "state", "must be an object");
    out->has_state_wait = field_of(state, "wait") != NULL;
    if (out->has_state_wait && !parse_wait(field_of(state, "wait"), &out->state_wait_ms))
        return reject(r, ERR_INVALID, "state.wait", "must be a number of seconds, a duration such as 10m, or forever");
    if (field_of(state, "budget") != NULL) out->state_budget = mem_strdup(json_text_or(state, "budget", ""));
    if (breaks_rule(r, state_budget_parse(out->state_budget) == 0))
        return reject(r, ERR_INVALID, "state.budget", STATE_BUDGET_SYNTAX);
    if (field_of(state, "disk") == NULL) return 0;
    const char *disk = json_text_or(state, "disk", "");
    if (breaks_rule(r, strcmp(disk, "lazy") != 0 && strcmp(disk, "sync") != 0 && strcmp(disk, "off") != 0))
        return reject(r, ERR_INVALID, "state.disk", "must be lazy, sync or off");
    out->state_disk = mem_strdup(disk);
    return 0;
}

static int read_feed(struct reader *r, const struct json *item, struct spec_pipeline *out)
{
    if (field_of(item, "buffer") != NULL) out->buffer = mem_strdup(json_text_or(item, "buffer", ""));
    if (breaks_rule(r, buffer_size_parse(out->buffer) == 0))
        return reject(r, ERR_INVALID, "buffer", BUFFER_SIZE_SYNTAX);
    const char *on_full = field_of(item, "on_full") == NULL ? "discard" : json_text_or(item, "on_full", "");
    out->blocks_when_full = strcmp(on_full, "block") == 0;
    if (breaks_rule(r, !out->blocks_when_full && strcmp(on_full, "discard") != 0))
        return reject(r, ERR_INVALID, "on_full", "must be discard or block");
    const char *feed = json_text_or(item, "feed", "");
    out->declines_feed = strcmp(feed, "none") == 0;
    if (breaks_rule(r, field_of(item, "feed") != NULL && !text_is_name(text_of(feed), LIMIT_NAME_BYTES_MAX)))
        return reject(r, ERR_INVALID, "feed", "must be none or a name; omit it to let perun choose the feed");
    if (!out->declines_feed && feed[0] != '\0') out->feed_name = mem_strdup(feed);
    if (breaks_rule(r, out->declines_feed && (out->buffer != NULL || out->blocks_when_full)))
        return reject(r, ERR_INVALID, "feed", "is none, so the pipeline has no buffer; remove buffer and on_full");
    return 0;
}

#define HISTORY_DEFAULT "24h"

uint64_t spec_history_ms(const struct spec_pipeline *pipeline)
{
    double ms = 0;
    const char *setting = pipeline->history != NULL ? pipeline->history : HISTORY_DEFAULT;
    return duration_parse(text_of(setting), 1000, &ms) == 0 ? (uint64_t)ms : 0;
}

bool spec_requests_feed(const struct spec_pipeline *pipeline)
{
    return pipeline->history != NULL && spec_history_ms(pipeline) > 0;
}

/* YAML 1.1 tools convert `off` to false. */
static int read_history(struct reader *r, const struct json *item, struct spec_pipeline *out)
{
    if (field_of(item, "history") == NULL) return 0;
    out->history = mem_strdup(json_text_or(item, "history", json_bool_or(item, "history", true) ? "" : "off"));
    if (breaks_rule(r, strcmp(out->history, "off") != 0 && !spec_requests_feed(out)))
        return reject(r, ERR_INVALID, "history", "must be a duration such as 24h, or off");
    if (breaks_rule(r, spec_requests_feed(out) && (out->declines_feed || text_is(text_of(out->state_disk), "off"))))
        return reject(r, ERR_INVALID, "history", "needs a log on disk; remove `feed: none` and `state.disk: off`");
    return 0;
}

static int read_partition_key(struct reader *r, const struct json *item, char **out)
{
    int32_t level;
    int rc = read_text(r, item, "partition_key", false, out);
    if (*out == NULL || strpbrk(*out, "([") == NULL || !breaks_rule(r, !partition_parse_topic(text_of(*out), &level)))
        return rc;
    return reject(r, ERR_INVALID, "partition_key",
                  "must be a field such as dev or ids.dev, or a topic level such as topic(1)");
}

void spec_set_partition_shards(struct spec_pipeline *pipeline, uint32_t count)
{
    pipeline->partition_shards = count;
    if (count <= 1) return;
    pipeline->shards = (struct text_list){mem_zalloc_array(count, sizeof(char *)), count};
    for (uint32_t i = 0; i < count; i++) {
        struct text_builder name = {0};
        shard_append_partitions(&name, (struct shard_partitions){i, count});
        pipeline->shards.items[i] = text_builder_take(&name);
    }
}

static int read_shard_filters(struct reader *r, const struct json *list, struct text_list *out)
{
    out->items = mem_zalloc_array(json_count(list), sizeof *out->items);
    for (const struct json *item = json_first(list); item != NULL; item = json_next(item)) {
        struct text filter;
        if (json_as_text(item, &filter) != 0) return reject(r, ERR_TYPE, "shards", "must contain only strings");
        for (uint32_t i = 0; i < out->count; i++)
            if (text_is(filter, out->items[i])) return reject(r, ERR_INVALID, "shards", "contains a filter twice");
        char *name = out->items[out->count++] = mem_strndup(filter.data, filter.length);
        if (breaks_rule(r, filter.length == 0 || filter.length > LIMIT_SHARD_BYTES_MAX ||
                               shard_partitions_of(name).count > 0))
            return reject(r, ERR_INVALID, "shards", "must contain topic filters of 1 to 1024 bytes");
    }
    return 0;
}

static int read_shards(struct reader *r, const struct json *item, struct spec_pipeline *out)
{
    const struct json *value = field_of(item, "shards");
    if (value == NULL) return 0;
    bool is_list = json_is(value, JSON_ARRAY);
    uint64_t count = is_list ? json_count(value) : 0;
    if (!is_list && json_as_u64(value, &count) != 0)
        return reject(r, ERR_TYPE, "shards", "must be a list of topic filters, or a number for Kafka");
    if (count == 0 || count > UINT16_MAX || breaks_rule(r, count > LIMIT_SHARDS_MAX))
        return reject(r, ERR_INVALID, "shards", "must define 1 to 64 shards");
    if (out->replicas > 1 || out->partition_key != NULL)
        return reject(r, ERR_INVALID, "shards", "cannot be combined with replicas or partition_key; remove those");
    if (is_list) return read_shard_filters(r, value, &out->shards);
    spec_set_partition_shards(out, (uint32_t)count);
    return 0;
}

static int read_pipeline(struct reader *r, const struct json *item, struct spec_pipeline *out, struct map *names)
{
    if (!json_is(item, JSON_OBJECT)) return reject(r, ERR_TYPE, "", "must be an object");
    int rc = read_text(r, item, "name", true, &out->name);
    if (rc == 0) rc = check_pipeline_name(r, out, names);
    if (rc == 0) rc = read_text(r, item, "source", true, &out->source);
    if (rc == 0 && breaks_rule(r, strlen(out->source) > LIMIT_VPL_SOURCE_BYTES_MAX))
        rc = reject(r, ERR_TOO_BIG, "source", "exceeds 64 KiB");
    if (rc == 0) rc = read_text(r, item, "rule", false, &out->rule);
    if (rc == 0 && breaks_rule(r, text_of(out->rule).length > LIMIT_RULE_BYTES_MAX))
        rc = reject(r, ERR_TOO_BIG, "rule", "exceeds 1024 bytes");
    if (rc == 0) rc = read_files(r, item, &out->files);
    if (rc == 0) rc = read_text(r, item, "worker_affinity", false, &out->worker_affinity);
    if (rc == 0) rc = read_labels(r, item, "worker_selector", &out->worker_selector);
    if (rc == 0) rc = read_replicas(r, item, &out->replicas);
    if (rc == 0) rc = read_partition_key(r, item, &out->partition_key);
    if (rc == 0) rc = read_shards(r, item, out);
    if (rc == 0) rc = read_state(r, item, out);
    if (rc == 0) rc = read_feed(r, item, out);
    if (rc == 0) rc = read_history(r, item, out);
    return rc;
}

static int read_pipelines(struct reader *r, const struct json *body, struct spec *spec, struct map *names)
{
    const struct json *list;
    int rc = read_list(r, body, "pipelines", true, &list);
    if (rc != 0) return rc;
    uint32_t count = json_count(list);
    uint64_t instances = 0;
    if (count == 0) return reject(r, ERR_INVALID, "pipelines", "needs at least one entry");
    if (breaks_rule(r, count > LIMIT_PIPELINES_PER_GROUP_MAX))
        return reject(r, ERR_TOO_BIG, "pipelines", "has more than 1000 entries");
    spec->pipelines.items = mem_zalloc_array(count, sizeof *spec->pipelines.items);
    for (const struct json *item = json_first(list); item != NULL; item = json_next(item)) {
        enter(r, "pipelines", spec->pipelines.count);
        struct spec_pipeline *pipeline = &spec->pipelines.items[spec->pipelines.count++];
        rc = read_pipeline(r, item, pipeline, names);
        if (rc != 0) return rc;
        instances += spec_pipeline_instances(pipeline);
    }
    leave(r);
    bool is_too_many = instances > UINT32_MAX || breaks_rule(r, instances > LIMIT_INSTANCES_PER_GROUP_MAX);
    return is_too_many ? reject(r, ERR_TOO_BIG, "pipelines", "have more than 10000 replicas in total") : 0;
}

/* ---- Routes ---- */

static bool is_event_type_pattern(struct text pattern)
{
    if (pattern.length == 0 || pattern.length > LIMIT_NAME_BYTES_MAX) return false;
    return memchr(pattern.data, '*', pattern.length - 1) == NULL; /* "*" is allowed only at the end. */
}

static int read_event_types(struct reader *r, const struct json *item, struct text_list *out)
{
    const struct json *list;
    int rc = read_list(r, item, "event_types", true, &list);
    if (rc != 0) return rc;
    uint32_t count = json_count(list);
    if (breaks_rule(r, count == 0)) return reject(r, ERR_INVALID, "event_types", "needs at least one entry");
    out->items = mem_zalloc_array(count, sizeof *out->items);
    for (const struct json *type = json_first(list); type != NULL; type = json_next(type)) {
        struct text text;
        if (json_as_text(type, &text) != 0) return reject(r, ERR_TYPE, "event_types", "must be a list of strings");
        if (breaks_rule(r, !is_event_type_pattern(text)))
            return reject(r, ERR_INVALID, "event_types", "must contain patterns of the form Name, Prefix* or *");
        out->items[out->count++] = mem_strndup(text.data, text.length);
    }
    return 0;
}

static int read_route(struct reader *r, const struct json *item, struct spec_route *out, const struct map *names)
{
    if (!json_is(item, JSON_OBJECT)) return reject(r, ERR_TYPE, "", "must be an object");
    int rc = read_text(r, item, "from_pipeline", true, &out->from_pipeline);
    if (rc == 0) rc = read_text(r, item, "to_pipeline", true, &out->to_pipeline);
    if (rc == 0) rc = read_event_types(r, item, &out->event_types);
    if (rc != 0) return rc;
    if (breaks_rule(r, strcmp(out->from_pipeline, "_external") != 0 && map_get_cstr(names, out->from_pipeline) == NULL))
        return reject(r, ERR_INVALID, "from_pipeline", "is not a pipeline in this group");
    if (breaks_rule(r, map_get_cstr(names, out->to_pipeline) == NULL))
        return reject(r, ERR_INVALID, "to_pipeline", "is not a pipeline in this group");
    return 0;
}

static int read_routes(struct reader *r, const struct json *body, struct spec *spec, const struct map *names)
{
    const struct json *list;
    int rc = read_list(r, body, "routes", false, &list);
    if (rc != 0) return rc;
    uint32_t count = json_count(list);
    if (breaks_rule(r, count > LIMIT_ROUTES_PER_GROUP_MAX))
        return reject(r, ERR_TOO_BIG, "routes", "has more than 1000 entries");
    spec->routes.items = mem_zalloc_array(count, sizeof *spec->routes.items);
    for (const struct json *item = json_first(list); item != NULL; item = json_next(item)) {
        enter(r, "routes", spec->routes.count);
        rc = read_route(r, item, &spec->routes.items[spec->routes.count++], names);
        if (rc != 0) return rc;
    }
    leave(r);
    return 0;
}

/* ---- group-level fields ---- */

static int read_dead_letter(struct reader *r, const struct json *body, struct spec *spec)
{
    const struct json *value = field_of(body, "dead_letter");
    if (value == NULL) return 0;
    if (!json_is(value, JSON_OBJECT)) return reject(r, ERR_TYPE, "dead_letter", "must be an object");
    snprintf(r->where, sizeof r->where, "dead_letter.");
    int rc = read_text(r, value, "connector", true, &spec->dead_letter_connector);
    if (rc == 0) rc = read_text(r, value, "topic", false, &spec->dead_letter_topic);
    if (rc != 0) return rc;
    if (spec->dead_letter_topic == NULL) spec->dead_letter_topic = mem_strdup("");
    if (breaks_rule(r, spec->dead_letter_connector[0] == '\0')) return reject(r, ERR_INVALID, "connector", "is empty");
    if (breaks_rule(r, strpbrk(spec->dead_letter_topic, "+#") != NULL))
        return reject(r, ERR_INVALID, "topic", "must be a topic without wildcards");
    leave(r);
    return 0;
}

static bool is_uuid_form(const char *name)
{
    if (strlen(name) != 36) return false;
    for (uint32_t i = 0; i < 36; i++) {
        bool is_dash = i == 8 || i == 13 || i == 18 || i == 23;
        if (is_dash ? name[i] != '-' : strchr("0123456789abcdefABCDEF", name[i]) == NULL) return false;
    }
    return true;
}

static int read_name(struct reader *r, const struct json *body, const char *path_name, struct spec *spec)
{
    int rc = read_text(r, body, "name", path_name == NULL, &spec->name);
    if (rc != 0) return rc;
    if (spec->name == NULL) spec->name = mem_strdup(path_name);
    if (path_name != NULL && strcmp(spec->name, path_name) != 0)
        return reject(r, ERR_INVALID, "name", "differs from the name in the path");
    if (breaks_rule(r, !text_is_name(text_of(spec->name), LIMIT_NAME_BYTES_MAX)))
        return reject(r, ERR_INVALID, "name", "must match [A-Za-z0-9][A-Za-z0-9_.-]{0,127}");
    if (breaks_rule(r, is_uuid_form(spec->name)))
        return reject(r, ERR_INVALID, "name", "must not have the form of a UUID");
    return 0;
}

static int read_body(struct reader *r, const struct json *body, const char *path_name, struct spec *spec,
                     struct map *names)
{
    if (!json_is(body, JSON_OBJECT)) return reject(r, ERR_TYPE, "", "the specification must be an object");
    int rc = read_name(r, body, path_name, spec);
    spec->shares_files = field_of(body, "shared_files") != NULL;
    if (rc == 0 && spec->shares_files && shared_texts_read(field_of(body, "shared_files"), &r->shared) != 0)
        rc = reject(r, ERR_TYPE, "shared_files", "must be a list of strings");
    if (rc == 0) rc = read_pipelines(r, body, spec, names);
    if (rc == 0) rc = read_routes(r, body, spec, names);
    if (rc == 0) rc = read_dead_letter(r, body, spec);
    return rc;
}

static int read_spec(struct reader *r, struct spec **out, const struct json *body, const char *path_name)
{
    struct spec *spec = mem_zalloc(sizeof *spec);
    struct map names = {0};
    int rc = read_body(r, body, path_name, spec, &names);
    map_free(&names);
    shared_texts_free(&r->shared);
    if (rc != 0)
        spec_free(spec);
    else
        *out = spec;
    return rc;
}

int spec_parse(struct spec **out, const struct json *body, const char *path_name, struct text_builder *why)
{
    return read_spec(&(struct reader){.why = why}, out, body, path_name);
}

int spec_read_stored(struct spec **out, const struct json *body)
{
    OWNED(text_builder) why = {0};
    return read_spec(&(struct reader){.why = &why, .is_stored = true}, out, body, NULL);
}

static int check_state_fields(const struct json *pipelines, struct text_builder *why)
{
    int rc = 0;
    uint32_t at = 0;
    for (const struct json *item = json_first(pipelines); item != NULL && rc == 0; item = json_next(item)) {
        char where[48];
        (void)snprintf(where, sizeof where, "pipelines[%u].state.", at++);
        rc = known_fields_check(json_get(item, "state"), "disk wait budget", where, why);
    }
    return rc;
}

int spec_check_fields(const struct json *body, struct text_builder *why)
{
    int rc = known_fields_check(body, "name pipelines routes dead_letter shared_files", "", why);
    if (rc == 0)
        rc = known_fields_check_list(
            json_get(body, "pipelines"),
            "name source files worker_affinity worker_selector replicas partition_key shards state buffer on_full "
            "history feed rule",
            "pipelines", why);
    if (rc == 0) rc = check_state_fields(json_get(body, "pipelines"), why);
    if (rc == 0)
        rc = known_fields_check_list(json_get(body, "routes"), "from_pipeline to_pipeline event_types", "routes", why);
    if (rc == 0) rc = known_fields_check(json_get(body, "dead_letter"), "connector topic", "dead_letter.", why);
    return rc;
}

struct spec *spec_of_normal_form(struct text normal)
{
    struct json *root = NULL;
    struct spec *spec = NULL;
    INVARIANT(json_parse_trusted(&root, normal) == 0);
    INVARIANT(spec_read_stored(&spec, root) == 0);
    json_free(root);
    return spec;
}

/* ---- Queries ---- */

uint32_t spec_pipeline_instances(const struct spec_pipeline *pipeline)
{
    return pipeline->shards.count > 0 ? pipeline->shards.count : pipeline->replicas;
}

bool spec_has_hash_shards(const struct spec_pipeline *pipeline)
{
    return pipeline->replicas > 1 && pipeline->partition_key != NULL;
}

bool spec_is_load_balanced(const struct spec_pipeline *pipeline)
{
    return pipeline->replicas > 1 && pipeline->partition_key == NULL;
}

bool spec_is_undivided(const struct spec_pipeline *pipeline)
{
    return pipeline->shards.count == 0 && pipeline->replicas == 1 && pipeline->partition_key == NULL;
}

bool spec_has_same_division(const struct spec_pipeline *a, const struct spec_pipeline *b)
{
    uint32_t common = 0;
    for (uint32_t i = 0; i < a->shards.count; i++)
        for (uint32_t k = 0; k < b->shards.count; k++) common += strcmp(a->shards.items[i], b->shards.items[k]) == 0;
    return a->replicas == b->replicas && common == a->shards.count && common == b->shards.count &&
           text_equal(text_of(a->reads.feed_id), text_of(b->reads.feed_id)) &&
           (a->replicas <= 1 || text_equal(text_of(a->partition_key), text_of(b->partition_key)));
}

uint32_t spec_instances(const struct spec *spec)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < spec->pipelines.count; i++) count += spec_pipeline_instances(&spec->pipelines.items[i]);
    return count;
}

const struct spec_pipeline *spec_pipeline_find(const struct spec *spec, struct text name)
{
    for (uint32_t i = 0; i < spec->pipelines.count; i++)
        if (text_is(name, spec->pipelines.items[i].name)) return &spec->pipelines.items[i];
    return NULL;
}

void spec_instance_name(struct text_builder *out, const struct spec_pipeline *pipeline, uint32_t replica)
{
    text_append_cstr(out, pipeline->name);
    if (pipeline->replicas > 1 || pipeline->shards.count > 0) text_append_format(out, "#%u", replica);
}

bool spec_event_type_matches(const char *pattern, struct text event_type)
{
    size_t length = strlen(pattern);
    if (length == 0 || pattern[length - 1] != '*') return text_is(event_type, pattern);
    return event_type.length >= length - 1 &&
           memcmp(event_type.data == NULL ? "" : event_type.data, pattern, length - 1) == 0;
}

static void free_pipeline(struct spec_pipeline *pipeline)
{
    free(pipeline->name);
    free(pipeline->source);
    free(pipeline->rule);
    spec_files_free(&pipeline->files);
    free(pipeline->worker_affinity);
    labels_free(&pipeline->worker_selector);
    free(pipeline->partition_key);
    text_list_free(&pipeline->shards);
    free(pipeline->state_disk);
    free(pipeline->state_budget);
    free(pipeline->buffer);
    free(pipeline->history);
    free(pipeline->feed_name);
    spec_reads_free(&pipeline->reads);
}

static void free_route(struct spec_route *route)
{
    free(route->from_pipeline);
    free(route->to_pipeline);
    text_list_free(&route->event_types);
}

void spec_free(struct spec *spec)
{
    if (spec == NULL) return;
    for (uint32_t i = 0; i < spec->pipelines.count; i++) free_pipeline(&spec->pipelines.items[i]);
    for (uint32_t i = 0; i < spec->routes.count; i++) free_route(&spec->routes.items[i]);
    free(spec->pipelines.items);
    free(spec->routes.items);
    text_list_free(&spec->masked_sources);
    free(spec->dead_letter_connector);
    free(spec->dead_letter_topic);
    free(spec->name);
    free(spec);
}

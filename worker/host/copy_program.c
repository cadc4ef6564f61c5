/* One traversal of the assignment both writes and reads, which keeps the two directions consistent. */
#include "worker/host/copy_program.h"

#include "common/base/map.h"
#include "common/base/url.h"
#include "common/catalog/connector_params.h"

#define NO_STRING UINT32_MAX

struct codec {
    struct bytes_buffer *out; /* NULL when reading. */
    struct bytes in;
    struct arena *arena;
    struct map secrets; /* Maps each secret to its placeholder. Equal parameters must stay equal to share a channel. */
    bool has_failed;
};

static void code_bytes(struct codec *c, void *value, size_t size)
{
    if (c->out != NULL)
        bytes_buffer_append(c->out, value, size);
    else
        c->has_failed |= !bytes_take(&c->in, value, size);
}

static void code_optional(struct codec *c, const char **string)
{
    uint32_t length = *string == NULL ? NO_STRING : (uint32_t)strlen(*string);
    struct bytes content;
    code_bytes(c, &length, sizeof length);
    if (length == NO_STRING) return;
    if (c->out != NULL)
        bytes_buffer_append(c->out, *string, length);
    else if (bytes_cut(&c->in, length, &content))
        *string = arena_strndup(c->arena, (const char *)content.data, length);
    else
        c->has_failed = true;
}

static void code_string(struct codec *c, const char **string)
{
    code_optional(c, string);
    if (*string == NULL) *string = "";
}

/* Codes the length of an array, and returns a mutable array for its elements. */
static void *code_array(struct codec *c, const void *items, uint32_t *count, size_t size)
{
    code_bytes(c, count, sizeof *count);
    c->has_failed |= c->out == NULL && *count > c->in.length;
    if (c->has_failed) *count = 0;
    void *copy = arena_zalloc(c->arena, (*count + 1) * size);
    if (items != NULL) memcpy(copy, items, *count * size);
    return copy;
}

static void append_placeholder(struct codec *c, struct text_builder *out, struct text secret)
{
    size_t *number = map_get(&c->secrets, secret);
    if (number == NULL) {
        number = arena_alloc(c->arena, sizeof *number);
        *number = c->secrets.count;
        (void)map_put(&c->secrets, secret, number);
    }
    text_append_format(out, "secret%zu", *number);
}

/* A secret parameter is replaced even if it is a reference, because its file may be gone at the time of the replay. */
static const char *without_secrets(struct codec *c, const char *type, const struct named_text *param)
{
    OWNED(text_builder) out = {0};
    struct text value = text_of(param->value);
    size_t done = 0;
    connector_param_append_masked(&out, text_of(type), text_of(param->name), TEXT("x"));
    struct text secret = connector_param_is_masked(text_builder_view(&out)) ? value
                         : strstr(param->value, "://") != NULL              ? url_secret(value, 0)
                                                                            : TEXT("");
    text_builder_clear(&out);
    while (secret.length > 0) {
        text_append(&out, text_slice(value.data + done, (size_t)(secret.data - value.data) - done));
        append_placeholder(c, &out, secret);
        done = (size_t)(secret.data - value.data) + secret.length;
        secret = done < value.length ? url_secret(value, done) : TEXT("");
    }
    text_append_cstr(&out, param->value + done);
    return arena_text(c->arena, text_builder_view(&out)).data;
}

static const struct connector_def *code_connectors(struct codec *c, const struct connector_def *from, uint32_t *count)
{
    struct connector_def *all = code_array(c, from, count, sizeof *all);
    for (struct connector_def *connector = all; connector < all + *count; connector++) {
        code_string(c, &connector->name);
        code_string(c, &connector->type);
        struct named_text *params = code_array(c, connector->params, &connector->params_count, sizeof *params);
        connector->params = params;
        for (uint32_t i = 0; i < connector->params_count; i++) {
            if (c->out != NULL) params[i].value = without_secrets(c, connector->type, &params[i]);
            code_string(c, &params[i].name);
            code_string(c, &params[i].value);
        }
    }
    return all;
}

static void code_files(struct codec *c, struct file_bundle *files)
{
    struct named_text *items = code_array(c, files->items, &files->items_count, sizeof *items);
    files->items = items;
    for (uint32_t i = 0; i < files->items_count; i++) {
        code_string(c, &items[i].name);
        code_string(c, &items[i].value);
    }
}

/* The unused fields keep the layout of release 0.2. */
static void code_assignment(struct codec *c, struct run_assignment *a)
{
    const char *unused_strings[2] = {0};
    uint32_t unused_numbers[3] = {0};
    const char **strings[] = {&a->cluster_id, &a->pipeline_id, &a->group, &a->name, &unused_strings[0]};
    const char **optionals[] = {&a->source,   &a->partition_key, &a->dead_letter.connector, &a->dead_letter.topic,
                                &a->sessions, &a->shard,         &unused_strings[1]};
    uint32_t *numbers[] = {&a->replica, &a->replicas, &unused_numbers[0], &unused_numbers[1], &unused_numbers[2]};
    for (size_t i = 0; i < ARRAY_COUNT(strings); i++) code_string(c, strings[i]);
    for (size_t i = 0; i < ARRAY_COUNT(optionals); i++) code_optional(c, optionals[i]);
    for (size_t i = 0; i < ARRAY_COUNT(numbers); i++) code_bytes(c, numbers[i], sizeof *numbers[i]);
    code_bytes(c, &a->epoch, sizeof a->epoch);
    code_bytes(c, &a->state_budget_bytes, sizeof a->state_budget_bytes);
    code_bytes(c, &(uint64_t){0}, sizeof(uint64_t));
    a->connectors = code_connectors(c, a->connectors, &a->connectors_count);
    code_files(c, &a->files);
    struct run_previous *all = code_array(c, a->previous, &a->previous_count, sizeof *all);
    a->previous = all;
    for (struct run_previous *previous = all; previous < all + a->previous_count; previous++) {
        uint8_t has_run = previous->has_run;
        code_string(c, &previous->source);
        code_optional(c, &previous->partition_key);
        code_optional(c, &previous->sessions);
        code_bytes(c, &previous->replicas, sizeof previous->replicas);
        code_bytes(c, &has_run, sizeof has_run);
        previous->has_run = has_run != 0;
        previous->connectors = code_connectors(c, previous->connectors, &previous->connectors_count);
    }
}

void copy_program_write(struct bytes_buffer *out, const struct run_assignment *assignment)
{
    OWNED(arena) arena = {0};
    struct codec codec = {.out = out, .arena = &arena};
    struct run_assignment copy = *assignment;
    code_assignment(&codec, &copy);
    map_free(&codec.secrets);
}

bool copy_program_read(struct run_assignment *out, struct arena *arena, struct bytes in)
{
    struct codec codec = {.in = in, .arena = arena};
    *out = (struct run_assignment){0};
    code_assignment(&codec, out);
    return !codec.has_failed;
}

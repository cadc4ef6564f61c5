/* One traversal of the assignment both writes and reads, which keeps the two directions consistent. */
#include "worker/host/copy_program.h"

#include "common/base/map.h"
#include "common/base/url.h"
#include "common/catalog/connector_params.h"
#include "common/catalog/session_list.h"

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

/* Converts the earlier programs in a journal of release 0.2 to session records. */
static void read_release_0_2_programs(struct codec *c, struct run_assignment *a, uint32_t count)
{
    OWNED(text_builder) list = {0};
    a->has_run = false;
    for (uint32_t i = 0; i < count && !c->has_failed; i++) {
        struct session_program program = {0};
        uint8_t has_run = 0;
        code_string(c, &program.source);
        code_optional(c, &program.partition_key);
        code_optional(c, &program.layout);
        code_bytes(c, &program.replicas, sizeof program.replicas);
        code_bytes(c, &has_run, sizeof has_run);
        program.connectors = code_connectors(c, NULL, &program.connectors_count);
        program.is_retired = program.layout != NULL;
        if (!program.is_retired) program.layout = a->sessions;
        if (i == 0 && program.is_retired)
            session_list_append(&list, (struct session_record){.layout = text_of(a->sessions)});
        a->has_run |= has_run != 0 && !program.is_retired;
        session_list_append_program(&list, &program);
    }
    a->sessions = arena_text(c->arena, text_builder_view(&list)).data;
}

/* The unused fields keep the layout of release 0.2. */
static void code_assignment(struct codec *c, struct run_assignment *a)
{
    const char *unused_strings[2] = {0};
    uint32_t has_run = a->has_run, unused_numbers[2] = {0};
    const char **strings[] = {&a->cluster_id, &a->pipeline_id, &a->group, &a->name, &unused_strings[0]};
    const char **optionals[] = {&a->source,   &a->partition_key, &a->dead_letter.connector, &a->dead_letter.topic,
                                &a->sessions, &a->shard,         &unused_strings[1]};
    uint32_t *numbers[] = {&a->replica, &a->replicas, &unused_numbers[0], &unused_numbers[1], &has_run};
    for (size_t i = 0; i < ARRAY_COUNT(strings); i++) code_string(c, strings[i]);
    for (size_t i = 0; i < ARRAY_COUNT(optionals); i++) code_optional(c, optionals[i]);
    for (size_t i = 0; i < ARRAY_COUNT(numbers); i++) code_bytes(c, numbers[i], sizeof *numbers[i]);
    code_bytes(c, &a->epoch, sizeof a->epoch);
    code_bytes(c, &a->state_budget_bytes, sizeof a->state_budget_bytes);
    code_bytes(c, &(uint64_t){0}, sizeof(uint64_t));
    a->connectors = code_connectors(c, a->connectors, &a->connectors_count);
    code_files(c, &a->files);
    uint32_t programs_count = 0;
    code_bytes(c, &programs_count, sizeof programs_count);
    a->has_run = has_run != 0;
    if (c->out == NULL && programs_count > 0) read_release_0_2_programs(c, a, programs_count);
}

/* A replay cannot recognize its own record without the secrets, so that record is reduced to its layout. */
static void append_sessions(struct text_builder *out, const char *list, const char *own_line)
{
    OWNED(text_builder) others = {0};
    struct session_record own = session_list_first(own_line), record;
    struct text rest = text_of(list);
    struct text last = session_list_first(list).description;
    if (last.length == 0 || text_equal(last, own.description)) {
        session_list_append(&others, (struct session_record){.layout = own.layout});
        (void)session_list_next(&rest, &record);
    }
    while (session_list_next(&rest, &record))
        if (!text_equal(record.description, own.description)) session_list_append(&others, record);
    session_list_append_masked(out, text_builder_cstr(&others), NULL);
}

void copy_program_write(struct bytes_buffer *out, const struct run_assignment *assignment, const char *session_record)
{
    OWNED(arena) arena = {0};
    OWNED(text_builder) sessions = {0};
    struct codec codec = {.out = out, .arena = &arena};
    struct run_assignment copy = *assignment;
    if (session_record != NULL) append_sessions(&sessions, assignment->sessions, session_record);
    copy.sessions = session_record == NULL ? NULL : text_builder_cstr(&sessions);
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

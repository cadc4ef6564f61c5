/* Stores the parts of the user's files with their outcomes. */
#include "cli/client/parts.h"

#include "common/base/bytes.h"
#include "common/base/mem.h"

struct part *parts_add(struct parts *parts, enum part_kind kind, const char *name, const char *path)
{
    parts->items = mem_realloc_array(parts->items, parts->count + 1, sizeof *parts->items);
    parts->items[parts->count] = (struct part){.kind = kind, .name = mem_strdup(name), .path = mem_strdup(path)};
    return &parts->items[parts->count++];
}

struct part *parts_find_pipeline(const struct parts *parts, struct text name)
{
    PARTS_EACH (part, parts)
        if ((part_is_program(part) || part->kind == PART_ORPHAN) && text_is(name, part->name)) return part;
    return NULL;
}

void parts_settle(const struct parts *parts, enum part_status status, const char *error)
{
    PARTS_EACH (part, parts)
        if (part_is_included(part)) part_settle(part, status, error);
}

bool parts_have_failed(const struct parts *parts)
{
    PARTS_EACH (part, parts)
        if (part_has_failed(part)) return true;
    return false;
}

void parts_free(struct parts *parts)
{
    PARTS_EACH (part, parts) part_free(part);
    free(parts->items);
    *parts = (struct parts){0};
}

bool part_is_program(const struct part *part)
{
    return part->kind == PART_RULE || part->kind == PART_LISTED;
}

bool part_is_included(const struct part *part)
{
    return part->status == PART_PENDING && !part->is_postponed;
}

bool part_has_failed(const struct part *part)
{
    return part->status == PART_REJECTED || part->status == PART_DEFERRED;
}

void part_settle(struct part *part, enum part_status status, const char *error)
{
    part->status = status;
    mem_replace(&part->error, error);
}

void part_fail(struct part *part, enum part_status status, const char *format, ...)
{
    OWNED(text_builder) error = {0};
    va_list args;
    va_start(args, format);
    text_append_format_list(&error, format, args);
    va_end(args);
    fprintf(stderr, "perun: %s: %s\n", part->path, text_builder_cstr(&error));
    part_settle(part, status, text_builder_cstr(&error));
}

uint64_t part_hash(const struct part *part)
{
    OWNED(text_builder) text = {0};
    struct json_writer w = json_writer_of(&text);
    if (part->content == NULL) return 0;
    json_put_value(&w, part->content);
    return bytes_hash(BYTES_HASH_SEED, text.data, text.length);
}

void part_free(struct part *part)
{
    json_free(part->content);
    source_map_free(&part->map);
    free(part->name);
    free(part->path);
    free(part->rule);
    free(part->replaces);
    free(part->error);
}

/* ---- Capturing errors ---- */

static void redirect(const struct capture *capture, FILE *to)
{
    if (stdout == stderr) stdout = to;
    stderr = to;
    if (capture->client != NULL) capture->client->errors = to;
}

void capture_begin(struct capture *capture, struct client *client)
{
    *capture = (struct capture){.client = client, .previous = stderr};
    FILE *memory = open_memstream(&capture->text, &capture->length);
    INVARIANT(memory != NULL);
    redirect(capture, memory);
}

const char *capture_end(struct capture *capture)
{
    FILE *memory = stderr;
    redirect(capture, capture->previous);
    (void)fclose(memory);
    return capture->text;
}

const char *capture_end_and_print(struct capture *capture)
{
    const char *text = capture_end(capture);
    fputs(text, stderr);
    return text;
}

void capture_free(struct capture *capture)
{
    free(capture->text);
}

/* Decides whether a file or the cluster wins, and converts the record to and from JSON. */
#include "cli/site/file_record.h"

#include "common/model/condition.h"

#define RECORD_FORMAT 1u

enum file_state file_decide(const struct file_entry *before, struct file_facts facts)
{
    bool is_unchanged = facts.content == before->content;
    bool has_returned = before->state == FILE_MISSING && facts.deployed == 0; /* After its pipeline was pruned. */
    /* The cluster may have stored a due save without a response, so a return to the accepted content is an edit too. */
    bool is_pending =
        before->content != 0 && (before->state == FILE_DUE || (before->state == FILE_REJECTED && is_unchanged));
    if (facts.is_deployed) return FILE_IN_EFFECT;
    if (facts.content == 0) return FILE_REJECTED;
    if (facts.was_deployed || (facts.content == before->accepted && !has_returned && !is_pending))
        return FILE_OVERRIDDEN;
    /* A save that was not accepted yet must not undo a change that came after it. */
    if (is_unchanged && facts.deployed != before->deployed) return FILE_OVERRIDDEN;
    if (facts.is_save) return FILE_DUE;
    if (is_unchanged) return before->state;
    return facts.watches ? FILE_DUE : FILE_UNWATCHED;
}

/* ---- Entries ---- */

const struct file_entry *file_record_get(const struct file_record *record, const char *key)
{
    static const struct file_entry none;
    const struct file_entry *entry = map_get_cstr(&record->entries, key);
    return entry != NULL ? entry : &none;
}

void file_record_put(struct file_record *record, const char *key, struct file_entry entry)
{
    struct file_entry *copy = arena_alloc(&record->arena, sizeof *copy);
    *copy = entry;
    copy->file = arena_text(&record->arena, text_of(entry.file)).data;
    if (entry.cause != NULL) copy->cause = arena_text(&record->arena, text_of(entry.cause)).data;
    if (entry.removal_fix != NULL) copy->removal_fix = arena_text(&record->arena, text_of(entry.removal_fix)).data;
    map_put_cstr(&record->entries, key, copy);
}

uint64_t file_record_version(const struct file_record *record, const char *group)
{
    const uint64_t *version = map_get_cstr(&record->versions, group);
    return version == NULL ? 0 : *version;
}

void file_record_put_version(struct file_record *record, const char *group, uint64_t version)
{
    uint64_t *copy = arena_alloc(&record->arena, sizeof *copy);
    *copy = version;
    map_put_cstr(&record->versions, group, copy);
}

void file_record_free(struct file_record *record)
{
    map_free(&record->entries);
    map_free(&record->versions);
    arena_free(&record->arena);
}

/* ---- JSON ---- */

static const struct {
    const char *name; /* Stored on disk. */
    enum condition_type condition;
    const char *fix; /* NULL selects the fix in conditions.def. */
} states[FILE_STATES] = {
    [FILE_IN_EFFECT] = {"in_effect", CONDITION_TYPES, NULL},
    [FILE_OVERRIDDEN] = {"overridden", CONDITION_FILE_OVERRIDDEN, NULL},
    [FILE_MISSING] = {"missing", CONDITION_FILE_MISSING, NULL},
    [FILE_DUE] = {"due", CONDITION_FILE_NOT_APPLIED,
                  "remove the cause or correct the file; the change is retried automatically"},
    [FILE_REJECTED] = {"rejected", CONDITION_FILE_NOT_APPLIED,
                       "correct the file and save it; if the cause names a flag, pass that to: perun apply FILE"},
    [FILE_UNWATCHED] = {"unwatched", CONDITION_FILE_NOT_APPLIED,
                        "start the site with --watch, or run: perun apply FILE"},
};

static void put_entry(struct json_writer *w, const char *key, const struct file_entry *entry)
{
    json_field_object(w, key);
    json_field_cstr(w, "file", entry->file);
    json_field_cstr(w, "state", states[entry->state].name);
    json_field_u64(w, "since_ms", entry->since_ms);
    json_field_u64(w, "accepted", entry->accepted);
    json_field_u64(w, "content", entry->content);
    json_field_u64(w, "deployed", entry->deployed);
    if (entry->cause != NULL && entry->state != FILE_IN_EFFECT) {
        enum condition_type type = entry->removal_fix != NULL ? CONDITION_FILE_REMOVED : states[entry->state].condition;
        json_field_cstr(w, "condition", condition_def(type).key);
        json_field_cstr(w, "cause", entry->cause);
        json_field_cstr(w, "fix", entry->removal_fix != NULL ? entry->removal_fix : states[entry->state].fix);
    }
    json_end_object(w);
}

void file_record_write(struct text_builder *out, const struct file_record *record)
{
    struct json_writer w = json_writer_of(out);
    json_begin_object(&w);
    json_field_u64(&w, "format", RECORD_FORMAT);
    json_field_bool(&w, "has_compared", record->has_compared);
    json_field_object(&w, "versions");
    MAP_EACH (group, &record->versions) json_field_u64(&w, group->key, *(const uint64_t *)group->value);
    json_end_object(&w);
    json_field_object(&w, "objects");
    MAP_EACH (entry, &record->entries) put_entry(&w, entry->key, entry->value);
    json_end_object(&w);
    json_end_object(&w);
}

static struct file_entry read_entry(const struct json *object)
{
    struct file_entry entry = {.accepted = json_u64_or(object, "accepted", 0),
                               .content = json_u64_or(object, "content", 0),
                               .deployed = json_u64_or(object, "deployed", 0),
                               .since_ms = json_u64_or(object, "since_ms", 0),
                               .file = json_text_or(object, "file", ""),
                               .cause = json_text_or(object, "cause", NULL)};
    for (enum file_state state = 0; state < FILE_STATES; state++)
        if (strcmp(states[state].name, json_text_or(object, "state", "")) == 0) entry.state = state;
    return entry;
}

int file_record_parse(struct file_record *out, struct text text)
{
    struct json *root = NULL;
    bool is_valid = json_parse_bounded(&root, text, UINT32_MAX, &(struct json_error){0}) == 0 &&
                    json_u64_or(root, "format", 0) == RECORD_FORMAT;
    const struct json *record = is_valid ? root : NULL, *versions = json_get(record, "versions");
    out->has_compared = json_bool_or(record, "has_compared", false);
    for (const struct json *group = json_first(versions); group != NULL; group = json_next(group))
        file_record_put_version(out, json_key(group), json_u64_or(versions, json_key(group), 0));
    for (const struct json *object = json_first(json_get(record, "objects")); object != NULL;
         object = json_next(object))
        file_record_put(out, json_key(object), read_entry(object));
    json_free(root);
    return is_valid ? 0 : ERR_PARSE;
}

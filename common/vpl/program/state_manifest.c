/* Serializes and compares state manifests. */
#include "common/vpl/program/state_manifest.h"

#include "common/base/map.h"

#define LABELS_MAX 8u /* Number of calls or fields that one message lists. */

/* ---- Serialization ---- */
struct identity_header {
    uint64_t id, inputs_id, events_id;
    uint32_t members_count;
    uint8_t stream_bytes, name_bytes, holds_times, is_rebuilt;
};
struct member_header {
    uint64_t key, id;
    uint32_t kind, label_bytes;
};

static void write_identity(const struct state_identity *identity, struct bytes_buffer *out)
{
    struct identity_header header = {.id = identity->id,
                                     .inputs_id = identity->inputs_id,
                                     .events_id = identity->events_id,
                                     .members_count = identity->members_count,
                                     .stream_bytes = (uint8_t)identity->stream.length,
                                     .name_bytes = (uint8_t)identity->name.length,
                                     .holds_times = identity->holds_times,
                                     .is_rebuilt = identity->is_rebuilt};
    bytes_buffer_append(out, &header, sizeof header);
    bytes_buffer_append(out, identity->stream.data, header.stream_bytes);
    bytes_buffer_append(out, identity->name.data, header.name_bytes);
    for (uint32_t i = 0; i < identity->members_count; i++) {
        const struct state_member *member = &identity->members[i];
        struct member_header fixed = {member->key, member->id, member->kind, (uint32_t)member->label.length};
        bytes_buffer_append(out, &fixed, sizeof fixed);
        bytes_buffer_append(out, member->label.data, member->label.length);
    }
}
void state_manifest_write(const struct state_manifest *manifest, struct bytes_buffer *out)
{
    write_identity(&manifest->clock, out);
    bytes_buffer_append(out, &manifest->count, sizeof manifest->count);
    for (uint32_t i = 0; i < manifest->count; i++) write_identity(manifest->operators[i], out);
}

static bool read_label(struct bytes *in, uint32_t length, struct text *out)
{
    struct bytes label;
    if (!bytes_cut(in, length, &label)) return false;
    *out = text_slice((const char *)label.data, label.length);
    return text_is_utf8(*out);
}
static bool read_identity(struct state_identity *out, struct bytes *in, struct arena *arena)
{
    struct identity_header header;
    struct member_header fixed;
    if (!bytes_take(in, &header, sizeof header) || header.members_count > in->length / sizeof fixed) return false;
    struct state_member *members = arena_alloc(arena, (header.members_count + 1) * sizeof *members);
    *out = (struct state_identity){.id = header.id,
                                   .inputs_id = header.inputs_id,
                                   .events_id = header.events_id,
                                   .holds_times = header.holds_times != 0,
                                   .is_rebuilt = header.is_rebuilt != 0,
                                   .members = members,
                                   .members_count = header.members_count};
    if (!read_label(in, header.stream_bytes, &out->stream) || !read_label(in, header.name_bytes, &out->name))
        return false;
    for (uint32_t i = 0; i < header.members_count; i++) {
        if (!bytes_take(in, &fixed, sizeof fixed) || fixed.kind > STATE_OVERRIDE) return false;
        members[i] = (struct state_member){.key = fixed.key, .id = fixed.id, .kind = fixed.kind};
        if (!read_label(in, fixed.label_bytes, &members[i].label)) return false;
    }
    return true;
}
bool state_manifest_read(struct state_manifest *out, struct bytes *in, struct arena *arena)
{
    if (!read_identity(&out->clock, in, arena) || !bytes_take(in, &out->count, sizeof out->count) ||
        out->count > in->length / sizeof(struct identity_header))
        return false;
    struct state_identity *identities = arena_alloc(arena, (out->count + 1) * sizeof *identities);
    const struct state_identity **operators = arena_alloc(arena, (out->count + 1) * sizeof *operators);
    for (uint32_t i = 0; i < out->count; i++) {
        if (!read_identity(&identities[i], in, arena)) return false;
        operators[i] = &identities[i];
    }
    out->operators = operators;
    return true;
}

/* ---- Members ---- */
const struct state_member *state_member_find(const struct state_member *members, uint32_t count, uint64_t key)
{
    for (uint32_t low = 0, high = count; low < high;) {
        uint32_t middle = low + (high - low) / 2;
        if (members[middle].key == key) return &members[middle];
        if (members[middle].key < key)
            low = middle + 1;
        else
            high = middle;
    }
    return NULL;
}
static const struct state_member *counterpart(const struct state_identity *in, const struct state_member *member)
{
    return state_member_find(in->members, in->members_count, member->key);
}
/* Returns a field of `a` that has another definition in `b`, or NULL. */
static const struct state_member *redefined_field(const struct state_identity *a, const struct state_identity *b)
{
    for (uint32_t i = 0; i < a->members_count; i++) {
        const struct state_member *member = &a->members[i], *other = counterpart(b, member);
        if (other == NULL ? member->kind == STATE_OVERRIDE : other->id != member->id) return member;
    }
    return NULL;
}
static bool shares_call(const struct state_identity *a, const struct state_identity *b)
{
    for (uint32_t i = 0; i < a->members_count; i++)
        if (a->members[i].kind == STATE_CALL && counterpart(b, &a->members[i]) != NULL) return true;
    return false;
}
/* Lists the members of `a` that have the given kind and are missing from `b`. */
static void list_missing(struct text_builder *out, const struct state_identity *a, const struct state_identity *b,
                         enum state_member_kind kind)
{
    for (uint32_t i = 0, count = 0; i < a->members_count && count <= LABELS_MAX; i++) {
        if (a->members[i].kind != kind || counterpart(b, &a->members[i]) != NULL) continue;
        if (count++ == LABELS_MAX)
            text_append_cstr(out, " and others");
        else
            text_append_format(out, "%s`%.*s`", count == 1 ? "" : ", ", TEXT_ARGS(a->members[i].label));
    }
}

bool state_manifest_keeps_clock(const struct state_manifest *before, const struct state_manifest *after)
{
    const struct state_identity *old = &before->clock, *new = &after->clock;
    if (old->id != new->id || redefined_field(old, new) != NULL) return false;
    /* The sources may have been renamed, so one definition of time must also occur in both programs. */
    for (uint32_t i = 0; i < old->members_count; i++)
        for (uint32_t k = 0; k < new->members_count; k++)
            if (old->members[i].id == new->members[k].id) return true;
    return old->members_count == 0;
}

/* ---- Pairing operators ---- */
struct comparison {
    const struct state_manifest *after;
    struct map streams; /* Maps a stream name to the index of its first operator in `after`, plus 1. */
    uint32_t *next; /* For each operator of `after`, the index of its stream's next operator plus 1, or 0. */
    bool *is_paired; /* Indexed like after->operators. */
    bool keeps_clock, had_event_time;
    struct arena *arena;
};
/* How closely two operators of a stream must agree, from the best kind of pair to the worst. */
enum likeness { LIKE_CALLS, LIKE_ID, LIKE_EVENTS, LIKE_STREAM };

/* Returns the index of the first unpaired new operator that is like `old`, or after->count. */
static uint32_t find_unpaired(const struct comparison *c, const struct state_identity *old, enum likeness likeness)
{
    for (uint32_t next = (uint32_t)(uintptr_t)map_get(&c->streams, old->stream); next > 0; next = c->next[next - 1]) {
        uint32_t i = next - 1;
        const struct state_identity *new = c->after->operators[i];
        if (c->is_paired[i] || (likeness <= LIKE_ID && new->id != old->id &&new->equivalent_id != old->id)) continue;
        if (likeness == LIKE_EVENTS && (new->events_id != old->events_id || !text_equal(new->name, old->name)))
            continue;
        if (likeness != LIKE_CALLS || shares_call(old, new)) return i;
    }
    return c->after->count;
}
static void pair_operators(struct comparison *c, const struct state_manifest *before, enum likeness likeness,
                           struct state_change *changes)
{
    for (uint32_t i = 0; i < before->count; i++) {
        uint32_t at = changes[i].successor != NULL ? c->after->count : find_unpaired(c, before->operators[i], likeness);
        if (at == c->after->count) continue;
        c->is_paired[at] = true;
        changes[i].successor = c->after->operators[at];
    }
}

/* ---- Describing changes ---- */
static const char *copy_message(const struct comparison *c, const struct text_builder *message)
{
    return message->length == 0 ? NULL : arena_strndup(c->arena, message->data, message->length);
}
static struct state_change discard(const struct comparison *c, const struct state_identity *old,
                                   enum state_effect effect, const char *cause)
{
    OWNED(text_builder) loss = {0};
    if (old->has_message_rows)
        text_append_format(&loss, "the table `%.*s` loses any rows that are not retained messages, because %s",
                           TEXT_ARGS(old->stream), cause);
    if (old->is_rebuilt) return (struct state_change){.effect = STATE_KEPT, .loss = copy_message(c, &loss)};
    text_append_format(&loss, "the state of `%.*s` in `%.*s` is %s because %s", TEXT_ARGS(old->name),
                       TEXT_ARGS(old->stream), effect == STATE_RESET ? "reset" : "discarded", cause);
    if (text_is(old->name, "alarm")) text_append_cstr(&loss, "; its active alarms end with `removed`");
    return (struct state_change){.effect = effect, .loss = copy_message(c, &loss)};
}
static bool may_reorder(const struct state_identity *identity)
{
    static const char *const never[] = {"table", "timer", "distinct", "limit", "first"};
    for (size_t i = 0; i < ARRAY_COUNT(never); i++)
        if (text_is(identity->name, never[i])) return false;
    return true;
}
static void add_note(struct text_builder *note, const struct state_identity *new, const char *subject, const char *rest)
{
    if (*subject == '\0') return;
    if (note->length == 0)
        text_append_format(note, "`%.*s` in `%.*s`: ", TEXT_ARGS(new->name), TEXT_ARGS(new->stream));
    else
        text_append_cstr(note, "; ");
    text_append_format(note, "%s %s", subject, rest);
}
/* A call that is only removed is not reported as a loss, because no remaining result depends on it. */
static struct state_change keep(const struct comparison *c, const struct state_identity *old,
                                const struct state_identity *new)
{
    OWNED(text_builder) removed = {0}, added = {0}, fields = {0}, loss = {0}, note = {0};
    list_missing(&removed, old, new, STATE_CALL);
    list_missing(&added, new, old, STATE_CALL);
    list_missing(&fields, new, old, STATE_FIELD);
    if (removed.length > 0 && added.length > 0)
        text_append_format(&loss, "the state of %s in `%.*s` is reset because its definition changed", removed.data,
                           TEXT_ARGS(old->stream));
    else
        add_note(&note, new, text_builder_cstr(&removed), "will be removed");
    add_note(&note, new, text_builder_cstr(&added),
             new->is_windowed ? "will be null in windows that are already open" : "will start empty");
    add_note(&note, new, text_builder_cstr(&fields), "may be missing from events that are already stored");
    if (!c->keeps_clock && c->had_event_time)
        add_note(&note, new, "events that still wait for the watermark", "will be discarded");
    else if (c->had_event_time && old->events_id != new->events_id &&fields.length == 0 && may_reorder(old))
        add_note(&note, new, "any events in its reorder buffer", "keep the fields of the previous version");
    if (new->is_loaded_table && old->inputs_id != new->inputs_id)
        add_note(&note, new, "retained messages",
                 "are loaded again, and other rows are kept without being filtered again");
    else if (old->inputs_id != new->inputs_id)
        add_note(&note, new, "the existing state", "is kept, although an upstream topic or filter changed");
    return (struct state_change){.effect = loss.length > 0 ? STATE_RESET : STATE_KEPT,
                                 .successor = new,
                                 .loss = copy_message(c, &loss),
                                 .note = copy_message(c, &note)};
}
static struct state_change change_of(const struct comparison *c, const struct state_identity *old,
                                     const struct state_identity *new)
{
    OWNED(text_builder) cause = {0};
    if (new == NULL && find_unpaired(c, old, LIKE_STREAM) == c->after->count)
        return discard(c, old, STATE_REMOVED, "the operator was removed or its stream was renamed");
    if (old->holds_times && !c->keeps_clock) return discard(c, old, STATE_RESET, "`time` or `time_unit` changed");
    if (new == NULL) return discard(c, old, STATE_RESET, "its key or definition changed");
    const struct state_member *field = redefined_field(old, new);
    if (field == NULL) field = redefined_field(new, old);
    if (field == NULL) return keep(c, old, new);
    text_append_format(&cause, "the upstream definition of `%.*s` changed", TEXT_ARGS(field->label));
    return discard(c, old, STATE_RESET, cause.data);
}
/* The events in a reorder buffer have not been processed, so they remain valid if only the operator has changed. */
static void pass_on_buffer(struct comparison *c, const struct state_identity *old, struct state_change *change)
{
    OWNED(text_builder) loss = {0};
    if (change->successor != NULL || change->loss == NULL || !may_reorder(old)) return;
    uint32_t at = c->keeps_clock ? find_unpaired(c, old, LIKE_EVENTS) : c->after->count;
    if (at < c->after->count) {
        c->is_paired[at] = true;
        change->replacement = c->after->operators[at];
    } else {
        text_append_format(&loss, "%s; any events in its reorder buffer are lost", change->loss);
        change->loss = copy_message(c, &loss);
    }
}

const struct state_change *state_manifest_compare(const struct state_manifest *before,
                                                  const struct state_manifest *after, struct arena *arena)
{
    struct state_change *changes = arena_zalloc(arena, (before->count + 1) * sizeof *changes);
    struct comparison c = {.after = after,
                           .is_paired = arena_zalloc(arena, (after->count + 1) * sizeof *c.is_paired),
                           .next = arena_zalloc(arena, (after->count + 1) * sizeof *c.next),
                           .keeps_clock = state_manifest_keeps_clock(before, after),
                           .had_event_time = before->clock.members_count > 0,
                           .arena = arena};
    for (uint32_t i = after->count; i > 0; i--)
        c.next[i - 1] = (uint32_t)(uintptr_t)map_put(&c.streams, after->operators[i - 1]->stream, (void *)(uintptr_t)i);
    pair_operators(&c, before, LIKE_CALLS, changes);
    pair_operators(&c, before, LIKE_ID, changes);
    for (uint32_t i = 0; i < before->count; i++) changes[i] = change_of(&c, before->operators[i], changes[i].successor);
    for (uint32_t i = 0; c.had_event_time && i < before->count; i++)
        pass_on_buffer(&c, before->operators[i], &changes[i]);
    map_free(&c.streams);
    return changes;
}

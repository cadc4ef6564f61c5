/* Counts repeated audit events in bounded memory. */
#include "common/net/audit_summary.h"

#include "common/base/bytes.h"
#include "common/base/mem.h"

enum field { FIELD_ACTION, FIELD_OBJECT, FIELD_ACTOR, FIELD_ADDRESS, FIELD_VIA, FIELD_RESULT, FIELDS_COUNT };
#define ALL_FIELDS ((1u << FIELDS_COUNT) - 1)

struct event { /* The comparable part of a record. */
    enum audit_class class;
    unsigned status;
    const char *fields[FIELDS_COUNT];
};

struct entry {
    struct event counted; /* What the counted events have in common. Owns its strings. */
    uint64_t count;
    uint64_t lines[AUDIT_CLIENT_LINES]; /* The hashes of the events that were logged at once. */
    uint32_t lines_count;
};

static struct event event_of(const struct audit_record *r)
{
    return (struct event){r->class, r->status, {r->action, r->object, r->actor, r->address, r->via, r->result}};
}

/* Appends the class, the status and the fields whose bit is set in `mask`. */
static void append_key(struct text_builder *key, const struct event *event, unsigned mask)
{
    text_append_format(key, "%d %u", event->class, event->status);
    for (unsigned i = 0; i < FIELDS_COUNT; i++) {
        struct text value = text_of((mask & 1u << i) != 0 ? event->fields[i] : NULL);
        text_append_format(key, " %zu:%.*s", value.length, TEXT_ARGS(value));
    }
}

/* Finds or creates the entry for the fields in `mask`. Returns NULL if that would exceed `count_max` entries. */
static struct entry *entry_for(struct map *map, const struct event *event, unsigned mask, size_t count_max)
{
    OWNED(text_builder) key = {0};
    append_key(&key, event, mask);
    struct entry *entry = map_get(map, text_builder_view(&key));
    if (entry != NULL || map->count >= count_max) return entry;
    entry = mem_zalloc(sizeof *entry);
    (void)map_put(map, text_builder_view(&key), entry);
    return entry;
}

static void set_field(struct entry *entry, unsigned field, const char *value)
{
    free((char *)(uintptr_t)entry->counted.fields[field]);
    entry->counted.fields[field] = value == NULL ? NULL : mem_strdup(value);
}

static void add_count(struct entry *entry, const struct event *event, uint64_t count)
{
    entry->counted.class = event->class;
    entry->counted.status = event->status;
    for (unsigned i = 0; i < FIELDS_COUNT; i++)
        if (!text_equal(text_of(entry->counted.fields[i]), text_of(event->fields[i])))
            set_field(entry, i, entry->count == 0 ? event->fields[i] : AUDIT_VARIOUS);
    entry->count += count;
}

/* Counts in the entry that addresses share. Such entries need no limit, because there are only a few results. */
static void add_shared_count(struct audit_summary *summary, const struct event *event, uint64_t count)
{
    add_count(entry_for(&summary->others, event, 1u << FIELD_RESULT, SIZE_MAX), event, count);
}

static bool take_anonymous_line(struct audit_summary *summary, bool is_first, uint64_t now_ms)
{
    uint64_t full_ms =
        (summary->anonymous_full_ms > now_ms ? summary->anonymous_full_ms : now_ms) + AUDIT_ANONYMOUS_LINE_MS;
    uint64_t lines = is_first ? AUDIT_ANONYMOUS_BURST : AUDIT_ANONYMOUS_BURST / 2;
    if (full_ms - now_ms > lines * AUDIT_ANONYMOUS_LINE_MS) return false;
    summary->anonymous_full_ms = full_ms;
    return true;
}

static bool add_for_client(struct audit_summary *summary, const struct event *event, uint64_t now_ms)
{
    OWNED(text_builder) key = {0};
    bool is_anonymous = strcmp(event->fields[FIELD_ACTOR], AUDIT_ANONYMOUS) == 0;
    unsigned mask = 1u << FIELD_RESULT | 1u << (is_anonymous ? FIELD_ADDRESS : FIELD_ACTOR);
    /* The key file limits the number of names. */
    struct entry *entry = is_anonymous ? entry_for(&summary->anonymous, event, mask, AUDIT_ENTRIES_MAX)
                                       : entry_for(&summary->others, event, mask, SIZE_MAX);
    if (entry == NULL) {
        add_shared_count(summary, event, 1);
        return false;
    }
    append_key(&key, event, ALL_FIELDS);
    uint64_t hash = text_hash(BYTES_HASH_SEED, text_builder_view(&key));
    bool has_line = entry->lines_count < AUDIT_CLIENT_LINES;
    for (uint32_t i = 0; i < entry->lines_count; i++) has_line &= entry->lines[i] != hash;
    /* An entry keeps its strings after a flush, so a result shows that the address has been counted before. */
    bool is_first = entry->lines_count == 0 && entry->counted.fields[FIELD_RESULT] == NULL;
    has_line = has_line && (!is_anonymous || take_anonymous_line(summary, is_first, now_ms));
    if (has_line)
        entry->lines[entry->lines_count++] = hash;
    else
        add_count(entry, event, 1);
    return has_line;
}

static bool add_success(struct audit_summary *summary, const struct event *event, uint64_t now_ms)
{
    struct entry *entry = entry_for(&summary->others, event, ALL_FIELDS, AUDIT_SUCCESSES_MAX);
    if (entry == NULL) return add_for_client(summary, event, now_ms);
    bool has_line = entry->lines_count < (event->class == AUDIT_READ ? AUDIT_READ_LINES : 1);
    if (has_line)
        entry->lines_count++;
    else
        add_count(entry, event, 1);
    return has_line;
}

bool audit_summary_add(struct audit_summary *summary, const struct audit_record *record, uint64_t now_ms)
{
    struct event event = event_of(record);
    return strcmp(record->result, AUDIT_OK) == 0 ? add_success(summary, &event, now_ms)
                                                 : add_for_client(summary, &event, now_ms);
}

static void report_entry(const struct entry *entry, void (*report)(const struct audit_record *record))
{
    const char *const *fields = entry->counted.fields;
    report(&(struct audit_record){.class = entry->counted.class,
                                  .action = fields[FIELD_ACTION],
                                  .object = fields[FIELD_OBJECT],
                                  .actor = fields[FIELD_ACTOR],
                                  .address = fields[FIELD_ADDRESS],
                                  .via = fields[FIELD_VIA],
                                  .result = fields[FIELD_RESULT],
                                  .status = entry->counted.status,
                                  .count = entry->count});
}

/* Addresses without a line come first, and among those the quietest, which are the least likely part of a flood. */
static int compare_quietest(const void *left, const void *right)
{
    const struct entry *a = *(struct entry *const *)left, *b = *(struct entry *const *)right;
    if ((a->lines_count == 0) != (b->lines_count == 0)) return a->lines_count == 0 ? -1 : 1;
    return (a->count > b->count) - (a->count < b->count);
}

static int compare_loudest(const void *left, const void *right)
{
    const struct entry *a = *(struct entry *const *)left, *b = *(struct entry *const *)right;
    return (a->count < b->count) - (a->count > b->count);
}

/* Half of the addresses with their own summary are the quietest, and half are the loudest. */
static void report_anonymous(struct audit_summary *summary, void (*report)(const struct audit_record *record))
{
    struct entry **sorted = mem_zalloc((summary->anonymous.count + 1) * sizeof(struct entry *));
    size_t count = 0;
    MAP_EACH (item, &summary->anonymous)
        if (((struct entry *)item->value)->count > 0) sorted[count++] = item->value;
    qsort(sorted, count, sizeof(struct entry *), compare_quietest);
    size_t half = AUDIT_ANONYMOUS_SUMMARIES / 2;
    if (count > half) qsort(sorted + half, count - half, sizeof(struct entry *), compare_loudest);
    for (size_t i = 0; i < count; i++) {
        if (i < AUDIT_ANONYMOUS_SUMMARIES)
            report_entry(sorted[i], report);
        else
            add_shared_count(summary, &sorted[i]->counted, sorted[i]->count);
    }
    free(sorted);
}

static void start_period(struct map *map)
{
    MAP_EACH (item, map) {
        struct entry *entry = item->value;
        if (entry->count > 0) {
            entry->count = 0;
            if (entry->lines_count == AUDIT_CLIENT_LINES) entry->lines_count = 0;
            continue;
        }
        for (unsigned i = 0; i < FIELDS_COUNT; i++) set_field(entry, i, NULL);
        free(map_remove(map, text_slice(item->key, item->key_length)));
    }
}

void audit_summary_flush(struct audit_summary *summary, void (*report)(const struct audit_record *record))
{
    report_anonymous(summary, report);
    MAP_EACH (item, &summary->others)
        if (((struct entry *)item->value)->count > 0) report_entry(item->value, report);
    start_period(&summary->anonymous);
    start_period(&summary->others);
}

bool audit_summary_is_empty(const struct audit_summary *summary)
{
    return summary->anonymous.count == 0 && summary->others.count == 0;
}

void audit_summary_free(struct audit_summary *summary)
{
    while (!audit_summary_is_empty(summary)) {
        start_period(&summary->anonymous);
        start_period(&summary->others);
    }
    map_free(&summary->anonymous);
    map_free(&summary->others);
}

/* Lists, removes and restores the active alarms of a runner. */
#include "worker/runtime/state/alarms.h"

#include "common/base/clock.h"
#include "common/engine/alarms.h"
#include "common/engine/diagnose/inspect.h"
#include "common/json/scan.h"
#include "common/vpl/program/program_alarm.h"
#include "worker/connectors/api/activity.h"
#include "worker/runtime/feed/feed_data.h"
#include "worker/runtime/input/cursor.h"
#include "worker/runtime/inspect/tail.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/runner_data.h"

#define EVENT_BYTES_MAX (16u << 10) /* A larger event is not listed. */
#define STEPS_PER_SLICE 400000u /* A few milliseconds. */
#define BLOCK_NOTES 64u
/* A prime above any number of blocks. It scrambles their order, so that the end of the page is found early even if the
 * keys are stored in the order of their raises. */
#define BLOCK_STRIDE 2654435761ull

/* The id omits the number of the shard, because a key can move to another one. */
static uint64_t id_of(const struct runner *runner, const struct alarm_view *view)
{
    struct text pipeline, replica;
    (void)text_cut(text_of(runner->label), '#', &pipeline, &replica);
    return text_hash(text_hash(text_hash(BYTES_HASH_SEED, pipeline), view->stream), view->key);
}

/* ---- Listing. The first pass counts the alarms and finds the range of the page. The second serializes only those.
 * Both read the engine's notes, so a further page evaluates only its own alarms and those that have changed. */

static bool has_text(struct scan_value value, const char *wanted)
{
    if (value.kind == SCAN_STRING || value.kind == SCAN_ESCAPED) return scan_text_equal(&value, text_of(wanted));
    return text_is(value.text, wanted);
}

static bool key_matches(struct text json, const char *wanted)
{
    struct scan_value key;
    if (scan_document(json, &key) != SCAN_OK) return false;
    if (key.kind != SCAN_ARRAY) return has_text(key, wanted);
    struct scan_cursor components = scan_cursor_of(key.text);
    for (struct scan_value component; scan_next_element(&components, &component);)
        if (has_text(component, wanted)) return true;
    return has_text(key, wanted);
}

/* `labels` are searched if the view has none. */
static bool is_selected(struct alarm_listing *listing, const struct alarm_view *view, uint64_t id, struct text labels)
{
    const struct alarm_filter *filter = listing->filter;
    if ((filter->has_id && filter->id != id) || (filter->alarm != NULL && !text_is(view->stream, filter->alarm)) ||
        (filter->key != NULL && !key_matches(view->key, filter->key)))
        return false;
    if (filter->search == NULL) return true;
    text_builder_clear(&listing->scratch);
    text_append_format(&listing->scratch, "%.*s\n%.*s\n", TEXT_ARGS(view->stream), TEXT_ARGS(view->key));
    if (view->handle != NULL) alarm_view_labels(view, &listing->scratch);
    text_append(&listing->scratch, labels);
    return strcasestr(text_builder_cstr(&listing->scratch), filter->search) != NULL;
}

static void put_event(struct json_writer *w, const struct alarm_view *view)
{
    OWNED(text_builder) event = {0};
    struct text topic = alarm_view_topic(view);
    if (topic.length == 0)
        json_field_null(w, "topic");
    else
        json_field_text(w, "topic", topic);
    json_put_key(w, "event");
    if (alarm_view_event(view, EVENT_BYTES_MAX, &event))
        inspect_put_json(w, text_builder_view(&event));
    else
        json_put_cstr(w, view->event_ms == ALARMS_NO_EVENT ? NULL : "(too large to show)");
}

static void put_name(struct json_writer *w, const struct alarm_listing *listing, const struct alarm_view *view)
{
    alarm_page_put_label(w, text_of(listing->runner->label));
    json_field_text(w, "alarm", view->stream);
    json_field_u64(w, "line", view->line);
    json_put_key(w, "key");
    inspect_put_json(w, view->key);
}

static void on_blind(void *self, const struct alarm_view *view)
{
    OWNED(text_builder) json = {0};
    struct alarm_listing *listing = self;
    struct json_writer w = json_writer_of(&json);
    if (!is_selected(listing, view, 0, TEXT(""))) return;
    json_begin_object(&w);
    put_name(&w, listing, view);
    json_end_object(&w);
    alarm_page_add_blind(&listing->page, text_builder_view(&json));
}

static void add_alarm(void *self, const struct alarm_view *view)
{
    struct alarm_listing *listing = self;
    struct alarm_rank rank = {listing->note->since_ms, listing->note->id};
    OWNED(text_builder) json = {0}, labels = {0};
    struct json_writer w = json_writer_of(&json);
    char id[ALARM_ID_BYTES];
    alarm_view_labels(view, &labels);
    json_begin_object(&w);
    json_field_text(&w, "id", alarm_id_format(rank.id, id));
    put_name(&w, listing, view);
    json_field_cstr(&w, "state", view->is_clearing ? "clearing" : "active");
    json_field_time(&w, "since", (uint64_t)rank.since_ms);
    json_put_key(&w, "labels");
    inspect_put_json(&w, text_builder_view(&labels));
    if (view->event_ms == ALARMS_NO_EVENT)
        json_field_null(&w, "event_age_ms");
    else
        json_field_u64(&w, "event_age_ms", (uint64_t)clock_later((int64_t)clock_wall_ms() - view->event_ms, 0));
    alarm_view_conditions(view, !listing->filter->omits_events, &w);
    if (!listing->filter->omits_events) put_event(&w, view);
    json_end_object(&w);
    alarm_page_add(&listing->page, rank, text_builder_view(&json));
}

static void add_transition(struct alarm_listing *listing, const struct alarm_record *record, uint64_t number)
{
    OWNED(text_builder) json = {0};
    struct json_writer w = json_writer_of(&json);
    struct alarm_view view = {.stream = record->stream, .line = record->line, .key = record->key};
    uint64_t id = id_of(listing->runner, &view);
    struct alarm_rank rank = {clock_later(record->time_ms, 0), id - number};
    char digits[ALARM_ID_BYTES];
    if (!is_selected(listing, &view, id, record->labels)) return;
    listing->page.total++;
    if (!alarm_page_wants(&listing->page, rank)) return;
    json_begin_object(&w);
    json_field_text(&w, "id", alarm_id_format(id, digits));
    put_name(&w, listing, &view);
    json_field_cstr(&w, "state", record->transition);
    json_field_time(&w, "since", (uint64_t)rank.since_ms);
    json_field_u64(&w, "number", number);
    json_put_key(&w, "labels");
    inspect_put_json(&w, record->labels);
    json_field_null(&w, "event_age_ms");
    json_end_object(&w);
    alarm_page_add(&listing->page, rank, text_builder_view(&json));
}

static void add_transitions(struct alarm_listing *listing)
{
    const struct tail *tail = listing->runner->tail;
    const struct tail_recent *recent;
    if (tail == NULL) return;
    for (uint64_t number = tail->count; (recent = tail_find_recent(tail, number)) != NULL; number--)
        if (recent->has_transition) add_transition(listing, &recent->transition, number);
}

static uint64_t *count_of(struct alarm_listing *listing, struct text stream)
{
    uint64_t *count = map_get(&listing->counts, stream);
    if (count == NULL) (void)map_put(&listing->counts, stream, count = arena_zalloc(&listing->arena, sizeof *count));
    return count;
}

static void fill_note(void *self, const struct alarm_view *view)
{
    struct alarm_listing *listing = self;
    struct alarm_note *note = listing->note;
    note->id = id_of(listing->runner, view);
    note->since_ms = clock_later(view->since_ms, 0);
    note->is_active = true;
    note->is_selected = is_selected(listing, view, note->id, TEXT(""));
}

/* Hashes all that a note depends on, apart from its key. */
static uint64_t tag_of(const struct alarm_listing *listing)
{
    const struct alarm_filter *filter = listing->filter;
    const char *texts[] = {listing->runner->label, filter->alarm, filter->key, filter->search};
    uint64_t tag = bytes_hash(BYTES_HASH_SEED, (uint64_t[]){filter->has_id, filter->id}, 2 * sizeof(uint64_t));
    for (size_t i = 0; i < ARRAY_COUNT(texts); i++)
        tag = texts[i] == NULL ? bytes_hash(tag, "\xff", 1) : bytes_hash(tag, texts[i], strlen(texts[i]) + 1);
    return tag | 1;
}

/* Adds a rank, unless it is NULL, and ends the listing's page where the range ends. */
static void update_range(struct alarm_listing *listing, const struct alarm_rank *rank)
{
    pthread_mutex_lock(&listing->range->lock);
    if (rank != NULL) alarm_page_add(&listing->range->page, *rank, TEXT(""));
    alarm_page_narrow(&listing->page, &listing->range->page, rank == NULL);
    pthread_mutex_unlock(&listing->range->lock);
}

/* Returns true if the pass has read all notes of the alarm. */
static bool read_notes(struct alarm_listing *listing, struct alarm_notes notes, uint32_t *steps)
{
    struct pipeline *pipeline = listing->runner->pipeline;
    uint64_t tag = tag_of(listing) & ALARM_TAG_MAX, *count = count_of(listing, notes.stream);
    if (listing->position == 0) listing->blocks = (notes.count + BLOCK_NOTES - 1) / BLOCK_NOTES;
    while (listing->position < listing->blocks * BLOCK_NOTES) {
        uint32_t first = (uint32_t)(listing->position / BLOCK_NOTES * BLOCK_STRIDE % listing->blocks) * BLOCK_NOTES;
        for (uint32_t i = first + listing->position % BLOCK_NOTES; i < first + BLOCK_NOTES; i++, listing->position++) {
            if (++*steps > STEPS_PER_SLICE) return false;
            if (i >= notes.count) continue;
            struct alarm_note *note = listing->note = &notes.items[i];
            if (note->tag != tag) {
                *note = (struct alarm_note){.tag = tag & ALARM_TAG_MAX};
                *steps += alarms_visit(pipeline, listing->alarm, i, fill_note, listing);
            }
            struct alarm_rank rank = {note->since_ms, note->id};
            *count += note->is_active && !listing->is_second_pass;
            listing->page.total += note->is_selected && !listing->is_second_pass;
            if (!note->is_selected || !alarm_page_wants(&listing->page, rank)) continue;
            if (listing->is_second_pass)
                *steps += alarms_visit(pipeline, listing->alarm, i, add_alarm, listing);
            else
                update_range(listing, &rank);
        }
    }
    return true;
}

static void put_counts(struct alarm_listing *listing)
{
    const struct program *program = listing->runner->program;
    struct json_writer w = alarm_page_count_writer(&listing->page);
    for (const struct program_stream *s = program->streams; s < program->streams + program->streams_count; s++) {
        if (program_stream_alarm(s) == NULL) continue;
        const uint64_t *count = map_get(&listing->counts, s->name);
        json_begin_object(&w);
        alarm_page_put_label(&w, text_of(listing->runner->label));
        json_field_text(&w, "alarm", s->name);
        json_field_u64(&w, "active", count == NULL ? 0 : *count);
        json_end_object(&w);
    }
}

enum alarm_progress alarm_listing_continue(struct alarm_listing *listing)
{
    const struct runner *runner = listing->runner;
    if (runner->member->is_converting) return ALARMS_UNAVAILABLE;
    /* The shards that replace a frozen runner list its alarms. */
    if (runner->data->is_frozen && listing->counts.count == 0 && !listing->is_second_pass) return ALARMS_LISTED;
    if (listing->filter->wants_transitions) {
        add_transitions(listing);
        return ALARMS_LISTED;
    }
    struct alarm_notes notes;
    if (listing->is_second_pass) update_range(listing, NULL);
    if (listing->is_second_pass && listing->page.total == 0) return ALARMS_LISTED;
    for (uint32_t steps = 0; alarms_get_notes(runner->pipeline, listing->alarm, &notes); listing->alarm++) {
        if (!read_notes(listing, notes, &steps)) return ALARMS_YIELDED;
        listing->position = 0;
    }
    if (listing->is_second_pass) return ALARMS_LISTED;
    put_counts(listing);
    if (!listing->page.has_cursor) alarms_list_blind(runner->pipeline, on_blind, listing);
    listing->is_second_pass = true;
    listing->alarm = 0;
    return ALARMS_YIELDED; /* The first passes of the other pipelines narrow the range meanwhile. */
}

void alarm_listing_free(struct alarm_listing *listing)
{
    alarm_page_free(&listing->page);
    map_free(&listing->counts);
    arena_free(&listing->arena);
    text_builder_free(&listing->scratch);
}

/* ---- Removal ---- */

struct search {
    const struct runner *runner;
    uint64_t id;
    struct text_builder stream, key; /* Empty until the alarm is found. */
};

static void on_searched(void *self, const struct alarm_view *view)
{
    struct search *search = self;
    if (search->key.length > 0 || id_of(search->runner, view) != search->id) return;
    text_append(&search->stream, view->stream);
    text_append(&search->key, view->key);
}

void runner_apply_alarm_removal(struct runner *runner, const struct input_record *record)
{
    runner->data->logged_ms = record->number;
    activity_begin(&runner->data->owner);
    (void)alarms_remove_key(runner->pipeline, record->topic,
                            text_slice((const char *)record->payload.data, record->payload.length), record->number);
    activity_end();
}

bool runner_remove_alarm(struct runner *runner, uint64_t id, uint64_t now_ms)
{
    struct search search = {.runner = runner, .id = id};
    bool is_done = runner->data->is_frozen;
    for (uint64_t position = 0; !is_done && search.key.length == 0;)
        is_done = alarms_list(runner->pipeline, &position, on_searched, &search);
    if (search.key.length == 0) return false;
    struct input_record record = {.kind = INPUT_ALARM_REMOVED,
                                  .number = now_ms,
                                  .topic = text_builder_view(&search.stream),
                                  .payload = bytes_of(search.key.data, search.key.length)};
    runner_log(runner, record);
    runner_apply_alarm_removal(runner, &record);
    text_builder_free(&search.stream);
    text_builder_free(&search.key);
    return true;
}

void runner_end_alarms(struct runner *runner, const struct runner *next, uint64_t now_ms)
{
    if (!runner->program->has_alarms) return;
    if (next != NULL && program_fingerprint(next->program) == program_fingerprint(runner->program)) return;
    runner->data->logged_ms = now_ms;
    activity_begin(&runner->data->owner);
    (void)alarms_remove_edited(runner->pipeline, next == NULL ? NULL : next->pipeline, false);
    activity_end();
}

int runner_rewind(struct runner *runner, const struct input_record *record)
{
    /* The inputs in the input queue are not missing. */
    uint64_t until_ms = runner->member->cursor.is_behind ? runner->member->cursor.time_ms : record->number;
    return pipeline_restore_checkpoint(runner->pipeline, record->payload, until_ms);
}

int runner_restore_alarms(struct runner *runner, const struct input_record *record, bool must_log)
{
    struct pipeline *restored = pipeline_create_like(runner->pipeline);
    int rc = pipeline_replace_state(restored, record->payload);
    if (rc == 0) {
        if (must_log) runner_log(runner, *record);
        runner->data->logged_ms = record->number;
        activity_begin(&runner->data->owner);
        alarms_announce_restore(runner->pipeline, restored);
        activity_end();
    }
    pipeline_free(restored);
    return rc == 0 ? runner_rewind(runner, record) : rc;
}

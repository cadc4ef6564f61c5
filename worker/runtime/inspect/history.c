/* Follows a feed's log through its history files, and selects the records of one pipeline.
 *
 * The log has the inputs in arrival order. While a pipeline is behind, its table rows and retained messages are logged
 * after the queued inputs, but are processed before them. A second position therefore scouts ahead for such records. */
#include "worker/runtime/inspect/history.h"

#include <errno.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/catalog/topic_syntax.h"
#include "common/engine/operators/tables.h"
#include "worker/replication/history_files.h"
#include "worker/replication/journal_file.h"
#include "worker/runtime/input/outage.h"
#include "worker/runtime/loading/tables.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/runner_data.h"
#include "worker/runtime/state/copy_program.h"
#include "worker/runtime/state/snapshot.h"

#define PAGE_BYTES (512u << 10)
#define PAGE_RECORDS 65536u /* Limits the time for a page whose records are skipped. */
#define NO_MEMBER UINT32_MAX

struct subscription {
    uint32_t channel, connection;
    struct text connector, filter;
    const struct topic_syntax *topics;
    bool is_query;
};

struct sources { /* What one version of a program reads. */
    const struct sources *next;
    uint64_t program_hash;
    bool is_carrier;
    /* The program is an unshared version of the reader's pipeline. */
    bool is_own;
    uint32_t fed_channel; /* The source of a member, or PROGRAM_NONE. */
    uint32_t count;
    struct subscription items[];
};

struct file_position {
    uint32_t file; /* Index into history_reader.files. */
    struct journal_reader *journal; /* NULL between two files. */
    struct bytes_buffer block;
    size_t read_bytes; /* Of the block. */
    uint64_t index; /* The state_version.index after the block. */
    struct state_version version; /* After the last record. */
    bool is_damaged; /* The previous file ended early. */
    uint32_t member; /* The pipeline's number in the feed, or NO_MEMBER. */
    const struct sources *sources; /* NULL if the program is not known. */
};

/* Retained messages wait for the table rows, so the scout needs a second pass if there are any. */
enum reader_phase { READER_NEW, READER_READING, READER_SCOUTING, READER_SCOUTING_RETAINED, READER_ENDED };

struct history_reader {
    struct history_query query;
    struct runner_spec environment;
    struct arena arena; /* Owns the strings and the sources. */
    const struct sources *known; /* A list. */
    struct text_builder directory;
    struct history_file *files;
    uint32_t files_count, first_file; /* Reading starts at `first_file`. */
    struct history_position *takeovers;
    uint32_t takeovers_count;
    struct file_position main, scout;
    enum reader_phase phase;
    bool has_scouted_retained;
    uint64_t scouted; /* The number of records that the scout has sent and `main` has not passed yet. */
    bool has_begun, has_earlier_inputs;
    struct history_position run_start; /* From here on, the log has been continuous and has included the pipeline. */
    uint64_t run_start_ms;
    uint64_t begin_ms, last_ms; /* The start of the covered period, and the newest time in the log so far. */
    bool is_behind; /* At `main`, the pipeline takes its inputs from the input queue. */
    uint64_t cursor_ms; /* When the pipeline last fell behind. */
    /* The snapshot that is being sent, the number of its bytes that have been sent, and its last record. */
    struct bytes_buffer snapshot;
    size_t sent_bytes;
    struct history_record last_part;
    struct bytes_buffer *out;
};

/* ---- Programs ---- */

static const struct sources *describe(struct history_reader *r, const struct runner *runner, uint64_t hash)
{
    uint32_t count;
    const struct program_subscription *all = pipeline_subscriptions(runner->pipeline, &count);
    struct sources *sources = arena_zalloc(&r->arena, sizeof *sources + count * sizeof *sources->items);
    *sources = (struct sources){.next = r->known,
                                .program_hash = hash,
                                .is_carrier = runner->is_carrier,
                                .is_own = !runner->is_carrier && strcmp(r->query.feed_id, r->query.pipeline_id) == 0,
                                .fed_channel = runner->is_member ? runner_source(runner)->index : PROGRAM_NONE,
                                .count = count};
    for (uint32_t i = 0; i < count; i++)
        sources->items[i] = (struct subscription){
            .channel = runner->channel_of_subscription[i],
            .connection = runner->channel_of_connector[all[i].connector],
            .connector = arena_text(&r->arena, runner->program->connectors[all[i].connector].name),
            .filter = arena_text(&r->arena, all[i].filter),
            .topics = all[i].topics,
            .is_query = all[i].query != NULL};
    return r->known = sources;
}

/* Returns NULL if there is no program, or if it cannot be built. */
static const struct sources *sources_of(struct history_reader *r, struct bytes program)
{
    OWNED(text_builder) why = {0};
    struct runner *runner;
    struct runner_spec environment = r->environment;
    uint64_t hash = bytes_hash(BYTES_HASH_SEED, program.data, program.length);
    for (const struct sources *known = r->known; known != NULL; known = known->next)
        if (known->program_hash == hash) return known;
    environment.state_dir = NULL;
    if (program.length == 0 || copy_program_build(&runner, environment, program, &why) != 0) return NULL;
    const struct sources *sources = describe(r, runner, hash);
    runner_free(runner);
    return sources;
}

static const struct subscription *first_of_channel(const struct sources *sources, uint32_t channel)
{
    for (uint32_t i = 0; i < sources->count; i++)
        if (sources->items[i].channel == channel) return &sources->items[i];
    return NULL;
}

/* Overlapping filters have one session each, which all deliver the message. Only the first copy gets a subscription. */
static const struct subscription *match(const struct sources *sources, uint32_t channel, struct text topic)
{
    const struct subscription *own = first_of_channel(sources, channel), *first = NULL;
    for (const struct subscription *s = sources->items; s < sources->items + sources->count; s++) {
        if (s->is_query || (own != NULL && s->connection != own->connection) || !s->topics->matches(s->filter, topic))
            continue;
        if (s->channel == channel) return first == NULL ? s : NULL;
        if (first == NULL) first = s;
    }
    return first; /* An earlier version of the program has subscribed to the topic on this channel. */
}

/* ---- Writing records ---- */

static struct history_position main_position(const struct history_reader *r)
{
    return (struct history_position){r->main.version.epoch, r->main.version.index};
}

/* True if the main position is past the takeover of its epoch. A primary that was replaced stores such inputs without
 * acknowledging them, so the next primary has received them again. */
static bool is_superseded(const struct history_reader *r)
{
    for (uint32_t i = 0; i < r->takeovers_count; i++)
        if (r->takeovers[i].epoch == r->main.version.epoch) return r->main.version.index > r->takeovers[i].index;
    return false;
}

static void start_run(struct history_reader *r, uint64_t time_ms)
{
    r->run_start = main_position(r);
    r->run_start_ms = time_ms;
}

/* True if nothing is missing between the records that were read elsewhere and those that are read here. */
static bool continues_part(const struct history_reader *r)
{
    struct history_position after = r->query.after;
    return after.epoch != 0 && (r->run_start.index == after.index || history_is_before(r->run_start, after));
}

static void begin(struct history_reader *r)
{
    bool is_covered = continues_part(r) || r->run_start_ms <= r->query.since_ms;
    struct history_position start = r->main.member == NO_MEMBER ? HISTORY_NOWHERE
                                    : is_covered                ? (struct history_position){0}
                                                                : r->run_start;
    r->has_begun = true;
    if (r->query.wants_state) r->query.since_ms = 0;
    r->begin_ms = r->run_start_ms > r->query.since_ms ? r->run_start_ms : r->query.since_ms;
    history_record_write(r->out,
                         &(struct history_record){.kind = HISTORY_BEGIN,
                                                  .detail = !r->has_earlier_inputs && r->run_start_ms == r->begin_ms,
                                                  .time_ms = r->begin_ms,
                                                  .payload = bytes_of(&start, sizeof start)});
}

/* Returns true if the stream begins at the main position. */
static bool begin_if_due(struct history_reader *r)
{
    if (r->has_begun || r->main.member == NO_MEMBER || !history_is_before(r->query.after, main_position(r)) ||
        is_superseded(r))
        return false;
    begin(r);
    return true;
}

static void end(struct history_reader *r)
{
    history_record_write(r->out, &(struct history_record){.kind = HISTORY_END, .time_ms = r->query.until_ms});
    r->phase = READER_ENDED;
}

static struct history_record gap_until(const struct history_reader *r, enum history_gap reason, uint64_t until_ms)
{
    return (struct history_record){.kind = HISTORY_GAP,
                                   .detail = (uint8_t)reason,
                                   .time_ms = r->last_ms > r->begin_ms ? r->last_ms : r->begin_ms,
                                   .number = until_ms < r->query.until_ms ? until_ms : r->query.until_ms};
}

static void put_downtime(const struct history_reader *r, uint64_t until_ms)
{
    struct history_record gap = gap_until(r, HISTORY_GAP_DOWNTIME, until_ms);
    if (gap.time_ms < gap.number && !r->query.is_only_injected) history_record_write(r->out, &gap);
}

static void end_at_gap(struct history_reader *r)
{
    struct history_position last = main_position(r);
    struct history_record gap =
        gap_until(r, r->main.is_damaged ? HISTORY_GAP_DAMAGED : HISTORY_GAP_MISSING, r->query.until_ms);
    gap.payload = bytes_of(&last, sizeof last);
    history_record_write(r->out, &gap);
    end(r);
}

/* Before the period, only the lookup tables and the states of the connections are kept up to date. */
static void put(const struct history_reader *r, struct history_record record)
{
    bool is_injected = record.kind == HISTORY_EVENT || record.kind == HISTORY_ALARM_REMOVED;
    if (r->query.is_only_injected && !is_injected) return;
    if (record.kind == HISTORY_OUTAGE && record.number >= r->query.until_ms) return;
    if (record.time_ms < r->query.since_ms) {
        /* Only an outage that lasts into the period marks its totals. */
        if (record.kind == HISTORY_OUTAGE && record.detail == PIPELINE_INPUTS_LOST) return;
        if (record.kind == HISTORY_OUTAGE && record.detail == PIPELINE_OUTAGE_ENDS) record.number = 0;
        if (record.kind == HISTORY_OUTAGE && record.detail == PIPELINE_OUTAGE_BEGINS) record.time_ms = record.number;
        if (is_injected || record.kind == HISTORY_CLOCK || record.kind == HISTORY_CLOCK_STEP) return;
        if (record.kind == HISTORY_RESTART) record = (struct history_record){HISTORY_RESTART, .time_ms = r->begin_ms};
        if (record.kind == HISTORY_MESSAGE) {
            record.kind = HISTORY_ROWS;
            record.number = 0;
        }
    }
    history_record_write(r->out, &record);
}

/* A snapshot can fill many pages. */
static void put_next_part(struct history_reader *r)
{
    struct history_record part = r->last_part;
    size_t left = r->snapshot.length - r->sent_bytes;
    if (left > PAGE_BYTES) part.detail = HISTORY_PART_MORE;
    part.payload = bytes_of(r->snapshot.data + r->sent_bytes, left < PAGE_BYTES ? left : PAGE_BYTES);
    r->sent_bytes += part.payload.length;
    put(r, part);
    if (part.detail != HISTORY_PART_MORE) bytes_buffer_free(&r->snapshot);
}

static void put_snapshot(struct history_reader *r, struct bytes snapshot, bool is_behind)
{
    struct bytes state;
    r->sent_bytes = 0;
    r->last_part = (struct history_record){.kind = HISTORY_TABLES, .detail = HISTORY_PART_LAST};
    if (!snapshot_engine_state(snapshot, &state)) return;
    if (!r->query.wants_state) {
        (void)pipeline_extract_tables(state, &r->snapshot);
        return;
    }
    bytes_buffer_append(&r->snapshot, state.data, state.length);
    r->last_part.kind = HISTORY_STATE;
    if (is_behind) r->last_part.detail = HISTORY_PART_LAST_BEHIND;
}

static void put_message(const struct history_reader *r, const struct sources *sources,
                        const struct input_record *record)
{
    bool is_member = sources->fed_channel != PROGRAM_NONE;
    const struct subscription *s = match(sources, is_member ? sources->fed_channel : record->channel, record->topic);
    if (s == NULL) return;
    enum history_retain retain = record->is_correction                        ? HISTORY_CORRECTION
                                 : !record->is_retained                       ? HISTORY_NOT_RETAINED
                                 : is_member && record->kind == INPUT_MESSAGE ? HISTORY_RETAINED_FOR_TABLES
                                                                              : HISTORY_RETAINED;
    put(r, (struct history_record){.kind = HISTORY_MESSAGE,
                                   .detail = (uint8_t)retain,
                                   .time_ms = record->number,
                                   .number = record->position.partition,
                                   .connector = s->connector,
                                   .topic = record->topic,
                                   .headers = record->headers,
                                   .payload = record->payload});
}

/* Writes a record that concerns a whole channel. */
static void put_for_channel(const struct history_reader *r, const struct sources *sources,
                            const struct input_record *record, struct history_record out)
{
    bool is_fed = record->is_broadcast && sources->fed_channel != PROGRAM_NONE;
    const struct subscription *s = first_of_channel(sources, is_fed ? sources->fed_channel : record->channel);
    if (s == NULL) return;
    out.time_ms = record->number;
    out.connector = s->connector;
    out.topic = s->is_query ? s->filter : record->topic;
    out.headers = record->headers;
    out.payload = record->payload;
    put(r, out);
}

static void put_retained(const struct history_reader *r, const struct sources *sources, struct bytes messages)
{
    for (struct input_record record; input_record_read(&messages, &record) == INPUT_FOUND;) {
        record.number = r->cursor_ms > r->last_ms ? r->cursor_ms : r->last_ms;
        put_message(r, sources, &record);
    }
}

static bool is_reset(const struct input_record *record)
{
    return record->kind == INPUT_PROGRAM && record->subscription == PROGRAM_RESETS_STATE;
}

static bool is_change(const struct input_record *record, enum member_change change)
{
    return record->kind == INPUT_MEMBER && record->subscription == change;
}

/* True for the pipeline's records that take effect at its cursor, and so before the inputs that are queued. */
static bool skips_input_queue(const struct file_position *at, const struct input_record *record)
{
    enum input_kind kind = record->kind;
    return record->member == at->member &&
           (kind == INPUT_ROWS || kind == INPUT_ROWS_END || kind == INPUT_EVENT || kind == INPUT_ALARM_REMOVED ||
            kind == INPUT_STATE || is_reset(record) || (kind == INPUT_RESTART && !record->is_broadcast) ||
            (kind == INPUT_TABLE_LOADED && record->subscription != 0) || is_change(record, MEMBER_RETAINED));
}

static void put_at_cursor(struct history_reader *r, const struct sources *sources, const struct input_record *record)
{
    struct history_record out = {.time_ms = record->number, .topic = record->topic, .payload = record->payload};
    if (record->kind == INPUT_STATE) {
        put_snapshot(r, record->payload, false);
    } else if (is_reset(record)) {
        if (r->query.wants_state) put(r, (struct history_record){.kind = HISTORY_STATE, .detail = HISTORY_PART_LAST});
    } else if (record->kind == INPUT_RESTART) {
        put(r, (struct history_record){HISTORY_RESTART, (uint8_t)record->subscription, .time_ms = record->number});
    } else if (record->kind == INPUT_MEMBER) {
        put_retained(r, sources, record->payload);
    } else if (record->kind == INPUT_EVENT || record->kind == INPUT_ALARM_REMOVED) {
        out.kind = record->kind == INPUT_EVENT ? HISTORY_EVENT : HISTORY_ALARM_REMOVED;
        put(r, out);
    } else if (record->kind == INPUT_TABLE_LOADED) {
        put_for_channel(r, sources, record,
                        (struct history_record){HISTORY_ROWS_PAUSE, .detail = record->subscription == 2});
    } else {
        out.kind = record->kind == INPUT_ROWS ? HISTORY_ROWS : HISTORY_ROWS_END;
        out.detail = record->is_correction ? HISTORY_CORRECTION : HISTORY_RETAINED;
        out.number = tables_load_ms(record);
        put_for_channel(r, sources, record, out);
    }
}

static void put_broadcast(const struct history_reader *r, const struct input_record *record)
{
    struct history_record out = {.time_ms = record->number, .number = record->position.offset};
    if (record->kind == INPUT_LISTENING || record->kind == INPUT_PARTITIONS) {
        out.kind = record->kind == INPUT_LISTENING ? HISTORY_LISTENING : HISTORY_PARTITIONS;
        out.detail = (uint8_t)record->subscription;
        put_for_channel(r, r->main.sources, record, out);
    } else if (record->kind == INPUT_RESTART || record->kind == INPUT_CLOCK_STEP) {
        out.kind = record->kind == INPUT_RESTART ? HISTORY_RESTART : HISTORY_CLOCK_STEP;
        out.detail = (uint8_t)record->subscription;
        if (record->kind == INPUT_RESTART && r->has_earlier_inputs) put_downtime(r, record->number);
        put(r, out);
    } else if (record->kind == INPUT_OUTAGE && outage_concerns(record, r->main.member)) {
        out.kind = HISTORY_OUTAGE;
        out.detail = (uint8_t)record->subscription;
        put(r, out);
    }
}

/* ---- Moving through the files ---- */

static struct journal_reader *open_file(const struct history_reader *r, uint32_t file)
{
    OWNED(text_builder) path = {0};
    return journal_reader_open(history_file_path(&path, r->directory.data, r->files[file]));
}

/* Places the scout at the main position. */
static void start_scout(struct history_reader *r, enum reader_phase phase)
{
    struct file_position *scout = &r->scout;
    struct bytes_buffer block = scout->block;
    struct journal_reader *journal = scout->journal;
    if (!r->has_begun || (phase == READER_SCOUTING && r->scouted > 0)) return;
    if (journal == NULL || scout->file != r->main.file) {
        journal_reader_free(journal);
        journal = scout->journal = open_file(r, r->main.file);
    }
    if (journal == NULL) return;
    journal_reader_follow(journal, r->main.journal);
    block.length = 0;
    if (r->main.block.length > r->main.read_bytes)
        bytes_buffer_append(&block, r->main.block.data + r->main.read_bytes, r->main.block.length - r->main.read_bytes);
    *scout = r->main;
    scout->journal = journal;
    scout->block = block;
    scout->read_bytes = 0;
    scout->is_damaged = false;
    r->has_scouted_retained = false;
    r->phase = phase;
}

/* The inputs that wait in a snapshot are in earlier files. Returns false if reading cannot start one file earlier. */
static bool start_earlier(struct history_reader *r)
{
    if (!r->query.wants_state || r->has_begun || r->main.file != r->first_file || r->first_file == 0 ||
        r->query.after.epoch != 0)
        return false;
    journal_reader_free(r->main.journal);
    r->main.journal = NULL;
    r->main.index = UINT64_MAX;
    r->main.file = --r->first_file;
    return true;
}

/* Finds the pipeline in the snapshot that starts a file. Returns false if that is unreadable. */
static bool read_snapshot(struct history_reader *r, struct file_position *at, bool is_compared)
{
    OWNED(bytes_buffer) block = {0};
    struct input_record state;
    struct stored_place place = {0};
    uint64_t previous_index = at->index;
    const struct sources *sources = sources_of(r, journal_reader_program(at->journal));
    if (sources == NULL || journal_reader_next(at->journal, &block, &at->index) != 0 ||
        input_record_read(&(struct bytes){block.data, block.length}, &state) != INPUT_FOUND)
        return false;
    bool is_member = sources->is_carrier && feed_find_place(state.payload, text_of(r->query.pipeline_id), &place);
    struct bytes own = is_member ? place.snapshot : sources->is_own ? state.payload : (struct bytes){0};
    bool lacks_inputs = place.is_behind || snapshot_has_pending_inputs(own);
    if (lacks_inputs && start_earlier(r)) return true;
    bool was_member = at->member != NO_MEMBER;
    const struct sources *before = at->member == 0 ? NULL : at->sources;
    at->member = is_member ? place.number : sources->is_own ? 0 : NO_MEMBER;
    at->sources = !is_member ? sources : place.program.length > 0 ? sources_of(r, place.program) : before;
    bool is_continued = is_compared && at->index == previous_index;
    if (at != &r->main) {
        if (!is_continued) at->member = NO_MEMBER; /* Ends the scouting. */
        return true;
    }
    if (!is_continued && r->has_begun) {
        end_at_gap(r);
        return true;
    }
    uint64_t start_ms = r->files[at->file].start_ms;
    state_version_apply(&at->version, &state);
    if (!is_continued || !was_member) start_run(r, start_ms);
    if (!is_continued && start_ms > r->last_ms) r->last_ms = start_ms;
    r->has_earlier_inputs = at->index > 0;
    if (at->member == NO_MEMBER) return true;
    if (begin_if_due(r) && !(r->query.wants_state && continues_part(r))) put_snapshot(r, own, lacks_inputs);
    r->is_behind = place.is_behind;
    if (place.is_behind) start_scout(r, READER_SCOUTING);
    return true;
}

static void leave_file(struct history_reader *r, struct file_position *at, bool is_damaged)
{
    journal_reader_free(at->journal);
    at->journal = NULL;
    at->is_damaged |= is_damaged;
    if (at == &r->main && !at->is_damaged && r->files[at->file].start_ms > r->last_ms)
        r->last_ms = r->files[at->file].start_ms;
    at->file++;
}

/* A compacted file repeats the end of its predecessor. The index of the state shows whether a file is missing. */
static void enter_file(struct history_reader *r, struct file_position *at)
{
    uint64_t copied_bytes = r->files[at->file].copied_bytes;
    bool is_compared = at->index != UINT64_MAX && !at->is_damaged;
    at->journal = open_file(r, at->file);
    at->block.length = at->read_bytes = 0;
    if (at->journal == NULL) {
        at->is_damaged |= errno != ENOENT;
        at->file++;
    } else if ((is_compared && copied_bytes > 0 && journal_reader_skip(at->journal, copied_bytes, at->index)) ||
               read_snapshot(r, at, is_compared)) {
        at->is_damaged = false;
    } else {
        leave_file(r, at, true);
    }
}

/* Returns ERR_BUSY if it has only moved to the next block or file, and ERR_NOT_FOUND at the end of the history. */
static int next_record(struct history_reader *r, struct file_position *at, struct input_record *out)
{
    if (at->journal == NULL) {
        if (at->file == r->files_count) return ERR_NOT_FOUND;
        enter_file(r, at);
        return ERR_BUSY;
    }
    if (at->read_bytes == at->block.length) {
        at->read_bytes = 0;
        int rc = journal_reader_next(at->journal, &at->block, &at->index);
        if (rc != 0) leave_file(r, at, rc != ERR_NOT_FOUND);
        return ERR_BUSY;
    }
    struct bytes rest = bytes_of(at->block.data + at->read_bytes, at->block.length - at->read_bytes);
    bool is_found = input_record_read(&rest, out) == INPUT_FOUND;
    at->read_bytes = at->block.length - rest.length;
    if (!is_found) leave_file(r, at, true);
    return is_found ? 0 : ERR_BUSY;
}

/* ---- Selecting the pipeline's records ---- */

static void follow_program(struct history_reader *r, struct file_position *at, const struct input_record *record)
{
    if (record->kind != INPUT_PROGRAM || record->member != at->member) return;
    at->sources = sources_of(r, record->payload);
    if (at->sources != NULL && at->sources->is_carrier) at->member = NO_MEMBER;
}

static void step_scout(struct history_reader *r)
{
    struct file_position *at = &r->scout;
    struct input_record record;
    int rc = next_record(r, at, &record);
    if (rc == ERR_BUSY && at->member == r->main.member) return;
    if (rc != 0 || (record.member == at->member && (record.kind == INPUT_NEXT || is_change(&record, MEMBER_REMOVED)))) {
        /* A member's newest filters select its queued messages. Other pipelines log channels, which must stay valid. */
        if (at->member != 0 && at->member == r->main.member) r->main.sources = at->sources;
        r->phase = READER_READING;
        if (r->has_scouted_retained) start_scout(r, READER_SCOUTING_RETAINED);
        return;
    }
    follow_program(r, at, &record);
    if (!skips_input_queue(at, &record)) return;
    if (is_change(&record, MEMBER_RETAINED) != (r->phase == READER_SCOUTING_RETAINED)) {
        r->has_scouted_retained |= r->phase == READER_SCOUTING;
        return;
    }
    r->scouted++;
    if (at->sources != NULL) put_at_cursor(r, at->sources, &record);
}

static void follow_cursor(struct history_reader *r, const struct input_record *record)
{
    struct file_position *at = &r->main;
    bool is_added = is_change(record, MEMBER_ADDED) && text_is(record->topic, r->query.pipeline_id);
    if (is_added) {
        at->member = record->member;
        at->sources = NULL;
        r->has_earlier_inputs = false;
        r->last_ms = record->number; /* The file's start time comes from another clock reading, and can be later. */
        start_run(r, record->number);
        (void)begin_if_due(r);
    }
    if (record->member != at->member) return;
    bool falls_behind = is_added || is_change(record, MEMBER_BEHIND);
    if (falls_behind) r->cursor_ms = record->number;
    if (falls_behind || record->kind == INPUT_NEXT) r->is_behind = falls_behind || record->subscription == 0;
    if (falls_behind || (record->kind == INPUT_NEXT && record->subscription == 0)) start_scout(r, READER_SCOUTING);
    if (is_change(record, MEMBER_REMOVED)) at->member = NO_MEMBER;
}

static void end_with_files(struct history_reader *r)
{
    bool is_complete =
        r->query.is_primary && !r->main.is_damaged && history_has_journal(r->environment.state_dir, r->query.feed_id);
    if (r->has_begun && !is_complete) {
        end_at_gap(r);
        return;
    }
    if (!is_complete) r->main.member = NO_MEMBER;
    if (r->main.member == NO_MEMBER) r->run_start_ms = clock_wall_ms();
    if (!r->has_begun) begin(r);
    end(r);
}

static void select_record(struct history_reader *r, const struct input_record *record)
{
    const struct file_position *at = &r->main;
    if (skips_input_queue(at, record) && r->scouted > 0)
        r->scouted--;
    else if (at->member == NO_MEMBER || at->sources == NULL || (record->is_unqueued && r->is_behind))
        return;
    else if (skips_input_queue(at, record))
        put_at_cursor(r, at->sources, record);
    else if (record->kind == INPUT_MESSAGE)
        put_message(r, at->sources, record);
    else if (record->kind == INPUT_CLOCK && record->member == at->member && record->number > r->last_ms)
        put(r, (struct history_record){.kind = HISTORY_CLOCK, .time_ms = record->number});
    else if (record->is_broadcast)
        put_broadcast(r, record);
}

/* Ends the part before its first superseded record. If no part has begun, the next file starts a new run. */
static void skip_superseded(struct history_reader *r, struct state_version before)
{
    r->main.version = before;
    r->main.index = UINT64_MAX;
    if (r->has_begun)
        end_at_gap(r);
    else
        leave_file(r, &r->main, false);
}

static void step_main(struct history_reader *r)
{
    struct input_record record;
    if (r->has_begun && r->scouted == 0 && !history_is_before(main_position(r), r->query.stop)) {
        end_at_gap(r);
        return;
    }
    int rc = next_record(r, &r->main, &record);
    if (rc == ERR_NOT_FOUND) end_with_files(r);
    if (rc != 0) return;
    struct state_version before = r->main.version;
    state_version_apply(&r->main.version, &record);
    if (is_superseded(r)) {
        skip_superseded(r, before);
        return;
    }
    /* An INPUT_OUTAGE precedes the INPUT_RESTART, and must not hide the downtime or its end. */
    bool is_first = begin_if_due(r), has_time = input_kind_has_time(record.kind) && record.kind != INPUT_OUTAGE;
    if (r->has_begun && has_time && record.number >= r->query.until_ms) {
        if (record.kind == INPUT_RESTART && r->has_earlier_inputs) {
            record.number = r->query.until_ms;
            select_record(r, &record);
        }
        end(r);
        return;
    }
    if (r->has_begun) select_record(r, &record);
    if (has_time && (record.number > r->last_ms || record.kind == INPUT_CLOCK_STEP)) r->last_ms = record.number;
    r->has_earlier_inputs |= has_time;
    follow_program(r, &r->main, &record);
    follow_cursor(r, &record);
    if (is_first && r->is_behind && r->phase == READER_READING) start_scout(r, READER_SCOUTING);
}

/* ---- Listing the takeovers ---- */

/* `version` is that of the previous file's end. */
static void list_takeovers_of_file(struct journal_reader *file, struct state_version version, struct bytes_buffer *out)
{
    OWNED(bytes_buffer) block = {0};
    struct history_position takeover = {0}; /* Complete once the next input shows whether the state was outdated. */
    struct input_record record;
    for (uint64_t index; journal_reader_next(file, &block, &index) == 0;) {
        for (struct bytes rest = bytes_buffer_view(&block); input_record_read(&rest, &record) == INPUT_FOUND;) {
            struct state_version before = version;
            state_version_apply(&version, &record);
            if (version.epoch > before.epoch && version.index == before.index && takeover.epoch == 0)
                takeover = (struct history_position){before.epoch, before.index};
            if (!input_kind_has_time(record.kind) || record.kind == INPUT_OUTAGE) continue;
            if (record.kind == INPUT_RESTART && record.subscription == 1) takeover.index = UINT64_MAX;
            if (takeover.epoch != 0) bytes_buffer_append(out, &takeover, sizeof takeover);
            takeover.epoch = 0;
            if (version.epoch == journal_reader_version(file).epoch) return;
        }
    }
    if (takeover.epoch != 0) bytes_buffer_append(out, &takeover, sizeof takeover);
}

static void put_takeovers(const struct history_reader *r)
{
    OWNED(bytes_buffer) positions = {0};
    struct state_version previous = {0};
    for (uint32_t i = 0; i < r->files_count; i++) {
        struct journal_reader *file = open_file(r, i);
        if (file == NULL) continue;
        if (journal_reader_version(file).epoch != previous.epoch) list_takeovers_of_file(file, previous, &positions);
        previous = journal_reader_version(file);
        journal_reader_free(file);
    }
    history_record_write(r->out,
                         &(struct history_record){.kind = HISTORY_BEGIN, .payload = bytes_buffer_view(&positions)});
}

/* ---- The reader ---- */

static void copy_takeovers(struct history_reader *r)
{
    r->takeovers = arena_zalloc(&r->arena, (json_count(r->query.takeovers) + 1) * sizeof *r->takeovers);
    for (const struct json *pair = json_first(r->query.takeovers); pair != NULL; pair = json_next(pair)) {
        struct history_position *takeover = &r->takeovers[r->takeovers_count];
        r->takeovers_count += json_count(pair) == 2 && json_as_u64(json_first(pair), &takeover->epoch) == 0 &&
                              json_as_u64(json_next(json_first(pair)), &takeover->index) == 0;
    }
    r->query.takeovers = NULL;
}

struct history_reader *history_reader_new(const struct history_query *query, struct runner_spec environment)
{
    struct history_reader *r = mem_zalloc(sizeof *r);
    *r = (struct history_reader){
        .query = *query, .environment = environment, .main = {.index = UINT64_MAX, .member = NO_MEMBER}};
    r->query.feed_id = arena_text(&r->arena, text_of(query->feed_id)).data;
    r->query.pipeline_id = arena_text(&r->arena, text_of(query->pipeline_id)).data;
    copy_takeovers(r);
    (void)history_directory(&r->directory, environment.state_dir, query->feed_id);
    return r;
}

/* Moves to the first file that may have records in the period and after `query.after`. */
static void skip_files(struct history_reader *r)
{
    while (r->main.file + 1 < r->files_count && r->files[r->main.file + 1].start_ms < r->query.since_ms) r->main.file++;
    for (uint32_t count = r->files_count; r->query.after.epoch != 0 && r->main.file + 1 < count;) {
        uint32_t middle = (r->main.file + count - 1) / 2;
        struct journal_reader *file = open_file(r, middle);
        struct state_version last = file == NULL ? (struct state_version){0} : journal_reader_version(file);
        if (file == NULL || history_is_before(r->query.after, (struct history_position){last.epoch, last.index}))
            count = middle + 1;
        else
            r->main.file = middle + 1;
        journal_reader_free(file);
    }
}

bool history_reader_next(struct history_reader *r, struct bytes_buffer *out)
{
    r->out = out;
    (void)bytes_buffer_reserve(out, 2 * PAGE_BYTES); /* The last record of a page exceeds PAGE_BYTES. */
    if (r->phase == READER_NEW) {
        r->files = history_files_list(r->directory.data, &r->files_count);
        skip_files(r);
        r->first_file = r->main.file;
        r->phase = READER_READING;
    }
    if (r->query.wants_takeovers) {
        put_takeovers(r);
        return false;
    }
    while (r->query.is_probe && !r->has_begun) step_main(r);
    if (r->query.is_probe) return false;
    for (uint32_t i = 0; i < PAGE_RECORDS && out->length < PAGE_BYTES && r->phase != READER_ENDED; i++)
        (r->snapshot.length > 0 ? put_next_part : r->phase == READER_READING ? step_main : step_scout)(r);
    return r->phase != READER_ENDED;
}

static void position_free(struct file_position *at)
{
    journal_reader_free(at->journal);
    bytes_buffer_free(&at->block);
}

void history_reader_free(struct history_reader *r)
{
    if (r == NULL) return;
    position_free(&r->main);
    position_free(&r->scout);
    bytes_buffer_free(&r->snapshot);
    free(r->files);
    text_builder_free(&r->directory);
    arena_free(&r->arena);
    free(r);
}

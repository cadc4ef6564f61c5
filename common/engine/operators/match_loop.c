/* Stores and aggregates the events of repeated sequence steps. */
#include "common/engine/operators/match_loop.h"

#include "common/base/mem.h"
#include "common/engine/aggregates/aggregate.h"
#include "common/engine/operators/capture.h"
#include "common/engine/value/value_limits.h"

#define TRIM_ENTRIES_MIN 4u /* The log grows by at least this many entries between two trims. */

enum log_value { /* The values of a log in the head of a cell. */
                 LOG_DATA, /* For each entry, the aggregate arguments and the event in value_write() format, as far as
                              needed. */
                 LOG_ENTRIES, /* An array of struct entry. */
                 LOG_TRIM_COUNT, /* The number of entries at which unused entries are removed. */
                 LOG_VALUES
};
struct entry {
    int64_t time_ms;
    uint64_t offset; /* Byte offset in LOG_DATA. */
};
struct range { /* Consecutive log entries that a run has captured. */
    uint32_t first, count;
};

struct match_loop {
    const struct program_match *program;
    uint32_t step;
    bool can_expire, logs_events, logs_arguments, has_direct_elements;
    uint32_t log; /* Index of the log in the head. */
    /* Indexes in the row. The values of the aggregate record are followed by a string with its raw bytes. */
    uint32_t count, source, ranges, record;
    struct program_window window; /* Lists the arguments, and all aggregates other than collect(). */
    struct program_argument *arguments;
    struct program_aggregate *calls;
    uint32_t *result_of; /* For each capture, its index in `calls`. For collect(), its index in `arguments`. */
    struct aggregates *aggregates; /* NULL if `calls` is empty. */
    struct retained *scratch; /* Holds a run's aggregate record in contiguous form. */
    struct value *prepared, *decoded, *results;
};

/* ---- Creation and destruction ---- */
bool match_loop_computes(const struct program_match *program, const struct program_capture *capture)
{
    return program_loop_repeats(program->steps[capture->step].loop) &&
           (capture->kind == PROGRAM_CAPTURE_EVENT || capture->kind == PROGRAM_CAPTURE_ELEMENT ||
            capture->kind == PROGRAM_CAPTURE_AGGREGATE);
}
/* True for an element that never changes once it exists. The run stores it in the capture itself. */
static bool is_direct_element(const struct match_loop *loop, const struct program_capture *capture)
{
    return capture->kind == PROGRAM_CAPTURE_ELEMENT && capture->index >= 0 && !loop->can_expire;
}
static void plan_capture(struct match_loop *loop, uint32_t index)
{
    const struct program_capture *capture = &loop->program->captures[index];
    if (capture->kind == PROGRAM_CAPTURE_COUNT) loop->count = index;
    if (capture->kind == PROGRAM_CAPTURE_SOURCE) loop->source = index;
    if (!match_loop_computes(loop->program, capture)) return;
    if (capture->kind != PROGRAM_CAPTURE_AGGREGATE) {
        loop->has_direct_elements |= is_direct_element(loop, capture);
        loop->logs_events |= !is_direct_element(loop, capture);
        return;
    }
    uint32_t argument = loop->result_of[index] = loop->window.arguments_count++;
    loop->arguments[argument] = capture->argument;
    loop->logs_arguments |= loop->can_expire || capture->aggregate == AGGREGATE_COLLECT;
    if (capture->aggregate == AGGREGATE_COLLECT) return;
    loop->result_of[index] = loop->window.aggregates_count;
    loop->calls[loop->window.aggregates_count++] =
        (struct program_aggregate){.kind = capture->aggregate,
                                   .id = SCHEMA_ID(capture->aggregate, capture->argument.id),
                                   .argument = argument,
                                   .result_argument = PROGRAM_NONE};
}
static void plan_layout(struct match_loop *loop, struct store_layout *layout)
{
    if (match_loop_has_log(loop)) {
        loop->log = layout->head.values;
        layout->head.values += LOG_VALUES;
        loop->ranges = layout->row.values++;
    }
    if (loop->window.aggregates_count == 0) return;
    loop->aggregates = aggregates_create(&loop->window, false);
    struct store_record record = aggregates_record(loop->aggregates);
    loop->scratch = mem_zalloc(record.values * sizeof *loop->scratch + record.bytes);
    loop->record = layout->row.values;
    layout->row.values += record.values + 1;
}
struct match_loop *match_loop_create(const struct program_match *program, uint32_t step, bool can_expire,
                                     struct store_layout *layout)
{
    uint32_t count = program->captures_count;
    struct match_loop *loop = mem_zalloc(sizeof *loop);
    *loop = (struct match_loop){.program = program, .step = step, .can_expire = can_expire};
    loop->window.arguments = loop->arguments = mem_zalloc_array(count, sizeof *loop->arguments);
    loop->window.aggregates = loop->calls = mem_zalloc_array(count, sizeof *loop->calls);
    loop->result_of = mem_zalloc_array(count, sizeof *loop->result_of);
    loop->prepared = mem_zalloc_array(3 * (size_t)count, sizeof *loop->prepared);
    loop->decoded = loop->prepared + count;
    loop->results = loop->decoded + count;
    for (uint32_t i = 0; i < count; i++)
        if (program->captures[i].step == step) plan_capture(loop, i);
    plan_layout(loop, layout);
    if (match_loop_has_log(loop) || loop->aggregates != NULL || loop->has_direct_elements) return loop;
    match_loop_free(loop);
    return NULL;
}
void match_loop_free(struct match_loop *loop)
{
    if (loop == NULL) return;
    aggregates_free(loop->aggregates);
    free(loop->arguments);
    free(loop->calls);
    free(loop->result_of);
    free(loop->scratch);
    free(loop->prepared);
    free(loop);
}
bool match_loop_has_log(const struct match_loop *loop)
{
    return loop != NULL && (loop->can_expire || loop->logs_events || loop->logs_arguments);
}

/* ---- The log ---- */
static uint32_t entries_count(const struct retained *log)
{
    return log[LOG_ENTRIES].length / (uint32_t)sizeof(struct entry);
}
uint32_t match_loop_entry_bytes(const struct match_loop *loop, const struct cell *cell)
{
    uint32_t count = match_loop_has_log(loop) ? entries_count(&cell->head[loop->log]) : 0;
    return count == 0 ? 0 : cell->head[loop->log + LOG_DATA].length / count;
}
static struct entry *entry_at(const struct retained *log, uint32_t index)
{
    return (struct entry *)retained_buffer(&log[LOG_ENTRIES]) + index;
}
static uint32_t ranges_count(const struct retained *ranges)
{
    return ranges->length / (uint32_t)sizeof(struct range);
}
/* A single range is stored inline, so ranges are copied instead of being accessed through a cast. */
static struct range range_at(const struct retained *ranges, uint32_t index)
{
    struct range range;
    memcpy(&range, (char *)retained_buffer(ranges) + index * sizeof range, sizeof range);
    return range;
}
static void set_range(struct retained *ranges, uint32_t index, uint32_t first, uint32_t count)
{
    struct range range = {first, count};
    memcpy((char *)retained_buffer(ranges) + index * sizeof range, &range, sizeof range);
}
/* Removes the entries before the oldest one that a run uses, and renumbers the others. */
static void trim_log(const struct match_loop *loop, struct store *store, struct cell *cell)
{
    struct retained *log = &cell->head[loop->log];
    uint32_t count = entries_count(log), unused = count;
    for (uint32_t i = 0; i < cell->rows_count; i++) {
        const struct retained *ranges = &cell_row(store, cell, i)[loop->ranges];
        if (ranges->length > 0 && range_at(ranges, 0).first < unused) unused = range_at(ranges, 0).first;
    }
    log[LOG_TRIM_COUNT] =
        (struct retained){.kind = VALUE_INT, .integer = (int64_t)(count - unused) * 3 / 2 + TRIM_ENTRIES_MIN};
    if (unused == 0) return;
    for (uint32_t i = 0; i < cell->rows_count; i++) {
        struct retained *ranges = &cell_row(store, cell, i)[loop->ranges];
        for (uint32_t k = 0; k < ranges_count(ranges); k++)
            set_range(ranges, k, range_at(ranges, k).first - unused, range_at(ranges, k).count);
    }
    uint64_t bytes = unused == count ? log[LOG_DATA].length : entry_at(log, unused)->offset;
    for (uint32_t i = unused; i < count; i++) entry_at(log, i)->offset -= bytes;
    retained_buffer_shift(&store->pool, &log[LOG_DATA], bytes);
    retained_buffer_shift(&store->pool, &log[LOG_ENTRIES], unused * sizeof(struct entry));
}
static void append_entry(const struct match_loop *loop, struct loop_run run, const struct event *event, int64_t now_ms)
{
    struct work *work = &run.p->vm.work;
    struct retained *log = &run.cell->head[loop->log];
    if (entries_count(log) >= log[LOG_TRIM_COUNT].integer) trim_log(loop, run.store, run.cell);
    struct entry entry = {.time_ms = now_ms, .offset = log[LOG_DATA].length};
    struct bytes_buffer *data = &work->encode_buffer;
    data->length = 0;
    for (uint32_t i = 0; loop->logs_arguments && i < loop->window.arguments_count; i++)
        value_write(work, loop->prepared[i], data);
    if (loop->logs_events)
        value_write(work, value_within_depth(work, event_as_part(work, event), VALUE_DEPTH_MAX - 1), data);
    retained_buffer_append(&run.store->pool, &log[LOG_DATA], data->data, data->length);
    retained_buffer_append(&run.store->pool, &log[LOG_ENTRIES], &entry, sizeof entry);
}
/* Returns the position of the event among the values of an entry. */
static uint32_t event_column(const struct match_loop *loop)
{
    return loop->logs_arguments ? loop->window.arguments_count : 0;
}
/* Decodes the values of an entry up to `column` into loop->decoded, and returns the last of them. */
static struct value decode_entry(const struct match_loop *loop, struct loop_run run, uint32_t index, uint32_t column)
{
    const struct retained *log = &run.cell->head[loop->log];
    uint64_t offset = entry_at(log, index)->offset;
    struct bytes in = bytes_of((char *)retained_buffer(&log[LOG_DATA]) + offset, log[LOG_DATA].length - offset);
    bool is_read = true; /* Decoding fails only at the memory limit, which the allocator reports. */
    for (uint32_t i = 0; i <= column; i++) {
        is_read = is_read && value_read(&run.p->vm.work, &in, &loop->decoded[i]);
        if (!is_read) loop->decoded[i] = value_null();
    }
    return loop->decoded[column];
}
/* Returns the log index of the run's event number `index`. */
static uint32_t entry_of(const struct retained *ranges, uint32_t index)
{
    uint32_t at = 0;
    for (; index >= range_at(ranges, at).count; at++) index -= range_at(ranges, at).count;
    return range_at(ranges, at).first + index;
}
static void add_newest_entry(const struct match_loop *loop, struct loop_run run)
{
    struct retained *ranges = &run.row[loop->ranges];
    struct range next = {.first = entries_count(&run.cell->head[loop->log]) - 1, .count = 1};
    struct range last = ranges->length == 0 ? next : range_at(ranges, ranges_count(ranges) - 1);
    if (last.first + last.count == next.first)
        set_range(ranges, ranges_count(ranges) - 1, last.first, last.count + 1);
    else
        retained_buffer_append(&run.store->pool, ranges, &next, sizeof next);
}

/* ---- Aggregates ----
 *
 * A record cannot subtract an event. Dropping an event therefore clears the record, and the next read rebuilds it. */
/* Copies the run's record to loop->scratch without adding references. Returns the number of events in it. */
static uint64_t load_record(const struct match_loop *loop, const struct retained *row)
{
    struct store_record layout = aggregates_record(loop->aggregates);
    const struct retained *raw = &row[loop->record + layout.values];
    memcpy(loop->scratch, &row[loop->record], layout.values * sizeof *row);
    if (raw->length == 0)
        memset(loop->scratch + layout.values, 0, layout.bytes);
    else
        memcpy(loop->scratch + layout.values, retained_buffer(raw), layout.bytes);
    return aggregates_count(loop->aggregates, loop->scratch);
}
static void save_record(const struct match_loop *loop, struct loop_run run)
{
    struct store_record layout = aggregates_record(loop->aggregates);
    struct retained *raw = &run.row[loop->record + layout.values];
    memcpy(&run.row[loop->record], loop->scratch, layout.values * sizeof *raw);
    if (raw->length == 0)
        retained_buffer_append(&run.store->pool, raw, loop->scratch + layout.values, layout.bytes);
    else
        memcpy(retained_buffer(raw), loop->scratch + layout.values, layout.bytes);
}
static void rebuild_record(const struct match_loop *loop, struct loop_run run)
{
    const struct retained *ranges = &run.row[loop->ranges];
    for (uint32_t i = 0; i < ranges_count(ranges); i++) {
        for (struct range left = range_at(ranges, i); left.count > 0; left.count--) {
            (void)decode_entry(loop, run, left.first++, loop->window.arguments_count - 1);
            aggregates_add(loop->aggregates, &run.store->pool, loop->scratch, &run.p->vm.work, loop->decoded);
        }
    }
    save_record(loop, run);
}
static struct value read_aggregate(const struct match_loop *loop, struct loop_run run, uint32_t result)
{
    if (load_record(loop, run.row) == 0 && loop->can_expire && run.row[loop->count].integer > 0)
        rebuild_record(loop, run);
    aggregates_results(loop->aggregates, loop->scratch, &run.p->vm.work, (struct aggregate_rows){0}, loop->results);
    return loop->results[result];
}

/* ---- Adding and dropping events ---- */
static bool is_positive(const struct retained *count)
{
    return count->kind == VALUE_INT && count->integer > 0;
}
void match_loop_prepare(const struct match_loop *loop, struct loop_run run, const struct event *event, int64_t now_ms)
{
    for (uint32_t i = 0; i < loop->window.arguments_count; i++)
        loop->prepared[i] = stage_read(run.p, event, &loop->arguments[i].code, loop->arguments[i].path);
    if (loop->aggregates != NULL) aggregates_check_types(loop->aggregates, &run.p->vm.work, loop->prepared);
    uint64_t steps_left = work_suspend(&run.p->vm.work);
    if (match_loop_has_log(loop)) append_entry(loop, run, event, now_ms);
    work_resume(&run.p->vm.work, steps_left);
}
void match_loop_add(const struct match_loop *loop, struct loop_run run, const struct event *event)
{
    struct work *work = &run.p->vm.work;
    uint64_t steps_left = work_suspend(work);
    int64_t index = run.row[loop->count].integer - 1;
    if (match_loop_has_log(loop)) add_newest_entry(loop, run);
    for (uint32_t i = 0; loop->has_direct_elements && i < loop->program->captures_count; i++) {
        const struct program_capture *capture = &loop->program->captures[i];
        if (capture->step == loop->step && is_direct_element(loop, capture) && capture->index == index)
            retained_set(&run.store->pool, &run.row[i], work, event_as_part(work, event));
    }
    if (loop->aggregates != NULL && load_record(loop, run.row) == (uint64_t)index) {
        aggregates_add(loop->aggregates, &run.store->pool, loop->scratch, work, loop->prepared);
        save_record(loop, run);
    }
    work_resume(work, steps_left);
}
int64_t match_loop_oldest_ms(const struct match_loop *loop, struct loop_run run)
{
    return entry_at(&run.cell->head[loop->log], entry_of(&run.row[loop->ranges], 0))->time_ms;
}
void match_loop_shift(const struct match_loop *loop, struct cell *cell, int64_t by_ms)
{
    const struct retained *log = &cell->head[loop->log];
    for (uint32_t i = 0; i < entries_count(log); i++)
        entry_at(log, i)->time_ms = clock_shifted(entry_at(log, i)->time_ms, by_ms);
}
void match_loop_drop(const struct match_loop *loop, struct loop_run run)
{
    struct retained *ranges = &run.row[loop->ranges];
    struct range oldest = range_at(ranges, 0);
    if (oldest.count == 1)
        retained_buffer_shift(&run.store->pool, ranges, sizeof oldest);
    else
        set_range(ranges, 0, oldest.first + 1, oldest.count - 1);
    for (uint32_t i = 0; i < loop->program->captures_count; i++) {
        const struct program_capture *capture = &loop->program->captures[i];
        bool is_count = capture->kind == PROGRAM_CAPTURE_COUNT ||
                        (capture->kind == PROGRAM_CAPTURE_AGGREGATE && is_positive(&run.row[i]));
        if (capture->step == loop->step && is_count) run.row[i].integer--;
    }
    for (uint32_t i = 0; loop->aggregates != NULL && i <= aggregates_record(loop->aggregates).values; i++)
        retained_clear(&run.store->pool, &run.row[loop->record + i]);
}

/* ---- Reading captures ----
 *
 * An update can add captures to a run that already has events. The log then lacks the oldest events, or has null in
 * their place. The row's value for an aggregate capture counts the events that the aggregate has missed. */
static int64_t unlogged_count(const struct match_loop *loop, const struct retained *row)
{
    int64_t count = row[loop->count].integer;
    for (uint32_t i = 0; i < ranges_count(&row[loop->ranges]); i++) count -= range_at(&row[loop->ranges], i).count;
    return count;
}
/* Returns a run's event that the log lacks. Only the last event is available, and the others are null. */
static struct value unlogged_event(const struct match_loop *loop, struct loop_run run, int64_t at)
{
    struct event event;
    bool is_known = at == run.row[loop->count].integer - 1 &&
                    capture_restore_event(&run.p->vm.work, &run.row[loop->source], &run.row[loop->source + 1], &event);
    return is_known ? event_as_part(&run.p->vm.work, &event) : value_null();
}
/* Pads the logged events, which are the newest ones, to the run's event count. */
static struct value pad_events(const struct match_loop *loop, struct loop_run run, struct value logged)
{
    int64_t count = run.row[loop->count].integer, missing = count - logged.count;
    if (LIKELY(missing == 0) || logged.kind != VALUE_ARRAY) return logged;
    struct value *items = work_alloc_uncharged(&run.p->vm.work, (size_t)count * sizeof *items);
    if (items == NULL) return value_null();
    for (int64_t i = 0; i < count; i++)
        items[i] = i < missing ? unlogged_event(loop, run, i) : logged.items[i - missing];
    return value_array(items, (uint32_t)count);
}
/* Returns an array of the non-null values in one column of the run's entries, or null at the memory limit. */
static struct value read_column(const struct match_loop *loop, struct loop_run run, uint32_t column)
{
    struct work *work = &run.p->vm.work;
    const struct retained *ranges = &run.row[loop->ranges];
    struct value *items = work_alloc_uncharged(work, ((size_t)run.row[loop->count].integer + 1) * sizeof *items);
    uint64_t faults = work->faults;
    uint32_t count = 0;
    for (uint32_t i = 0; items != NULL && i < ranges_count(ranges); i++) {
        for (struct range left = range_at(ranges, i); left.count > 0; left.count--) {
            items[count] = decode_entry(loop, run, left.first++, column);
            if (work->faults != faults) return value_null();
            count += !value_is_null(items[count]);
        }
    }
    work_record(work, count);
    return items == NULL ? value_null() : value_array_of_state(work, items, count);
}
struct value match_loop_read(const struct match_loop *loop, struct loop_run run, uint32_t index)
{
    const struct program_capture *capture = &loop->program->captures[index];
    if (capture->kind == PROGRAM_CAPTURE_EVENT)
        return pad_events(loop, run, read_column(loop, run, event_column(loop)));
    if (is_direct_element(loop, capture)) return retained_get(&run.row[index], &run.p->vm.work);
    if (capture->kind == PROGRAM_CAPTURE_ELEMENT) {
        int64_t count = run.row[loop->count].integer, at = capture->index < 0 ? count + capture->index : capture->index;
        if (at < 0 || at >= count) return value_null();
        int64_t logged_at = at - unlogged_count(loop, run.row);
        struct value event =
            logged_at < 0
                ? value_null()
                : decode_entry(loop, run, entry_of(&run.row[loop->ranges], (uint32_t)logged_at), event_column(loop));
        return value_is_null(event) ? unlogged_event(loop, run, at) : event;
    }
    if (UNLIKELY(is_positive(&run.row[index]))) return value_null();
    if (capture->aggregate != AGGREGATE_COLLECT) return read_aggregate(loop, run, loop->result_of[index]);
    struct value values = read_column(loop, run, loop->result_of[index]);
    return values.count == 0 ? value_null() : values;
}

/* ---- Validating snapshot data ---- */
static bool is_log_valid(const struct match_loop *loop, const struct retained *log)
{
    if (!retained_is_buffer(&log[LOG_DATA], 1) || !retained_is_buffer(&log[LOG_ENTRIES], sizeof(struct entry)) ||
        !retained_is_scalar(log[LOG_TRIM_COUNT].kind))
        return false;
    struct bytes in = bytes_of(retained_buffer(&log[LOG_DATA]), log[LOG_DATA].length);
    for (uint32_t i = 0; i < entries_count(log); i++) {
        const struct entry *entry = entry_at(log, i);
        if (!clock_is_valid(entry->time_ms) || entry->offset != log[LOG_DATA].length - in.length) return false;
        for (uint32_t k = 0; k < event_column(loop) + loop->logs_events; k++)
            if (!value_skip(&in)) return false;
    }
    return in.length == 0;
}
/* The ranges must ascend, lie within the log and contain at most `count` entries in total. */
static bool are_ranges_valid(const struct retained *ranges, const struct retained *log, int64_t count)
{
    uint64_t end = 0;
    if (!retained_is_buffer(ranges, sizeof(struct range))) return false;
    for (uint32_t i = 0; i < ranges_count(ranges); i++) {
        struct range range = range_at(ranges, i);
        if (range.count == 0 || range.first < end) return false;
        end = (uint64_t)range.first + range.count;
        count -= range.count;
    }
    return count >= 0 && end <= entries_count(log);
}
static bool is_record_valid(const struct match_loop *loop, const struct retained *row)
{
    struct store_record layout = aggregates_record(loop->aggregates);
    const struct retained *raw = &row[loop->record + layout.values];
    return retained_is_buffer(raw, layout.bytes) && raw->length <= layout.bytes &&
           load_record(loop, row) <= (uint64_t)row[loop->count].integer &&
           aggregates_are_valid(loop->aggregates, loop->scratch, false);
}
bool match_loop_is_valid(const struct match_loop *loop, const struct store *store, const struct cell *cell)
{
    const struct retained *log = &cell->head[loop->log];
    bool has_log = match_loop_has_log(loop);
    if (has_log && !is_log_valid(loop, log)) return false;
    for (uint32_t i = 0; i < cell->rows_count; i++) {
        const struct retained *row = cell_row(store, cell, i);
        if (has_log && !are_ranges_valid(&row[loop->ranges], log, row[loop->count].integer)) return false;
        if (loop->can_expire && unlogged_count(loop, row) > 0) return false;
        if (loop->aggregates != NULL && !is_record_valid(loop, row)) return false;
    }
    return true;
}

/* ---- Updates ---- */
/* COLUMN_LOG has the number of values per entry. COLUMN_LOGGED has the position of one value in an entry. */
enum { COLUMN_LOG = 0, COLUMN_LOGGED = 1, COLUMN_RANGES = 2, COLUMN_RECORD = 3 };

static uint32_t entry_width(const struct match_loop *loop)
{
    return event_column(loop) + loop->logs_events;
}
static uint64_t logged_id(const struct match_loop *loop, uint32_t column)
{
    return SCHEMA_ID(COLUMN_LOGGED, loop->step, column < event_column(loop),
                     column < event_column(loop) ? loop->arguments[column].id : 0);
}
void match_loop_describe(const struct match_loop *loop, struct schema *schema)
{
    if (match_loop_has_log(loop)) {
        schema_add(schema, (struct column){SCHEMA_ID(COLUMN_LOG, loop->step), AREA_HEAD, entry_width(loop),
                                           .at.values = loop->log, .size.values = LOG_VALUES});
        schema_add(schema, (struct column){SCHEMA_ID(COLUMN_RANGES, loop->step), AREA_ROW, .at.values = loop->ranges,
                                           .size.values = 1});
    }
    for (uint32_t i = 0; i < entry_width(loop); i++)
        schema_add(schema, (struct column){logged_id(loop, i), .number = i});
    if (loop->aggregates == NULL) return;
    schema_add(schema, (struct column){SCHEMA_ID(COLUMN_RECORD, loop->step), AREA_ROW, .at.values = loop->record,
                                       .size.values = aggregates_record(loop->aggregates).values + 1});
    aggregates_describe(loop->aggregates, AREA_NESTED + loop->step, 0, schema);
}
/* Appends the encoded value that `column` locates in an old entry, or null. */
static void append_old_value(struct pool *pool, struct retained *data, struct bytes entry, const struct column *column)
{
    bool is_found = column != NULL;
    for (uint32_t i = 0; is_found && i < column->number; i++) is_found = value_skip(&entry);
    struct bytes rest = entry;
    if (is_found && value_skip(&rest))
        retained_buffer_append(pool, data, entry.data, entry.length - rest.length);
    else
        retained_buffer_append(pool, data, &(uint8_t){VALUE_NULL}, 1);
}
static void convert_log(const struct match_loop *loop, const struct conversion *c, struct record_view old,
                        struct retained *log)
{
    struct pool *pool = &c->stage->store.pool;
    struct record_view from = conversion_get(c, AREA_HEAD, SCHEMA_ID(COLUMN_LOG, loop->step), old);
    if (from.size.values != LOG_VALUES || !retained_is_buffer(&from.values[LOG_DATA], 1) ||
        !retained_is_buffer(&from.values[LOG_ENTRIES], sizeof(struct entry)))
        return;
    const struct retained *data = &from.values[LOG_DATA];
    retained_clear(pool, &log[LOG_DATA]);
    retained_clear(pool, &log[LOG_ENTRIES]);
    for (uint32_t i = 0; i < entries_count(from.values) && entry_at(from.values, i)->offset <= data->length; i++) {
        struct entry entry = *entry_at(from.values, i);
        struct bytes values = bytes_of((char *)retained_buffer(data) + entry.offset, data->length - entry.offset);
        entry.offset = log[LOG_DATA].length;
        retained_buffer_append(pool, &log[LOG_ENTRIES], &entry, sizeof entry);
        for (uint32_t k = 0; k < entry_width(loop); k++)
            append_old_value(pool, &log[LOG_DATA], values, conversion_find(c, AREA_HEAD, logged_id(loop, k)));
    }
}
static void convert_aggregates(const struct match_loop *loop, const struct conversion *c, struct record_view old,
                               struct loop_run run)
{
    struct store_record size = aggregates_record(loop->aggregates);
    struct record_view from = conversion_get(c, AREA_ROW, SCHEMA_ID(COLUMN_RECORD, loop->step), old);
    if (from.size.values == 0) return;
    const struct retained *raw = &from.values[from.size.values - 1];
    if (!retained_is_buffer(raw, 1) || raw->length == 0) return;
    for (uint32_t i = 0; i <= size.values; i++) retained_clear(&run.store->pool, &run.row[loop->record + i]);
    (void)load_record(loop, run.row);
    conversion_copy(c, AREA_NESTED + loop->step,
                    (struct record_view){from.values, retained_buffer(raw), {from.size.values - 1, raw->length}},
                    (struct record_view){loop->scratch, loop->scratch + size.values, size});
    save_record(loop, run);
}
void match_loop_convert(const struct match_loop *loop, const struct conversion *c, uint32_t area,
                        struct record_view old, struct record_view new)
{
    struct loop_run run = {.p = c->p, .store = &c->stage->store, .row = new.values};
    if (area == AREA_HEAD && match_loop_has_log(loop)) convert_log(loop, c, old, &new.values[loop->log]);
    if (area == AREA_HEAD || !is_positive(&run.row[loop->count])) return;
    if (loop->aggregates != NULL) convert_aggregates(loop, c, old, run);
    for (uint32_t i = 0; i < loop->program->captures_count; i++) {
        const struct program_capture *capture = &loop->program->captures[i];
        if (capture->step != loop->step || conversion_find(c, area, capture_id(c->p->program, capture)) != NULL)
            continue;
        if (capture->kind == PROGRAM_CAPTURE_AGGREGATE) run.row[i] = run.row[loop->count];
        if (is_direct_element(loop, capture))
            retained_set(&run.store->pool, &run.row[i], &c->p->vm.work, unlogged_event(loop, run, capture->index));
    }
}

/* Writes operator state to snapshots, and validates and restores them. */

#include "common/base/mem.h"
#include "worker/engine/ordering.h"
#include "worker/engine/wall_clock.h"

#define STATE_MAGIC UINT64_C(0x3353445552455001) /* Identifies the snapshot format ("\1PERUDS3"). */

/* ---- State ids ---- */
/* Adds the list of captures, in order, to the hash `id`. */
static uint64_t hash_captures(uint64_t id, const struct program *program, const struct program_capture *captures,
                              uint32_t count)
{
    for (uint32_t i = 0; i < count; i++) {
        const struct program_path *path = captures[i].path == PROGRAM_NONE ? NULL : &program->paths[captures[i].path];
        id = bytes_hash(id, &(uint32_t[2]){captures[i].kind, captures[i].step}, 2 * sizeof(uint32_t));
        for (uint32_t k = 0; path != NULL && k < path->segments_count; k++) id = text_hash(id, path->segments[k]);
    }
    return id;
}

/* Returns true if the operator stores events. Join, match and lookup results contain only the fields that some stream
 * reads. The state id of an operator that stores such results therefore depends on that set of fields. */
static bool stores_events(const struct program_operator *op)
{
    switch (op->kind) {
    case OPERATOR_DEBOUNCE:
    case OPERATOR_THROTTLE:
    case OPERATOR_JOIN:
    case OPERATOR_MATCH: return true;
    case OPERATOR_WINDOW: return !op->window->has_aggregate;
    case OPERATOR_CHANGED: return op->changed->values_count == 0;
    case OPERATOR_DISTINCT: return op->is_all;
    default: return false;
    }
}
static bool builds_new_event(const struct program_operator *op)
{
    bool is_built = op->kind == OPERATOR_SELECT || op->kind == OPERATOR_EMIT || op->kind == OPERATOR_PROCESS;
    return (is_built && !op->is_all) || (op->kind == OPERATOR_WINDOW && op->window->has_aggregate);
}
/* Adds `id` to the captures_id of every downstream operator that can store the events unchanged. `entered` holds, per
 * stream, the lowest operator index visited plus 1. */
static void add_captures(const struct pipeline *p, uint32_t stream, uint32_t from, uint64_t id, uint32_t *entered)
{
    const struct program_stream *s = &p->program->streams[stream];
    for (uint32_t i = from; i < s->operators_count; i++) {
        if (stores_events(&s->operators[i])) p->stages[stream][i].captures_id += id;
        if (p->stages[stream][i].ordering != NULL) p->stages[stream][i].ordering->buffer.captures_id += id;
        if (builds_new_event(&s->operators[i])) return;
    }
    for (uint32_t i = 0; i < s->consumers_count; i++) {
        uint32_t next = s->consumers[i].stream,
                 enters = p->program->streams[next].inputs[s->consumers[i].input].entry_operator;
        if (entered[next] > 0 && entered[next] <= enters + 1) continue;
        entered[next] = enters + 1;
        add_captures(p, next, enters, id, entered);
    }
}
/* Returns a hash of the fields that a join, match or lookup captures. Returns 0 for other operators. */
static uint64_t captures_id(const struct program *program, const struct program_operator *op)
{
    if (op->join != NULL) return hash_captures(BYTES_HASH_SEED, program, op->join->captures, op->join->captures_count);
    if (op->match != NULL)
        return hash_captures(BYTES_HASH_SEED, program, op->match->captures, op->match->captures_count);
    return 0;
}
static void add_operator(struct pipeline *p, uint32_t stream, uint32_t at)
{
    const struct program_operator *op = &p->program->streams[stream].operators[at];
    uint64_t id = captures_id(p->program, op);
    if (id == 0) return;
    uint32_t *entered = mem_zalloc_array(p->program->streams_count, sizeof *entered);
    add_captures(p, stream, at, id, entered);
    free(entered);
}

static uint64_t partitioning_id_of(const struct pipeline *p, uint32_t replicas)
{
    /* The events are not partitioned. */
    if (p->options.partition_key == NULL || replicas <= 1) return BYTES_HASH_SEED;
    return bytes_hash(bytes_hash(BYTES_HASH_SEED, &replicas, sizeof replicas), p->options.partition_key,
                      strlen(p->options.partition_key));
}

static uint64_t state_id_of(const struct pipeline *p, const struct stage *stage, uint64_t partitioning_id)
{
    const struct store_layout *layout = &stage->store.layout;
    if (stage->class == &lookup_class)
        return stage->op->lookup->id + (stage_is_replicated(stage) ? 0 : partitioning_id);
    uint64_t role = stage->owner == NULL ? 0 : 1u + ordering_is_buffer(stage);
    uint64_t hashed[] = {p->program->streams[stage->stream].fingerprint, stage->captures_id, role};
    uint64_t id = bytes_hash(partitioning_id, hashed, sizeof hashed);
    id = bytes_hash(bytes_hash(id, &stage->index, sizeof stage->index), &layout->head, sizeof layout->head);
    return bytes_hash(id, &layout->row, sizeof layout->row);
}

void state_open(struct pipeline *p)
{
    const struct program *program = p->program;
    p->partitioning_id = partitioning_id_of(p, p->options.replicas);
    for (uint32_t s = 0; s < program->streams_count; s++)
        for (uint32_t i = 0; i < program->streams[s].operators_count; i++) add_operator(p, s, i);
    for (uint32_t i = 0; i < p->stateful_count; i++)
        p->stateful_stages[i]->state_id = state_id_of(p, p->stateful_stages[i], p->partitioning_id);
}

/* ---- Writing snapshots ---- */
bool pipeline_is_stateful(const struct pipeline *p)
{
    return p->stateful_count > 0;
}

bool pipeline_has_state(const struct pipeline *p)
{
    for (uint32_t i = 0; i < p->stateful_count; i++)
        if (!store_is_empty(&p->stateful_stages[i]->store)) return true;
    return false;
}

/* Header of one stage's state in a snapshot. The stream name and the store contents follow it. The first section may
 * instead be empty and carry the partitioning id. */
struct section {
    uint64_t id, bytes;
    int64_t paused_ms; /* See stage.paused_ms. */
    uint32_t stream, name_bytes;
};

/* The section name is part of the snapshot, so changing its text changes the snapshot bytes. */
static void write_section(const struct pipeline *p, const struct stage *stage, struct bytes_buffer *out)
{
    struct text name = p->program->streams[stage->stream].name;
    /* Omit the name for timer(), which restarts by itself and is never reported as reset. */
    if (stage->class->start != NULL || stage_is_replicated(stage)) name = TEXT("");
    struct section section = {.id = stage->state_id,
                              .paused_ms = stage->paused_ms,
                              .stream = stage->stream,
                              .name_bytes = (uint32_t)name.length};
    size_t at = out->length;
    bytes_buffer_append(out, &section, sizeof section);
    bytes_buffer_append(out, name.data, name.length);
    size_t begin = out->length;
    store_write(&stage->store, out);
    section.bytes = out->length - begin;
    memcpy(out->data + at, &section, sizeof section);
}

void pipeline_write_state(const struct pipeline *p, struct bytes_buffer *out)
{
    size_t begin = out->length;
    bytes_buffer_append(out, &(uint64_t){STATE_MAGIC}, sizeof(uint64_t));
    wall_clock_write(p, out);
    if (p->options.partition_key != NULL)
        bytes_buffer_append(out, &(struct section){.id = p->partitioning_id}, sizeof(struct section));
    for (uint32_t i = 0; i < p->stateful_count; i++)
        if (!store_is_empty(&p->stateful_stages[i]->store)) write_section(p, p->stateful_stages[i], out);
    bytes_buffer_append_crc(out, begin);
}

/* ---- Validating and restoring snapshots ---- */
#define DUE_MS_MAX (CLOCK_MS_MAX + 2 * LIMIT_VPL_DURATION_MS_MAX)

bool state_has_values(const struct stage *stage, const struct cell *cell)
{
    const struct store *store = &stage->store;
    bool are_values = retained_are_values(cell->head, store->layout.head.values);
    for (uint32_t i = 0; are_values && i < cell->rows_count; i++)
        are_values = retained_are_values(cell_row(store, cell, i), store->layout.row.values);
    return are_values;
}
/* Validates a cell's due time. A time before the snapshot's clock is invalid because the timer would fire repeatedly
 * until it caught up. timer() is exempt because it starts from the wall clock, which may have been set back. */
static bool is_due_time_valid(const struct pipeline *p, const struct stage *stage, int64_t due_ms)
{
    if (due_ms == STORE_NEVER) return true;
    return stage->class->on_timer != NULL &&
           due_ms >= (stage->class->start != NULL ? CLOCK_MS_MIN : clock_earlier(p->clock_ms, stage->paused_ms)) &&
           due_ms <= DUE_MS_MAX;
}
static bool is_stage_valid(struct pipeline *p, const struct stage *stage)
{
    bool is_valid = true;
    for (uint32_t i = 0; is_valid && i < stage->store.cells_used; i++) {
        struct cell *cell = stage->store.cells[i];
        is_valid =
            is_due_time_valid(p, stage, cell->due_ms) &&
            (stage->class->validate == NULL ? state_has_values(stage, cell) : stage->class->validate(p, stage, cell));
        if (p->vm.work.bytes_used > WORK_RECLAIM_BYTES) work_batch_end(&p->vm.work);
    }
    return is_valid;
}

static int read_store(struct pipeline *p, struct stage *stage, int64_t paused_ms, struct bytes content)
{
    if (!wall_clock_restore_pause(p, stage, paused_ms)) return ERR_CORRUPT;
    int rc = stage->store.count > 0 ? ERR_CORRUPT : store_read(&stage->store, &content);
    return rc == 0 && (content.length > 0 || !is_stage_valid(p, stage)) ? ERR_CORRUPT : rc;
}

static int read_stage(struct pipeline *p, const struct section *section, struct bytes content, bool *is_known)
{
    for (uint32_t i = 0; i < p->stateful_count; i++) {
        if (p->stateful_stages[i]->state_id != section->id) continue;
        *is_known = true;
        return read_store(p, p->stateful_stages[i], section->paused_ms, content);
    }
    return 0;
}

static bool should_report_reset(const struct pipeline *p, struct text name)
{
    for (uint32_t i = 0; i < p->program->streams_count; i++)
        if (text_equal(p->program->streams[i].name, name)) return true;
    return false;
}

static bool read_header(struct bytes *in, struct saved_clocks *clocks)
{
    uint64_t magic;
    return bytes_strip_crc(in) && bytes_take(in, &magic, sizeof magic) && magic == STATE_MAGIC &&
           wall_clock_read(in, clocks);
}

static bool read_section(struct bytes *in, struct section *section, struct text *name, struct bytes *content)
{
    struct bytes name_bytes;
    if (!bytes_take(in, section, sizeof *section) || !bytes_cut(in, section->name_bytes, &name_bytes)) return false;
    *name = text_slice((const char *)name_bytes.data, name_bytes.length);
    return bytes_cut(in, section->bytes, content);
}

static uint32_t count_stateful_stages(const struct pipeline *p, struct text stream)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < p->stateful_count; i++)
        count += text_equal(p->program->streams[p->stateful_stages[i]->stream].name, stream);
    return count;
}

/* Restores all sections. Sets *is_fully_reset if no remaining operator depends on the snapshot's clock. */
static int read_sections(struct pipeline *p, struct bytes in, struct text_builder *reset_reason, bool *is_fully_reset)
{
    /* Stages count as unchanged until a section shows otherwise. */
    uint32_t unchanged = p->stateful_count;
    bool has_unknown_section = false;
    uint32_t last = PROGRAM_NONE - 1; /* The last stream reported, so that each stream is listed only once. */
    uint64_t partitioning_id = BYTES_HASH_SEED; /* The default applies to a pipeline without a partition key. */
    while (in.length > 0) {
        struct section section;
        bool is_known = false;
        struct text name;
        struct bytes content;
        if (!read_section(&in, &section, &name, &content)) return ERR_CORRUPT;
        if (section.bytes == 0) {
            partitioning_id = section.id;
            continue;
        }
        int rc = read_stage(p, &section, content, &is_known);
        if (rc != 0) return rc;
        has_unknown_section |= !is_known;
        if (!is_known && section.stream != last && should_report_reset(p, name)) {
            const char *why = partitioning_id == p->partitioning_id ? "the update changed "
                                                                    : "the update changed the partitioning of ";
            text_append_format(reset_reason, "%s%.*s", reset_reason->length == 0 ? why : ", ", TEXT_ARGS(name));
            last = section.stream;
            unchanged -= count_stateful_stages(p, name);
        }
    }
    *is_fully_reset = has_unknown_section && unchanged == 0 && !pipeline_has_state(p);
    return 0;
}

void pipeline_clear_state(struct pipeline *p)
{
    for (uint32_t i = 0; i < p->stateful_count; i++) {
        struct store *store = &p->stateful_stages[i]->store;
        struct store_layout layout = store->layout;
        uint64_t seed = store->seed;
        store_free(store);
        store_init(store, &layout, seed);
    }
}

int pipeline_read_state(struct pipeline *p, struct bytes state, struct text_builder *reset_reason)
{
    struct saved_clocks clocks;
    if (!read_header(&state, &clocks)) return ERR_CORRUPT;
    int64_t clock_ms = p->clock_ms;
    p->vm.now_ms = p->clock_ms = clocks.header.clock_ms;
    bool is_fully_reset = false;
    int rc = read_sections(p, state, reset_reason, &is_fully_reset);
    /* Discard the snapshot's clock too. It may be far ahead or use another time base (event or arrival time). */
    if (rc != 0 || is_fully_reset) {
        pipeline_clear_state(p);
        p->clock_ms = clock_ms;
    } else {
        wall_clock_restore(p, &clocks);
    }
    wall_clock_update_pauses(p);
    return rc;
}

/* To verify that the whole snapshot was restored, this function serializes the state again and compares the bytes. */
static int read_whole_state(struct pipeline *p, struct bytes state)
{
    OWNED(bytes_buffer) after = {0};
    OWNED(text_builder) reset_reason = {0};
    int rc = pipeline_read_state(p, state, &reset_reason);
    if (rc != 0) return rc;
    pipeline_write_state(p, &after);
    return after.length == state.length && memcmp(after.data, state.data, state.length) == 0 ? 0 : ERR_INVALID;
}

/* The current stores are set aside unchanged, so that going back to them cannot fail. */
int pipeline_replace_state(struct pipeline *p, struct bytes state)
{
    struct {
        struct store store;
        int64_t paused_ms;
    } *before = mem_zalloc_array(p->stateful_count + 1, sizeof *before);
    OWNED(bytes_buffer) written_clocks = {0};
    wall_clock_write(p, &written_clocks);
    for (uint32_t i = 0; i < p->stateful_count; i++) {
        before[i].store = p->stateful_stages[i]->store;
        before[i].paused_ms = p->stateful_stages[i]->paused_ms;
        store_init(&p->stateful_stages[i]->store, &before[i].store.layout, before[i].store.seed);
    }
    int rc = read_whole_state(p, state);
    for (uint32_t i = 0; i < p->stateful_count; i++) {
        store_free(rc == 0 ? &before[i].store : &p->stateful_stages[i]->store);
        if (rc == 0) continue;
        p->stateful_stages[i]->store = before[i].store;
        p->stateful_stages[i]->paused_ms = before[i].paused_ms;
    }
    free(before);
    struct bytes in = bytes_buffer_view(&written_clocks);
    struct saved_clocks clocks;
    if (rc != 0 && wall_clock_read(&in, &clocks)) wall_clock_restore(p, &clocks);
    return rc;
}

/* ---- Rescaling ---- */
/* Imports this replica's share of one section. The whole section is first loaded into a temporary store so that it gets
 * the usual validation. */
static int import_stage_share(struct pipeline *p, struct stage *stage, int64_t paused_ms, struct bytes content,
                              struct pipeline_share from)
{
    OWNED(bytes_buffer) owned = {0};
    struct store imported = stage->store;
    store_init(&stage->store, &imported.layout, imported.seed);
    int rc = read_store(p, stage, paused_ms, content);
    /* The replicas may have paused at different times, so each share's pause ends at the clock of its snapshot. */
    if (rc == 0 && stage_is_paused(stage)) wall_clock_shift_stage(p, stage, p->clock_ms - paused_ms);
    stage->paused_ms = STORE_NEVER;
    if (rc == 0) rc = repartition_write(p, stage, &imported, from, &owned);
    store_free(&stage->store);
    stage->store = imported;
    content = bytes_buffer_view(&owned);
    return rc != 0 || owned.length == 0 ? rc : store_read(&stage->store, &content);
}

static void append_reset_stream(struct text_builder *reset_reason, struct text name)
{
    static const char why[] = "the update changed the partitioning of";
    struct text named, left = text_builder_view(reset_reason);
    for (bool has_more = left.length > 0; has_more;) {
        has_more = text_cut(left, ' ', &named, &left);
        /* Compare without the trailing comma. */
        if (text_equal(text_slice(named.data, named.length - has_more), name)) return;
    }
    text_append_format(reset_reason, "%s %.*s", reset_reason->length == 0 ? why : ",", TEXT_ARGS(name));
}

static int import_sections(struct pipeline *p, struct bytes in, struct pipeline_share from,
                           struct text_builder *reset_reason)
{
    uint64_t partitioning_id = partitioning_id_of(p, from.replicas);
    struct section section;
    struct text name;
    struct bytes content;
    if (!read_section(&in, &section, &name, &content)) return ERR_CORRUPT;
    int rc = section.id == partitioning_id ? 0 : ERR_CONFLICT;
    while (rc == 0 && in.length > 0) {
        uint32_t i = 0;
        if (!read_section(&in, &section, &name, &content)) return ERR_CORRUPT;
        while (i < p->stateful_count && state_id_of(p, p->stateful_stages[i], partitioning_id) != section.id) i++;
        if (i < p->stateful_count && repartition_is_supported(p, p->stateful_stages[i]))
            rc = import_stage_share(p, p->stateful_stages[i], section.paused_ms, content, from);
        else if (should_report_reset(p, name))
            append_reset_stream(reset_reason, name);
    }
    return rc;
}

/* During the import, the clock stays at the earliest time of the snapshots that contributed state, so no timer is in
 * the past. */
int pipeline_import_share(struct pipeline *p, struct bytes state, struct pipeline_share from,
                          struct text_builder *reset_reason)
{
    struct saved_clocks clocks = {0};
    int64_t earliest_ms = pipeline_has_state(p) ? p->clock_ms : INT64_MAX, clock_ms = p->clock_ms;
    int rc = read_header(&state, &clocks) ? 0 : ERR_CORRUPT;
    p->vm.now_ms = p->clock_ms = clocks.header.clock_ms;
    if (rc == 0) rc = import_sections(p, state, from, reset_reason);
    if (rc != 0) {
        pipeline_clear_state(p);
        p->clock_ms = clock_ms;
        return rc;
    }
    wall_clock_merge(p, &clocks);
    p->clock_ms = clock_earlier(p->clock_ms, earliest_ms);
    return 0;
}

/* The limits are lifted here because the state is not a valid snapshot until the clock has fully advanced. */
void pipeline_finish_import(struct pipeline *p)
{
    struct pipeline_options options = p->options;
    p->options.outputs_per_advance = p->options.steps_per_advance = 0;
    wall_clock_update_pauses(p);
    if (p->imported_clock_ms > 0) (void)clock_advance(p, p->imported_clock_ms);
    p->options = options;
    p->imported_clock_ms = 0;
}

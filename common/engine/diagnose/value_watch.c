/* Checks that events have the fields that the rules use as keys. */
#include "common/engine/diagnose/value_watch.h"

#include "common/base/mem.h"
#include "common/engine/streams.h"

#define SAMPLES_PER_PERIOD 64u
#define MISSING_VALUES_MIN 10u /* Before a problem is reported. */
#define CHECKS_MAX 64u /* Per watch. */

struct site { /* An expression's place in the program. */
    struct value_watch *watch;
    const struct program_stream *stream;
    uint32_t line;
    uint32_t input; /* PROGRAM_NONE if the expression applies to all inputs. */
};

struct value_check {
    struct value_check *next; /* In the watch, while the check is open. */
    struct value_check *next_of_pipeline; /* This list owns the checks. */
    struct site site;
    const struct program_path *path;
    bool accepts_null; /* An explicit null ends the check, as any other value does. */
    uint64_t missing_count;
};

/* ---- Creating checks ---- */

/* Does nothing if the watch is full or already has the check. */
static void add_check(struct pipeline *p, struct site site, const struct program_path *path, bool accepts_null)
{
    struct value_check *check = site.watch->checks;
    for (uint32_t count = 1; check != NULL; check = check->next, count++)
        if (count == CHECKS_MAX || (check->path == path && check->site.input == site.input)) return;
    check = mem_alloc(sizeof *check);
    *check = (struct value_check){.next = site.watch->checks,
                                  .next_of_pipeline = p->value_watches.checks,
                                  .site = site,
                                  .path = path,
                                  .accepts_null = accepts_null};
    site.watch->checks = p->value_watches.checks = check;
}

/* True if the instruction can supply a default for a missing field. */
static bool handles_null(const struct instruction *at)
{
    return at->opcode == OP_COALESCE || at->opcode == OP_JUMP_UNLESS_TRUE || at->opcode == OP_CALL ||
           (at->opcode >= OP_EQUAL && at->opcode <= OP_TRUTH) ||
           (at->opcode == OP_BUILTIN && at->a == BUILTIN_COALESCE);
}

/* A component of a computed key may be an explicit null, such as the device of a Sparkplug node's own metrics. */
static void watch_key(struct pipeline *p, struct site site, struct program_code code)
{
    const struct instruction *all = p->program->instructions;
    for (uint32_t i = code.start; i < code.start + code.count; i++)
        if (handles_null(&all[i])) return;
    for (uint32_t i = code.start; i < code.start + code.count; i++)
        if (all[i].opcode == OP_FIELD) add_check(p, site, &p->program->paths[all[i].a], code.count > 2);
}

static void watch_join(struct pipeline *p, struct site site, const struct program_join *join)
{
    for (site.input = 0; site.input < join->sides_count; site.input++)
        for (uint32_t i = 0; i < join->keys_count; i++)
            watch_key(p, site, join->sides[site.input].keys[i].fields[0].code);
}

static void watch_sequence(struct pipeline *p, struct site site, const struct program_operator *op)
{
    const struct program_match *match = op->match;
    for (const struct program_step *step = match->steps; step < match->steps + match->steps_count; step++) {
        site.input = step->input;
        watch_key(p, site, op->code);
        /* A step with a condition needs the inferred key only in the events that it selects. */
        if (match->key_count == 0 || step->condition.code.count > 0) continue;
        const struct program_argument *key = step == match->steps ? match->key : match->input_keys[step->input];
        for (uint32_t i = 0; key != NULL && i < match->key_count; i++) watch_key(p, site, key[i].code);
    }
}

static void watch_operator(struct pipeline *p, struct site site, const struct program_operator *op)
{
    if (op->kind == OPERATOR_PARTITION_BY || op->kind == OPERATOR_DISTINCT) watch_key(p, site, op->code);
    if (op->kind == OPERATOR_JOIN) watch_join(p, site, op->join);
    if (op->kind == OPERATOR_MATCH) watch_sequence(p, site, op);
}

static void watch_program(struct pipeline *p)
{
    for (uint32_t s = 0; s < p->program->streams_count; s++) {
        const struct program_stream *stream = &p->program->streams[s];
        for (uint32_t i = 0; i < stream->operators_count; i++) {
            const struct program_operator *op = &stream->operators[i];
            /* Only the first alternative of a sequence sees nothing but inputs. */
            struct stage *stage = &p->stages.by_stream[s][op->kind == OPERATOR_MATCH ? 0 : i];
            watch_operator(p, (struct site){&stage->value_watch, stream, op->line, PROGRAM_NONE}, op);
        }
    }
}

/* ---- Running checks ---- */

void value_watch_sample(struct pipeline *p)
{
    if (!p->value_watches.is_active) watch_program(p);
    p->value_watches.is_active = true;
    for (struct value_check *check = p->value_watches.checks; check != NULL; check = check->next_of_pipeline)
        if (check->site.watch->checks != NULL) check->site.watch->samples_left = SAMPLES_PER_PERIOD;
}

/* Also returns true for a field of a built event that would need decoding. */
static bool has_field(const struct program *program, const struct value_check *check, const struct event *event)
{
    const struct program_path *path = check->path;
    if (event->kind != EVENT_BUILT) {
        enum scan_kind kind = event_scanned(event, (uint32_t)(path - program->paths))->kind;
        return kind != SCAN_MISSING && (kind != SCAN_NULL || check->accepts_null);
    }
    for (uint32_t i = 0; !event->has_parts && i < event->fields_count; i++)
        if (text_equal(event->fields[i].key, path->segments[0]))
            return !value_is_null(event->fields[i].value) || path->segments_count > 1 || check->accepts_null;
    return event->has_parts;
}

/* Sampling does not stop while a key is missing, so that it cannot overlook the few events that have the key. */
void value_watch_examine(const struct pipeline *p, struct value_watch *watch, const struct event *event)
{
    bool lacks_key = false;
    for (struct value_check **link = &watch->checks, *check; (check = *link) != NULL;) {
        bool applies = check->site.input == PROGRAM_NONE || check->site.input == p->current.input;
        if (applies && has_field(p->program, check, event)) {
            check->missing_count = 0;
            *link = check->next;
            continue;
        }
        check->missing_count += applies;
        lacks_key |= check->missing_count > 0;
        link = &check->next;
    }
    watch->samples_left = watch->checks == NULL ? 0 : watch->samples_left - !lacks_key;
}

bool value_watch_describe(const struct pipeline *p, struct text_builder *out)
{
    const struct value_check *first = NULL;
    for (const struct value_check *check = p->value_watches.checks; check != NULL; check = check->next_of_pipeline)
        if (check->missing_count >= MISSING_VALUES_MIN) first = check;
    if (first == NULL) return false;
    const struct site *site = &first->site;
    text_append_format(out, "stream %.*s, line %u: ", TEXT_ARGS(site->stream->name),
                       site->line != 0 ? site->line : site->stream->line);
    text_append_char(out, '`');
    field_watch_append_path(out, first->path);
    text_append_cstr(out, "` is missing or null");
    if (site->input == PROGRAM_NONE) return true;
    const struct program_input *in = &site->stream->inputs[site->input];
    struct text name =
        in->kind == PROGRAM_INPUT_STREAM ? p->program->streams[in->stream].name : p->program->types[in->type].name;
    text_append_format(out, " (events of %.*s)", TEXT_ARGS(name));
    return true;
}

void value_watch_close(struct pipeline *p)
{
    for (struct value_check *check = p->value_watches.checks, *next; check != NULL; check = next) {
        next = check->next_of_pipeline;
        free(check);
    }
}

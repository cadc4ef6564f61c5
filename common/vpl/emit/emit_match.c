/* Emits joins, lookups and sequences.
 *
 * A step condition is split into its conjuncts. Those that depend only on the incoming event are evaluated once for all
 * runs (partial matches). Comparisons of a field with a captured value bypass the VM. A run captures only the values
 * that later conditions and downstream operators read. */
#include <stdlib.h>

#include "common/vpl/emit/emit.h"
#include "common/vpl/syntax/step_expr.h"

/* ==== joins and lookups =============================================================================================
 */

/* ---- Keys ---- */

/* Compiles the join key `A.k` as the field `k`, for evaluation on an event of side A. */
static struct program_argument own_field(struct emitter *e, const struct expr *field)
{
    if (field->kind == EXPR_CALL) return emit_argument(e, field);
    struct expr name = *field->operands.items[0], own = *field, *names[] = {&name};
    name.resolved = RESOLVED_QUALIFIER;
    own.operands.items = names;
    return emit_argument(e, &own);
}

static struct program_key key_of(struct emitter *e, const struct stream_decl *stream, uint32_t side, uint32_t number)
{
    struct program_argument fields[LIMIT_VPL_ITEMS_MAX];
    uint32_t count = 0;
    for (uint32_t i = 0; i < stream->join.keys.count; i++) {
        const struct join_key *key = &stream->join.keys.items[i];
        if (key->number == number && key->side == side) fields[count++] = own_field(e, key->field);
    }
    return (struct program_key){.fields = emit_copy(e, fields, count, sizeof fields[0]), .fields_count = count};
}

/* A component has a name only if it is the same field or topic level on all sides. */
static struct program_key_names name_join_keys(struct emitter *e, const struct stream_decl *stream)
{
    struct text *names = arena_zalloc(&e->program->arena, (stream->join.keys_count + 1) * sizeof *names);
    for (uint32_t i = 0; i < stream->join.keys.count; i++) {
        const struct join_key *key = &stream->join.keys.items[i];
        struct text name = expr_key_name(e->front, key->field), side;
        if (key->field->kind != EXPR_CALL) (void)text_cut(name, '.', &side, &name);
        if (i == 0 || key[-1].number != key->number)
            names[key->number] = emit_text(e, name);
        else if (key[-1].side != key->side && !text_equal(names[key->number], name))
            names[key->number] = TEXT("");
    }
    return (struct program_key_names){.items = names,
                                      .count = stream->join.keys_count,
                                      .partition_index = stream->key.index,
                                      .topic_parts = emit_topic_parts(e, &stream->key)};
}

static const struct program_side *emit_sides(struct emitter *e, const struct stream_decl *stream)
{
    struct program_side *sides = arena_zalloc(&e->program->arena, stream->branches.count * sizeof *sides);
    for (uint32_t i = 0; i < stream->branches.count; i++) {
        const struct step *step = &stream->branches.items[i];
        struct program_key *keys = arena_zalloc(&e->program->arena, (stream->join.keys_count + 1) * sizeof *keys);
        for (uint32_t k = 0; k < stream->join.keys_count; k++) keys[k] = key_of(e, stream, i, k);
        sides[i] = (struct program_side){
            .name = emit_text(e, step->alias.text.length > 0 ? step->alias.text : step->source.text),
            .keys = keys,
            .keeps_all = program_loop_repeats(step->loop)};
    }
    return sides;
}

/* ---- Captured values ---- */

static void capture_field(struct emitter *e, struct capture_set *captured, uint32_t part, const struct text *segments,
                          uint32_t count, bool is_of_part)
{
    struct program_capture capture = {
        .kind = PROGRAM_CAPTURE_ITEM, .step = part, .path = emit_path(e, segments, count)};
    if (is_of_part && count == 1 && text_is(segments[0], "timestamp")) capture.kind = PROGRAM_CAPTURE_TIME;
    if (is_of_part && count == 1 && text_is(segments[0], PROGRAM_LENGTH_MEMBER)) capture.kind = PROGRAM_CAPTURE_COUNT;
    PUSH(e->front, &captured->captures, capture);
}

/* Adds the captures needed to read the path `A.x`, `A` or `x`. An unqualified `x` refers to the first part that has
 * that field. */
static void capture_path(struct emitter *e, struct capture_set *captured, const struct text *names, uint32_t count,
                         uint32_t index)
{
    struct program_path path = e->paths.items[index]; /* Copy the path, because the list may be reallocated. */
    struct program_part_read read = {.path = index, .capture = captured->captures.count, .captures_count = 1};
    uint32_t part = 0;
    while (part < count && !text_equal(names[part], path.segments[0])) part++;
    if (part == count) {
        for (uint32_t i = 0; i < count; i++) capture_field(e, captured, i, path.segments, path.segments_count, false);
        read.captures_count = count;
    } else if (path.segments_count > 1) {
        capture_field(e, captured, part, path.segments + 1, path.segments_count - 1, true);
    } else {
        PUSH(e->front, &captured->captures,
             ((struct program_capture){.kind = PROGRAM_CAPTURE_EVENT, .step = part, .path = PROGRAM_NONE}));
    }
    PUSH(e->front, &captured->reads, read);
}

/* Orders paths by name. Path indexes depend on the whole program, and editing another stream must not change the layout
 * of this stream's state. */
static int compare_paths(const void *a, const void *b, void *self)
{
    const struct emitter *e = self;
    const struct program_path *x = &e->paths.items[*(const uint32_t *)a], *y = &e->paths.items[*(const uint32_t *)b];
    for (uint32_t i = 0; i < x->segments_count && i < y->segments_count; i++) {
        int order = text_compare(x->segments[i], y->segments[i]);
        if (order != 0) return order;
    }
    return (int)x->segments_count - (int)y->segments_count;
}
/* True for an aggregate or element of a repeated step, which is captured even if whole events are. */
static bool is_loop_read(const struct emitter *e, const struct program_path *path)
{
    return path->segments_count == 2 && step_expr_find_loop_read(e->ast, path->segments[1]) != NULL;
}
/* Appends the captures that `reads` requires from the parts in `names`. */
static void emit_captures(struct emitter *e, const struct path_set *reads, const struct text *names, uint32_t count,
                          struct capture_set *captured)
{
    for (uint32_t i = 0; i < count && reads->is_all; i++)
        PUSH(e->front, &captured->captures,
             ((struct program_capture){.kind = PROGRAM_CAPTURE_EVENT, .step = i, .path = PROGRAM_NONE}));
    uint32_t paths_count = 0, *paths = arena_alloc(&e->front->arena, (reads->words_count * 64 + 1) * sizeof *paths);
    for (uint32_t i = 0; i < reads->words_count * 64; i++)
        if (path_set_has(reads, i) && (!reads->is_all || is_loop_read(e, &e->paths.items[i]))) paths[paths_count++] = i;
    qsort_r(paths, paths_count, sizeof *paths, compare_paths, e);
    for (uint32_t i = 0; i < paths_count; i++) capture_path(e, captured, names, count, paths[i]);
}

/* Stores the event of a step or side unparsed, so that a later version of the program can read any of its fields. */
static void capture_source(struct emitter *e, struct capture_set *captured, uint32_t part)
{
    struct program_capture capture = {.kind = PROGRAM_CAPTURE_SOURCE, .step = part, .path = PROGRAM_NONE};
    PUSH(e->front, &captured->captures, capture);
    capture.kind = PROGRAM_CAPTURE_SOURCE_TIME;
    PUSH(e->front, &captured->captures, capture);
}

static void find_captures(struct emitter *e, const struct path_set *reads, struct program_join *join)
{
    struct capture_set captured = {0};
    struct text *names = arena_alloc(&e->front->arena, join->sides_count * sizeof *names);
    for (uint32_t i = 0; i < join->sides_count; i++) names[i] = join->sides[i].name;
    emit_captures(e, reads, names, join->sides_count, &captured);
    for (uint32_t i = 0; i < join->sides_count && !reads->is_all; i++) capture_source(e, &captured, i);
    join->is_whole = reads->is_all;
    join->captures = emit_copy(e, captured.captures.items, captured.captures.count, sizeof *join->captures);
    join->captures_count = captured.captures.count;
    join->reads = emit_copy(e, captured.reads.items, captured.reads.count, sizeof *join->reads);
    join->reads_count = captured.reads.count;
}

struct program_operator emit_join(struct emitter *e, const struct stream_decl *stream, struct path_set *reads)
{
    struct program_join *join = arena_zalloc(&e->program->arena, sizeof *join);
    *join = (struct program_join){.length_ms = stream->join.length_ms,
                                  .sides = emit_sides(e, stream),
                                  .sides_count = stream->branches.count,
                                  .keys_count = stream->join.keys_count};
    join->is_outer = is_outer_join(stream);
    if (join->is_outer && stream->join.rest.count > 0) {
        e->reads = reads;
        join->condition = emit_expr_code(e, emit_logical_chain(e, OP_AND, &stream->join.rest));
        e->reads = e->own_reads;
    }
    find_captures(e, reads, join);
    return (struct program_operator){.kind = OPERATOR_JOIN,
                                     .display_name = "join",
                                     .key_names = name_join_keys(e, stream),
                                     .path = PROGRAM_NONE,
                                     .predicate = PROGRAM_NONE,
                                     .type = emit_text(e, stream->name.text),
                                     .join = join};
}

/* ==== sequences =====================================================================================================
 */

/* ---- Captures ---- */

static uint32_t add_capture(struct emitter *e, struct matching *matching, struct program_capture capture)
{
    for (uint32_t i = 0; i < matching->capture_set.captures.count; i++) {
        const struct program_capture *known = &matching->capture_set.captures.items[i];
        if (known->kind == capture.kind && known->step == capture.step && known->path == capture.path) return i;
    }
    PUSH(e->front, &matching->capture_set.captures, capture);
    return matching->capture_set.captures.count - 1;
}

static uint32_t capture_member(struct emitter *e, struct matching *matching, uint32_t step, struct text member)
{
    struct program_capture capture = {.kind = PROGRAM_CAPTURE_FIELD, .step = step, .path = emit_path(e, &member, 1)};
    if (text_is(member, "timestamp")) capture.kind = PROGRAM_CAPTURE_TIME;
    return add_capture(e, matching, capture);
}

static uint32_t step_named(const struct matching *matching, struct text name)
{
    const struct match_pattern *match = matching->match;
    for (uint32_t i = matching->steps_from; i < matching->steps_to; i++)
        if (text_equal(match->steps.items[i].step.alias.text, name)) return i;
    return PROGRAM_NONE;
}

uint32_t emit_captured(struct emitter *e, struct text name, const struct text *member)
{
    uint32_t step = step_named(e->matching, name);
    INVARIANT(step != PROGRAM_NONE); /* The checker has resolved the name. */
    if (member != NULL) return capture_member(e, e->matching, step, *member);
    return add_capture(e, e->matching,
                       (struct program_capture){.kind = PROGRAM_CAPTURE_EVENT, .step = step, .path = PROGRAM_NONE});
}

uint32_t emit_captured_count(struct emitter *e, struct text name)
{
    uint32_t step = step_named(e->matching, name);
    if (step == PROGRAM_NONE || !program_loop_repeats(e->matching->match->steps.items[step].step.loop))
        return PROGRAM_NONE;
    return add_capture(e, e->matching,
                       (struct program_capture){.kind = PROGRAM_CAPTURE_COUNT, .step = step, .path = PROGRAM_NONE});
}

static void capture_counts(struct emitter *e, struct matching *matching)
{
    for (uint32_t i = 0; i < matching->match->steps.count; i++) {
        struct program_capture capture = {.kind = PROGRAM_CAPTURE_COUNT, .step = i, .path = PROGRAM_NONE};
        if (program_loop_repeats(matching->match->steps.items[i].step.loop)) (void)add_capture(e, matching, capture);
    }
}

/* Converts the captures of pseudo-fields to the aggregates and elements that they stand for. */
static void resolve_loop_reads(struct emitter *e, const struct matching *matching)
{
    for (uint32_t i = 0; i < matching->capture_set.captures.count; i++) {
        struct program_capture *capture = &matching->capture_set.captures.items[i];
        if (capture->path == PROGRAM_NONE) continue;
        const struct loop_read *read = step_expr_find_loop_read(e->ast, e->paths.items[capture->path].segments[0]);
        if (read == NULL || !program_loop_repeats(matching->match->steps.items[capture->step].step.loop)) continue;
        capture->kind = read->argument == NULL ? PROGRAM_CAPTURE_ELEMENT : PROGRAM_CAPTURE_AGGREGATE;
        capture->aggregate = read->aggregate;
        capture->index = read->index;
        if (read->argument != NULL) capture->argument = emit_argument(e, read->argument);
    }
}

/* ---- Conditions ---- */

/* Returns the field name if `expr` has the form `a.x` for a captured event `a`, otherwise NULL. */
static const struct text *captured_member(const struct expr *expr)
{
    bool is_part = expr->kind == EXPR_ACCESS && expr->operands.items[0]->kind == EXPR_NAME &&
                   expr->operands.items[0]->resolved == RESOLVED_PART;
    return is_part && expr->suffixes.count == 1 && expr->suffixes.items[0].kind == SUFFIX_MEMBER
               ? &expr->suffixes.items[0].name.text
               : NULL;
}

static bool as_comparison(struct emitter *e, const struct expr *expr, struct program_comparison *out)
{
    if (expr->kind != EXPR_CHAIN || expr->operands.count != 2) return false;
    bool is_mirrored = step_expr_reads_step(expr->operands.items[0], TEXT(""));
    struct expr *own = expr->operands.items[is_mirrored], *captured = expr->operands.items[!is_mirrored];
    if (step_expr_reads_step(own, TEXT("")) || step_expr_reads_event(e->ast, captured) ||
        !emit_comparison_kind(expr->links.items[0].opcode, is_mirrored, &out->kind))
        return false;
    /* Only bytecode knows that an operand of an equality is a constant. */
    if ((out->kind == PREDICATE_EQUAL || out->kind == PREDICATE_NOT_EQUAL) && expr_is_constant(own)) return false;
    const struct text *member = captured_member(captured);
    out->event_value = emit_argument(e, own);
    out->capture = PROGRAM_NONE;
    if (member != NULL && !program_is_pseudo_field(*member))
        out->capture = emit_captured(e, captured->operands.items[0]->name, member);
    else
        out->run_value = emit_expr_code(e, captured);
    return true;
}

static struct program_condition condition_of(struct emitter *e, const struct expr_list *conjuncts)
{
    struct program_condition out = {.predicate = PROGRAM_NONE};
    struct program_comparison *comparisons =
        arena_zalloc(&e->program->arena, (conjuncts->count + 1) * sizeof *comparisons);
    struct expr_list own = {0}, rest = {0};
    for (uint32_t i = 0; i < conjuncts->count; i++) {
        struct expr *conjunct = conjuncts->items[i];
        if (!step_expr_reads_step(conjunct, TEXT("")))
            PUSH(e->front, &own, conjunct);
        else if (as_comparison(e, conjunct, &comparisons[out.comparisons_count]))
            out.comparisons_count++;
        else
            PUSH(e->front, &rest, conjunct);
    }
    out.comparisons = comparisons;
    if (own.count > 0) out.code = emit_condition(e, emit_logical_chain(e, OP_AND, &own), &out.predicate);
    if (rest.count > 0) out.rest = emit_expr_code(e, emit_logical_chain(e, OP_AND, &rest));
    return out;
}

static bool is_key_equality(const struct step *step, const struct expr *conjunct)
{
    for (uint32_t i = 0; i < step->key_equalities.count; i++)
        if (step->key_equalities.items[i] == conjunct) return true;
    return false;
}

static void emit_conditions(struct emitter *e, const struct step *step, struct program_condition *condition,
                            struct program_condition *repeat_condition)
{
    struct expr_list all = {0}, first = {0}, later = {0};
    step_expr_split(e->front, step->where, &all);
    for (uint32_t i = 0; i < all.count; i++) {
        if (is_key_equality(step, all.items[i])) continue;
        bool reads_own_step = repeat_condition != NULL && step->alias.text.length > 0 &&
                              step_expr_reads_step(all.items[i], step->alias.text);
        if (reads_own_step && !step_expr_handles_empty_loop(e->ast, all.items[i], step->alias.text))
            PUSH(e->front, &later, all.items[i]);
        else
            PUSH(e->front, &first, all.items[i]);
    }
    *condition = condition_of(e, &first);
    condition->is_keyed = step->key.count > 0;
    if (repeat_condition != NULL) *repeat_condition = condition_of(e, &later);
}

/* ---- Steps ---- */

/* Restricts name resolution to the AND group that contains `step`. */
static void enter_group(struct matching *matching, uint32_t step)
{
    const struct match_pattern *match = matching->match;
    matching->group = 0;
    while (matching->group + 1 < match->groups.count && match->groups.items[matching->group + 1] <= step)
        matching->group++;
    matching->steps_from = match->groups.items[matching->group];
    matching->steps_to =
        matching->group + 1 < match->groups.count ? match->groups.items[matching->group + 1] : match->steps.count;
}

/* Returns the name of a step in the match. If steps of different AND groups share a name, only the first keeps it. */
static struct text part_name(struct emitter *e, const struct match_pattern *match, uint32_t step)
{
    struct text name = match->steps.items[step].step.alias.text;
    for (uint32_t i = 0; i < step; i++)
        if (text_equal(match->steps.items[i].step.alias.text, name)) return TEXT("");
    return emit_text(e, name);
}

static struct program_step *emit_steps(struct emitter *e, struct matching *matching,
                                       const struct program_stream *stream, struct program_match *out)
{
    const struct match_pattern *match = matching->match;
    struct program_step *steps = arena_zalloc(&e->program->arena, match->steps.count * sizeof *steps);
    for (uint32_t i = 0; i < match->steps.count; i++) {
        const struct match_step *from = &match->steps.items[i];
        enter_group(matching, i);
        steps[i] = (struct program_step){.name = part_name(e, match, i),
                                         .input = emit_input_of(e, stream, &from->step),
                                         .loop = from->step.loop,
                                         .count_min = from->step.count_min,
                                         .count_max = from->step.count_max,
                                         .within_ms = from->within,
                                         .since_previous_ms = from->since_previous,
                                         .group = matching->group};
        emit_conditions(e, &from->step, &steps[i].condition, &steps[i].repeat_condition);
    }
    out->steps = steps;
    out->steps_count = match->steps.count;
    return steps;
}

static uint32_t first_bit(uint32_t bits)
{
    uint32_t at = 0;
    while ((bits >> at & 1) == 0) at++;
    return at;
}

static void emit_negations(struct emitter *e, struct matching *matching, const struct program_stream *stream,
                           struct program_match *out)
{
    const struct match_pattern *match = matching->match;
    struct program_negation *negations =
        arena_zalloc(&e->program->arena, (match->negations.count + 1) * sizeof *negations);
    for (uint32_t i = 0; i < match->negations.count; i++) {
        const struct match_negation *from = &match->negations.items[i];
        enter_group(matching, first_bit(from->active));
        negations[i] =
            (struct program_negation){.input = emit_input_of(e, stream, &from->step), .active = from->active};
        emit_conditions(e, &from->step, &negations[i].condition, NULL);
    }
    out->negations = negations;
    out->negations_count = match->negations.count;
}

/* ---- The inferred key ---- */

static const struct program_argument *emit_key(struct emitter *e, const struct expr_list *key)
{
    struct program_argument *components = arena_alloc(&e->program->arena, key->count * sizeof *components);
    for (uint32_t i = 0; i < key->count; i++) components[i] = emit_argument(e, key->items[i]);
    return components;
}

/* An input shares the array `out->key` if its key is the same, so that the engine looks it up only once. */
static void emit_inferred_key(struct emitter *e, const struct program_stream *stream, const struct match_pattern *match,
                              struct program_match *out)
{
    const struct program_argument **keys =
        arena_zalloc(&e->program->arena, stream->inputs_count * sizeof(struct program_argument *));
    out->key = emit_key(e, &match->key);
    out->key_count = match->key.count;
    out->input_keys = keys;
    for (uint32_t i = 0; i < match->steps.count + match->negations.count; i++) {
        const struct step *step =
            i < match->steps.count ? &match->steps.items[i].step : &match->negations.items[i - match->steps.count].step;
        bool is_same = true;
        for (uint32_t k = 0; k < step->key.count; k++) is_same &= expr_equal(step->key.items[k], match->key.items[k]);
        if (step->key.count > 0) keys[emit_input_of(e, stream, step)] = is_same ? out->key : emit_key(e, &step->key);
    }
}

struct program_operator emit_match(struct emitter *e, const struct stream_decl *decl,
                                   const struct program_stream *stream, const struct match_pattern *match,
                                   const struct path_set *reads)
{
    struct program_operator out = {.kind = OPERATOR_MATCH,
                                   .display_name = "sequence",
                                   .predicate = PROGRAM_NONE,
                                   .path = PROGRAM_NONE,
                                   .type = stream->name};
    struct program_match *compiled = arena_zalloc(&e->program->arena, sizeof *compiled);
    struct matching matching = {.match = match};
    e->matching = &matching;
    capture_counts(e, &matching);
    struct program_step *steps = emit_steps(e, &matching, stream, compiled);
    emit_negations(e, &matching, stream, compiled);
    struct text names[LIMIT_VPL_STEPS_MAX];
    for (uint32_t i = 0; i < compiled->steps_count; i++) names[i] = steps[i].name;
    emit_captures(e, reads, names, compiled->steps_count, &matching.capture_set);
    resolve_loop_reads(e, &matching);
    for (uint32_t i = 0; i < compiled->steps_count; i++) {
        bool ends_run = i + 1 == compiled->steps_count && match->groups.count == 1 && match->absence == NULL;
        if (program_loop_repeats(steps[i].loop) || (!reads->is_all && !ends_run))
            capture_source(e, &matching.capture_set, i);
    }
    e->matching = NULL;
    compiled->captures = emit_copy(e, matching.capture_set.captures.items, matching.capture_set.captures.count,
                                   sizeof *compiled->captures);
    compiled->captures_count = matching.capture_set.captures.count;
    compiled->reads =
        emit_copy(e, matching.capture_set.reads.items, matching.capture_set.reads.count, sizeof *compiled->reads);
    compiled->reads_count = matching.capture_set.reads.count;
    compiled->is_whole = reads->is_all;
    compiled->inputs_count = stream->inputs_count;
    compiled->groups_count = match->groups.count;
    compiled->is_absence = match->absence != NULL;
    out.match = compiled;
    compiled->has_step_keys = match->has_step_keys;
    compiled->is_strict = decl->strict != NULL;
    compiled->is_once = decl->once != NULL;
    if (match->key.count > 0) emit_inferred_key(e, stream, match, compiled);
    if (decl->match_key == NULL) return out;
    out.path = emit_path_of(e, decl->match_key);
    out.key_names = emit_key_names(e, decl->match_key, &decl->key);
    out.code = emit_expr_code(e, decl->match_key);
    return out;
}

/* Builds the instruction, constant and path tables, and assembles the final program. */

#include "common/vpl/emit/emit.h"

#include "common/vpl/emit/identity.h"

/* ---- Instructions, constants and paths ---- */
uint32_t emit_here(const struct emitter *e)
{
    return e->instructions.count;
}

uint32_t emit_op(struct emitter *e, enum opcode opcode, uint32_t a, uint32_t b, int32_t depth_change)
{
    INVARIANT(b <= UINT16_MAX && (depth_change >= 0 || e->depth >= (uint32_t)-depth_change));
    struct instruction instruction = {.opcode = (uint16_t)opcode, .b = (uint16_t)b, .a = a};
    PUSH(e->front, &e->instructions, instruction);
    e->depth += (uint32_t)depth_change;
    if (e->depth > e->depth_max) e->depth_max = e->depth;
    return e->instructions.count - 1;
}

void emit_patch(struct emitter *e, uint32_t jump)
{
    e->instructions.items[jump].a = emit_here(e);
}

void emit_begin(struct emitter *e)
{
    e->code_start = emit_here(e);
    e->depth = 0;
    e->depth_max = 0;
}

/* If a jump targets the end of the code and the stack is empty, the caller must emit the final OP_RETURN itself. */
struct program_code emit_end(struct emitter *e)
{
    if (e->depth > 0) emit_op(e, OP_RETURN, 0, 0, -1);
    return (struct program_code){
        .start = e->code_start, .count = emit_here(e) - e->code_start, .stack_max = e->depth_max};
}

void *emit_copy(struct emitter *e, const void *items, uint32_t count, size_t size_bytes)
{
    if (count == 0) return NULL;
    void *copy = arena_alloc(&e->program->arena, count * size_bytes);
    return memcpy(copy, items, count * size_bytes);
}

struct text emit_text(struct emitter *e, struct text text)
{
    return arena_text(&e->program->arena, text);
}

/* ---- Constants ---- */

static void constant_key(struct text_builder *key, const struct constant *constant)
{
    text_append_char(key, (char)('0' + constant->kind));
    switch (constant->kind) {
    case CONSTANT_NULL: return;
    case CONSTANT_BOOL: text_append_char(key, constant->boolean ? '1' : '0'); return;
    case CONSTANT_STRING: text_append(key, constant->string); return;
    case CONSTANT_FLOAT:
    case CONSTANT_INT:
    case CONSTANT_UINT:
    case CONSTANT_TIMESTAMP:
    case CONSTANT_DURATION:
        text_append(key, text_slice((const char *)&constant->integer, sizeof constant->integer));
        return;
    case CONSTANT_ARRAY:
        text_append(key, text_slice((const char *)constant->array.items, constant->array.count * sizeof(uint32_t)));
        return;
    }
}

uint32_t emit_constant(struct emitter *e, struct constant constant)
{
    OWNED(text_builder) key = {0};
    constant_key(&key, &constant);
    uintptr_t found = (uintptr_t)map_get(&e->constant_ids, text_builder_view(&key));
    if (found == 0) {
        if (constant.kind == CONSTANT_STRING) constant.string = emit_text(e, constant.string);
        if (constant.kind == CONSTANT_ARRAY)
            constant.array.items = emit_copy(e, constant.array.items, constant.array.count, sizeof(uint32_t));
        PUSH(e->front, &e->constants, constant);
        found = e->constants.count;
        map_put(&e->constant_ids, text_builder_view(&key), (void *)found);
    }
    return (uint32_t)found - 1;
}

/* ---- Paths ---- */

static uint32_t field_of(struct emitter *e, struct text name)
{
    uintptr_t found = (uintptr_t)map_get(&e->field_ids, name);
    if (found == 0) {
        struct text copy = emit_text(e, name);
        PUSH(e->front, &e->fields, copy);
        found = e->fields.count;
        map_put(&e->field_ids, name, (void *)found);
    }
    return (uint32_t)found - 1;
}

static uint32_t add_path(struct emitter *e, const struct text *segments, uint32_t count)
{
    struct text *copy = arena_alloc(&e->program->arena, count * sizeof *copy);
    uint32_t field = field_of(e, segments[0]);
    copy[0] = e->fields.items[field];
    for (uint32_t i = 1; i < count; i++) copy[i] = emit_text(e, segments[i]);
    struct program_path path = {.field = field, .segments = copy, .segments_count = count};
    PUSH(e->front, &e->paths, path);
    return e->paths.count;
}

uint32_t emit_path(struct emitter *e, const struct text *segments, uint32_t count)
{
    OWNED(text_builder) key = {0};
    for (uint32_t i = 0; i < count; i++) {
        /* Use a length prefix, because a segment may contain dots, as in R["a.b"]. */
        text_append_format(&key, "%zu.", segments[i].length);
        text_append(&key, segments[i]);
    }
    uintptr_t found = (uintptr_t)map_get(&e->path_ids, text_builder_view(&key));
    if (found == 0) {
        found = add_path(e, segments, count);
        map_put(&e->path_ids, text_builder_view(&key), (void *)found);
    }
    emit_read_path(e, (uint32_t)found - 1);
    return (uint32_t)found - 1;
}

/* ---- Sets of the field paths that code reads ---- */

#define READS_LISTED_MAX 256u /* Larger sets become "all fields", since reading the whole event is then cheaper. */

static void reserve(struct emitter *e, struct path_set *set, uint32_t words_count)
{
    if (words_count <= set->words_count) return;
    uint32_t grown = words_count < 2 * set->words_count ? 2 * set->words_count : words_count;
    uint64_t *words = arena_zalloc(&e->front->arena, grown * sizeof *words);
    if (set->words_count > 0) memcpy(words, set->words, set->words_count * sizeof *words);
    set->words = words;
    set->words_count = grown;
}

void path_set_put(struct emitter *e, struct path_set *set, uint32_t at)
{
    reserve(e, set, at / 64 + 1);
    set->words[at / 64] |= UINT64_C(1) << (at % 64);
}

void emit_read_path(struct emitter *e, uint32_t path)
{
    if (e->reads != NULL) path_set_put(e, e->reads, path);
}

bool path_set_add(struct emitter *e, struct path_set *set, const struct path_set *more)
{
    bool has_grown = more->is_all && !set->is_all;
    set->is_all |= more->is_all;
    reserve(e, set, more->words_count);
    for (uint32_t i = 0; i < more->words_count; i++) {
        has_grown |= (more->words[i] & ~set->words[i]) != 0;
        set->words[i] |= more->words[i];
    }
    return has_grown;
}

/* The read sets of functions are incomplete while functions are being emitted. propagate_reads() completes them
 * afterwards. */
void emit_read_function(struct emitter *e, uint32_t function)
{
    if (e->reads != NULL && e->reads != &e->function_reads[function])
        path_set_add(e, e->reads, &e->function_reads[function]);
}

struct program_reads emit_reads(struct emitter *e, const struct path_set *set)
{
    uint32_t paths[READS_LISTED_MAX], count = 0;
    for (uint32_t i = 0; i < set->words_count * 64; i++) {
        if ((set->words[i / 64] >> (i % 64) & 1) == 0) continue;
        if (count == READS_LISTED_MAX) return (struct program_reads){.is_all = true};
        paths[count++] = i;
    }
    return (struct program_reads){
        .paths = emit_copy(e, paths, count, sizeof *paths), .paths_count = count, .is_all = set->is_all};
}

/* ---- Assembling the program ---- */
#define PROGRAM_BLOCK_BYTES 2048u /* Arena blocks are small because a worker may hold thousands of small programs. */

static void copy_connectors(struct emitter *e)
{
    uint32_t count = e->ast->uses.count;
    struct program_connector *connectors = arena_zalloc(&e->program->arena, (count + 1) * sizeof *connectors);
    for (uint32_t i = 0; i < count; i++) {
        const struct connector_use *use = &e->ast->uses.items[i];
        struct program_param *params = arena_zalloc(&e->program->arena, (use->params.count + 1) * sizeof *params);
        for (uint32_t j = 0; j < use->params.count; j++)
            params[j] = (struct program_param){.name = emit_text(e, use->params.items[j].name),
                                               .value = emit_text(e, use->params.items[j].value)};
        connectors[i] = (struct program_connector){.name = emit_text(e, use->name),
                                                   .topics = connector_topic_syntax(use->kind),
                                                   .kind = emit_text(e, use->kind),
                                                   .params = params,
                                                   .params_count = use->params.count,
                                                   .is_external = use->is_external};
    }
    e->program->connectors = connectors;
    e->program->connectors_count = count;
}

#define COPY_LIST(e, list) \
    ((e)->program->list##_count = (e)->list.count, \
     emit_copy((e), (e)->list.items, (e)->list.count, sizeof *(e)->list.items))

static void copy_lists(struct emitter *e)
{
    struct program *program = e->program;
    program->instructions = COPY_LIST(e, instructions);
    program->constants = COPY_LIST(e, constants);
    program->fields = COPY_LIST(e, fields);
    program->paths = COPY_LIST(e, paths);
    program->predicates = COPY_LIST(e, predicates);
    program->types = COPY_LIST(e, types);
    program->emits = COPY_LIST(e, emits);
    bool *is_calculated = arena_zalloc(&program->arena, e->fields.count + 1);
    for (uint32_t i = 0; i < e->ast->calculated_fields.count; i++) {
        uintptr_t found = (uintptr_t)map_get(&e->field_ids, e->ast->calculated_fields.items[i]);
        if (found > 0) is_calculated[found - 1] = true;
    }
    program->is_field_calculated = is_calculated;
}

static void copy_zones(struct program *program, const struct ast *ast)
{
    const struct zone **zones = arena_zalloc(&program->arena, (ast->zones.count + 1) * sizeof(struct zone *));
    for (uint32_t i = 0; i < ast->zones.count; i++)
        zones[i] = zone_parse(&program->arena, ast->zones.items[i]->name, ast->zones.items[i]->rules);
    program->zones = zones;
    program->zones_count = ast->zones.count;
}

static void copy_regexes(struct program *program, const struct ast *ast)
{
    struct text *patterns = arena_zalloc(&program->arena, (ast->regexes.count + 1) * sizeof *patterns);
    for (uint32_t i = 0; i < ast->regexes.count; i++)
        patterns[i] = arena_text(&program->arena, ast->regexes.items[i].pattern);
    program->regexes = patterns;
    program->regexes_count = ast->regexes.count;
}

static void copy_metrics(struct program *program, const struct ast *ast)
{
    struct program_metric *metrics = arena_zalloc(&program->arena, (ast->metrics.count + 1) * sizeof *metrics);
    for (uint32_t i = 0; i < ast->metrics.count; i++) {
        const struct metric_use *use = &ast->metrics.items[i];
        metrics[i].name = arena_strndup(&program->arena, use->name.text.data, use->name.text.length);
        metrics[i].is_gauge = use->is_gauge;
        metrics[i].has_labels = use->labels.count > 0;
    }
    program->metrics = metrics;
    program->metrics_count = ast->metrics.count;
}

struct program *emit_run(struct front *front, const struct ast *ast)
{
    struct arena arena = {.block_bytes = PROGRAM_BLOCK_BYTES};
    struct program *program = arena_zalloc(&arena, sizeof *program);
    program->arena = arena;
    program->statements_count = ast->statements_count;
    program->split_state = ast->split_state;
    struct emitter e = {.front = front, .ast = ast, .program = program};
    copy_zones(program, ast);
    copy_regexes(program, ast);
    copy_metrics(program, ast);
    program->manifest = identity_run(front, ast, &program->arena);
    emit_functions(&e);
    emit_global_initializers(&e);
    emit_streams(&e);
    copy_connectors(&e);
    copy_lists(&e);
    map_free(&e.constant_ids);
    map_free(&e.field_ids);
    map_free(&e.path_ids);
    map_free(&e.type_ids);
    return program;
}

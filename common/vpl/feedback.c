#include "common/vpl/feedback.h"

#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/base/topic.h"
#include "common/base/url.h"

struct node {                 /* a stream, and who takes what it passes on or publishes */
    uint32_t program;         /* index into programs */
    const struct program_stream *stream;
    uint32_t *takers;         /* indexes of nodes */
    uint32_t takers_count;
    uint32_t seen;            /* by the search for this node + 1 */
    uint32_t listed;          /* among the takers of this node + 1 */
    bool has_takers;          /* looked up already */
};

struct graph {
    const struct program *const *programs;
    uint32_t programs_count;
    uint32_t *first;          /* node of each program's first stream */
    struct node *nodes;
    uint32_t nodes_count;
    uint64_t steps;           /* sources and takers looked at */
};

struct takers {
    uint32_t *items;
    uint32_t count;
};

static bool is_spent(const struct graph *graph)
{
    return graph->steps >= LIMIT_FEEDBACK_STEPS_MAX;
}

/* ---- what is published ---------------------------------------------------------------------------------------------- */

static bool sets_type(const struct program_operator *op)
{
    for (uint32_t i = 0; i < op->items_count; i++)
        if (text_is(op->items[i].name, "event_type")) return true;
    return false;
}

struct types {                /* as the payload names them; an empty one: any, because originals may name another one or none */
    struct text *items;
    uint32_t count;
};

static void add_type(struct types *types, struct text type)
{
    types->items = mem_realloc_array(types->items, types->count + 1, sizeof *types->items);
    types->items[types->count++] = type;
}

/* What the code of a `.process` emits, and the functions that it calls. */
static void add_emitted(const struct program *program, struct program_code code, bool *has_called, struct types *types)
{
    for (uint32_t i = code.start; i < code.start + code.count; i++) {
        const struct instruction *in = &program->instructions[i];
        if (in->opcode == OP_EMIT) add_type(types, sets_type(&program->emits[in->a]) ? TEXT("") : program->emits[in->a].type);
        if (in->opcode != OP_CALL || has_called[in->a]) continue;
        has_called[in->a] = true;
        add_emitted(program, program->functions[in->a].code, has_called, types);
    }
}

static void add_processed(const struct program *program, const struct program_operator *op, struct types *types)
{
    bool *has_called = mem_zalloc_array(program->functions_count + 1, sizeof *has_called);
    add_emitted(program, op->code, has_called, types);
    free(has_called);
}

/* The types that events can have in front of an operator. */
static void add_types_before(const struct program *program, const struct program_stream *stream, uint32_t operators_count, struct types *types)
{
    bool is_built = false;
    for (;;) {
        for (uint32_t i = operators_count; i > 0; i--) {
            const struct program_operator *op = &stream->operators[i - 1];
            if (op->kind == OPERATOR_PROCESS) {
                add_processed(program, op, types);
                return;
            }
            bool has_window = op->kind == OPERATOR_WINDOW && op->window->has_aggregate;
            bool is_new = op->kind == OPERATOR_EMIT || op->kind == OPERATOR_MATCH || op->kind == OPERATOR_JOIN || op->kind == OPERATOR_TIMER || has_window;
            if (!is_new && op->kind != OPERATOR_SELECT) continue;
            if (sets_type(op) || is_new) {
                add_type(types, sets_type(op) ? TEXT("") : op->type);
                return;
            }
            is_built = true;
        }
        const struct program_input *input = &stream->inputs[0];
        bool is_only_one = stream->inputs_count - stream->tables_count == 1;
        if (!is_only_one || input->kind != PROGRAM_INPUT_STREAM) {
            add_type(types, is_only_one && is_built ? program->types[input->type].name : TEXT(""));
            return;
        }
        stream = &program->streams[input->stream];
        operators_count = stream->operators_count;
    }
}

/* A filter for all topics that a template can give: an inserted text never has a `/`, so its level may be anything. */
static void append_filter(struct text_builder *out, const struct program_sink *sink)
{
    size_t level = 0;
    bool is_open = false;
    for (uint32_t i = 0; i < sink->pieces_count; i++) {
        struct text literal = sink->pieces[i].literal;
        if (sink->pieces[i].code.count > 0) {
            out->length = level;
            text_append_char(out, '+');
            is_open = true;
            continue;
        }
        for (size_t k = 0; k < literal.length; k++) {
            if (literal.data[k] == '/') is_open = false;
            if (!is_open) text_append_char(out, literal.data[k]);
            if (literal.data[k] == '/') level = out->length;
        }
    }
}

/* ---- who takes it --------------------------------------------------------------------------------------------------- */

static struct text param_of(const struct program_connector *connector, const char *name, struct text otherwise)
{
    for (uint32_t i = 0; i < connector->params_count; i++)
        if (text_is(connector->params[i].name, name)) return connector->params[i].value;
    return otherwise;
}

/* Passwords have no say: else whoever may have a program compiled could try them out by this warning. */
static bool is_same_url(struct text a, struct text b)
{
    for (size_t in_a = 0, in_b = 0;;) {
        struct text of_a = url_secret(a, in_a), of_b = url_secret(b, in_b);
        size_t a_end = of_a.length == 0 ? a.length : (size_t)(of_a.data - a.data), b_end = of_b.length == 0 ? b.length : (size_t)(of_b.data - b.data);
        if (!text_equal(text_slice(a.data + in_a, a_end - in_a), text_slice(b.data + in_b, b_end - in_b))) return false;
        if (of_a.length == 0 || of_b.length == 0) return of_a.length == of_b.length;
        in_a = a_end + of_a.length;
        in_b = b_end + of_b.length;
    }
}

/* Connectors of one name may be those of two programs; those of the cluster are the same. */
static bool is_same_broker(const struct program_connector *a, const struct program_connector *b)
{
    if (a == b || (a->is_external && b->is_external && text_equal(a->name, b->name))) return true;
    struct text url = param_of(a, "url", TEXT("")), host = param_of(a, "host", TEXT(""));
    if (url.length == 0 && host.length == 0) return false;
    return text_equal(a->kind, b->kind) && is_same_url(url, param_of(b, "url", TEXT(""))) && text_equal(host, param_of(b, "host", TEXT("")))
        && text_equal(param_of(a, "port", TEXT("1883")), param_of(b, "port", TEXT("1883")));
}

static void add_taker(struct takers *takers, uint32_t node)
{
    takers->items = mem_realloc_array(takers->items, takers->count + 1, sizeof *takers->items);
    takers->items[takers->count++] = node;
}

static void add_feeds(struct graph *graph, uint32_t program, const struct program_type *type, struct takers *takers)
{
    graph->steps += type->feeds_count;
    for (uint32_t i = 0; i < type->feeds_count; i++) {
        const struct program_stream *stream = &graph->programs[program]->streams[type->feeds[i].stream];
        bool is_taken = stream->inputs[type->feeds[i].input].kind == PROGRAM_INPUT_TYPE && !program_brings_rows(stream, type->feeds[i].input);
        if (is_taken) add_taker(takers, graph->first[program] + type->feeds[i].stream);
    }
}

struct publication {
    const struct program_connector *connector;
    struct text filter;
    struct text type;         /* empty: any */
};

/* Sources of this type that take it; *has_come: a subscription of the program receives it, whatever its type. */
static bool add_sources(struct graph *graph, uint32_t program, const struct program_type *type, const struct publication *sent,
                        struct takers *takers, bool *has_come)
{
    const struct program *p = graph->programs[program];
    bool is_taken = false, is_type = sent->type.length == 0 || text_equal(sent->type, type->name);
    graph->steps += type->feeds_count;
    for (uint32_t i = 0; i < type->feeds_count; i++) {
        const struct program_input *input = &p->streams[type->feeds[i].stream].inputs[type->feeds[i].input];
        if (input->kind != PROGRAM_INPUT_FROM || !topic_filters_meet(input->from.topic, sent->filter)) continue;
        if (!is_same_broker(&p->connectors[input->from.connector], sent->connector)) continue;
        *has_come = true;
        if (!is_type && input->from.naming == PROGRAM_NAMED_AS_USUAL && !input->from.is_value) continue;
        is_taken = true;
        add_taker(takers, graph->first[program] + type->feeds[i].stream);
    }
    return is_taken;
}

static void add_receivers(struct graph *graph, const struct publication *sent, struct takers *takers)
{
    for (uint32_t i = 0; i < graph->programs_count && !is_spent(graph); i++) {
        const struct program *p = graph->programs[i];
        bool has_come = false;
        for (uint32_t t = 0; t < p->types_count; t++)
            if (add_sources(graph, i, &p->types[t], sent, takers, &has_come) && sent->type.length == 0) add_feeds(graph, i, &p->types[t], takers);
        for (uint32_t t = 0; has_come && sent->type.length > 0 && t < p->types_count; t++)
            if (text_equal(p->types[t].name, sent->type)) add_feeds(graph, i, &p->types[t], takers);
    }
}

static struct takers takers_of_sink(struct graph *graph, const struct node *node, uint32_t at)
{
    const struct program_sink *sink = &node->stream->operators[at].sink;
    struct takers takers = { 0 };
    OWNED(text_builder) filter = { 0 };
    const struct program *program = graph->programs[node->program];
    append_filter(&filter, sink);
    struct types types = { 0 };
    add_types_before(program, node->stream, at, &types);
    for (uint32_t i = 0; sink->pieces_count > 0 && i < types.count; i++) {
        struct publication sent = { .connector = &program->connectors[sink->connector], .filter = text_builder_view(&filter),
                                    .type = types.items[i] };
        add_receivers(graph, &sent, &takers);
    }
    free(types.items);
    return takers;
}

static void list_once(struct graph *graph, uint32_t taker, uint32_t of, struct takers *all)
{
    if (graph->nodes[taker].listed == of + 1) return;
    graph->nodes[taker].listed = of + 1;
    add_taker(all, taker);
}

static void find_takers(struct graph *graph, uint32_t at)
{
    struct node *node = &graph->nodes[at];
    struct takers all = { 0 };
    for (uint32_t i = 0; i < node->stream->consumers_count; i++) {
        const struct program_feed *feed = &node->stream->consumers[i];
        bool brings_rows = program_brings_rows(&graph->programs[node->program]->streams[feed->stream], feed->input);
        if (!brings_rows) list_once(graph, graph->first[node->program] + feed->stream, at, &all);
    }
    for (uint32_t i = 0; i < node->stream->operators_count; i++) {
        if (node->stream->operators[i].kind != OPERATOR_TO) continue;
        struct takers takers = takers_of_sink(graph, node, i);
        for (uint32_t k = 0; k < takers.count; k++) list_once(graph, takers.items[k], at, &all);
        free(takers.items);
    }
    node->takers = all.items;
    node->takers_count = all.count;
    node->has_takers = true;
}

/* ---- circles -------------------------------------------------------------------------------------------------------- */

/* Does what `from` takes reach `goal`? What was seen on the way to the same goal did not lead there. */
static bool leads_to(struct graph *graph, uint32_t from, uint32_t goal, uint32_t *open)
{
    uint32_t open_count = 0;
    if (graph->nodes[from].seen != goal + 1) open[open_count++] = from;
    graph->nodes[from].seen = goal + 1;
    while (open_count > 0 && !is_spent(graph)) {
        uint32_t at = open[--open_count];
        struct node *node = &graph->nodes[at];
        if (at == goal) return true;
        if (!node->has_takers) find_takers(graph, at);
        graph->steps += node->takers_count;
        for (uint32_t i = 0; i < node->takers_count; i++) {
            if (graph->nodes[node->takers[i]].seen == goal + 1) continue;
            graph->nodes[node->takers[i]].seen = goal + 1;
            open[open_count++] = node->takers[i];
        }
    }
    return false;
}

static bool comes_back(struct graph *graph, uint32_t at, uint32_t *open, struct feedback *out)
{
    const struct node *node = &graph->nodes[at];
    bool is_found = false;
    for (uint32_t i = 0; i < node->stream->operators_count && !is_found; i++) {
        if (node->stream->operators[i].kind != OPERATOR_TO) continue;
        struct takers takers = takers_of_sink(graph, node, i);
        for (uint32_t k = 0; k < takers.count && !is_found; k++) {
            is_found = leads_to(graph, takers.items[k], at, open);
            *out = (struct feedback){ .program = node->program, .stream = node->stream, .sink = &node->stream->operators[i].sink,
                                      .taker = graph->nodes[takers.items[k]].stream, .taker_program = graph->nodes[takers.items[k]].program };
        }
        free(takers.items);
    }
    return is_found;
}

static struct graph graph_of(const struct program *const *programs, uint32_t count)
{
    struct graph graph = { .programs = programs, .programs_count = count, .first = mem_zalloc_array(count, sizeof *graph.first) };
    for (uint32_t i = 0; i < count; i++) {
        graph.first[i] = graph.nodes_count;
        graph.nodes_count += programs[i]->streams_count;
    }
    graph.nodes = mem_zalloc_array(graph.nodes_count + 1, sizeof *graph.nodes);
    for (uint32_t i = 0, at = 0; i < count; i++)
        for (uint32_t k = 0; k < programs[i]->streams_count; k++)
            graph.nodes[at++] = (struct node){ .program = i, .stream = &programs[i]->streams[k] };
    return graph;
}

uint32_t feedback_find(const struct program *const *programs, uint32_t own_count, uint32_t programs_count, struct feedback *out, uint32_t max)
{
    struct graph graph = graph_of(programs, programs_count);
    uint32_t *open = mem_zalloc_array(graph.nodes_count + 1, sizeof *open), found = 0;
    uint32_t end = own_count < programs_count ? graph.first[own_count] : graph.nodes_count;
    for (uint32_t i = 0; i < end && found < max && !is_spent(&graph); i++) found += comes_back(&graph, i, open, &out[found]);
    for (uint32_t i = 0; i < graph.nodes_count; i++) free(graph.nodes[i].takers);
    free(graph.nodes);
    free(graph.first);
    free(open);
    return found;
}

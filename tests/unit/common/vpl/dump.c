#include "tests/unit/common/vpl/dump.h"

#include <inttypes.h>

static enum operand_kind operand_of(uint16_t opcode)
{
    static const enum operand_kind operands[OP_COUNT] = {
#define X(name, text, operand, pops, pushes) OPERAND_##operand,
#include "common/vpl/program/opcodes.def"
#undef X
    };
    return operands[opcode];
}

static void append_quoted(struct text_builder *out, struct text text)
{
    text_append_char(out, '"');
    for (size_t i = 0; i < text.length; i++) {
        unsigned char b = (unsigned char)text.data[i];
        if (b == '"' || b == '\\') text_append_char(out, '\\');
        if (b < ' ')
            text_append_format(out, "\\x%02x", b);
        else
            text_append_char(out, (char)b);
    }
    text_append_char(out, '"');
}

static void dump_constant(const struct program *p, uint32_t index, struct text_builder *out)
{
    const struct constant *constant = &p->constants[index];
    switch (constant->kind) {
    case CONSTANT_NULL: text_append_cstr(out, "null"); return;
    case CONSTANT_BOOL: text_append_cstr(out, constant->boolean ? "true" : "false"); return;
    case CONSTANT_INT: text_append_format(out, "%" PRId64, constant->integer); return;
    case CONSTANT_UINT: text_append_format(out, "%" PRIu64, (uint64_t)constant->integer); return;
    case CONSTANT_FLOAT: text_append_format(out, "float %.17g", constant->number); return;
    case CONSTANT_STRING: append_quoted(out, constant->string); return;
    case CONSTANT_TIMESTAMP: text_append_format(out, "@%" PRId64, constant->integer); return;
    case CONSTANT_DURATION: text_append_format(out, "%" PRId64 "ms", constant->integer); return;
    case CONSTANT_ARRAY:
        text_append_char(out, '[');
        for (uint32_t i = 0; i < constant->array.count; i++) {
            if (i > 0) text_append_cstr(out, ", ");
            dump_constant(p, constant->array.items[i], out);
        }
        text_append_char(out, ']');
        return;
    }
}

static void dump_path(const struct program *p, uint32_t index, struct text_builder *out)
{
    const struct program_path *path = &p->paths[index];
    for (uint32_t i = 0; i < path->segments_count; i++) {
        if (i > 0) text_append_char(out, '.');
        text_append(out, path->segments[i]);
    }
}

static void dump_operands(const struct program *p, const struct instruction *in, uint32_t start,
                          struct text_builder *out)
{
    switch (operand_of(in->opcode)) {
    case OPERAND_NONE: return;
    case OPERAND_CONSTANT: dump_constant(p, in->a, out); return;
    case OPERAND_PATH: dump_path(p, in->a, out); return;
    case OPERAND_SLOT:
    case OPERAND_COUNT:
    case OPERAND_FLAG: text_append_format(out, "%u", in->a); return;
    case OPERAND_GLOBAL: text_append(out, p->globals[in->a].name); return;
    case OPERAND_JUMP: text_append_format(out, "%u", in->a - start); return;
    case OPERAND_FUNCTION: text_append(out, p->functions[in->a].name); return;
    case OPERAND_BUILTIN: text_append_format(out, "%s %u", builtin_infos[in->a].name, in->b); return;
    case OPERAND_EMIT:
        text_append_format(out, "%.*s", TEXT_ARGS(p->emits[in->a].type));
        for (uint32_t i = 0; i < p->emits[in->a].items_count; i++)
            text_append_format(out, " %.*s", TEXT_ARGS(p->emits[in->a].items[i].name));
        return;
    case OPERAND_LOOP: text_append_format(out, "slots %u flag %u", in->b, in->a); return;
    case OPERAND_LOOP_JUMP: text_append_format(out, "slots %u else %u", in->b, in->a - start); return;
    }
}

/* Addresses are relative to the start of the code, so that changing one expression does not affect the dump of
 * another. */
static void dump_code(const struct program *p, struct program_code code, struct text_builder *out)
{
    for (uint32_t i = 0; i < code.count; i++) {
        const struct instruction *in = &p->instructions[code.start + i];
        text_append_format(out, "    %u %s ", i, opcode_name(in->opcode));
        dump_operands(p, in, code.start, out);
        if (out->data[out->length - 1] == ' ') out->length--;
        text_append_char(out, '\n');
    }
}

static void dump_predicate(const struct program *p, uint32_t index, struct text_builder *out)
{
    static const char *const symbols[] = {"and", "or", "false", "true", "==",     "!=",      "<",
                                          "<=",  ">",  ">=",    "in",   "not in", "is null", "is not null"};
    const struct predicate *node = &p->predicates[index];
    text_append_format(out, "(%s", symbols[node->kind]);
    for (uint32_t child = node->child; child != PROGRAM_NONE; child = p->predicates[child].next) {
        text_append_char(out, ' ');
        dump_predicate(p, child, out);
    }
    if (node->path != PROGRAM_NONE) {
        text_append_char(out, ' ');
        dump_path(p, node->path, out);
    }
    if (node->constant != PROGRAM_NONE || node->global != PROGRAM_NONE) text_append_char(out, ' ');
    if (node->constant != PROGRAM_NONE) dump_constant(p, node->constant, out);
    if (node->global != PROGRAM_NONE) text_append_format(out, "global %.*s", TEXT_ARGS(p->globals[node->global].name));
    text_append_char(out, ')');
}

static void dump_condition(const struct program *p, struct program_code code, uint32_t predicate,
                           struct text_builder *out)
{
    if (predicate != PROGRAM_NONE) {
        text_append_char(out, ' ');
        dump_predicate(p, predicate, out);
    }
    text_append_char(out, '\n');
    dump_code(p, code, out);
}

static void dump_reads(const struct program *p, const struct program_reads *reads, struct text_builder *out)
{
    text_append_cstr(out, " reads");
    if (reads->is_all) text_append_cstr(out, " *");
    for (uint32_t i = 0; i < reads->paths_count; i++) {
        text_append_char(out, ' ');
        dump_path(p, reads->paths[i], out);
    }
    text_append_char(out, '\n');
}

/* ---- Operators ---- */

static void dump_items(const struct program *p, const struct program_operator *op, struct text_builder *out)
{
    if (op->is_all) text_append_cstr(out, " all");
    text_append_char(out, '\n');
    for (uint32_t i = 0; i < op->items_count; i++) {
        text_append_format(out, "   %.*s:", TEXT_ARGS(op->items[i].name));
        if (op->items[i].path != PROGRAM_NONE) {
            text_append_cstr(out, " path ");
            dump_path(p, op->items[i].path, out);
        }
        text_append_char(out, '\n');
        dump_code(p, op->items[i].code, out);
    }
}

static void dump_sink(const struct program *p, const struct program_sink *sink, struct text_builder *out)
{
    text_append_format(out, " %.*s qos %u%s\n", TEXT_ARGS(p->connectors[sink->connector].name), sink->delivery,
                       sink->is_retained ? " retained" : "");
    for (uint32_t i = 0; i < sink->pieces_count; i++) {
        text_append_cstr(out, "   topic ");
        if (sink->pieces[i].code.count == 0)
            append_quoted(out, sink->pieces[i].literal);
        else if (sink->pieces[i].path != PROGRAM_NONE)
            dump_path(p, sink->pieces[i].path, out);
        text_append_char(out, '\n');
        dump_code(p, sink->pieces[i].code, out);
    }
}

static void dump_window(const struct program *p, const struct program_operator *op, struct text_builder *out)
{
    static const char *const kinds[] = {"all", "time", "count", "session", "while", "trailing", "latest"};
    const struct program_window *window = op->window;
    text_append_format(out, " %s %" PRId64 " slide %" PRId64 " offset %" PRId64 "%s keep %" PRId64 "\n",
                       kinds[window->kind], window->length, window->slide, window->period.offset_ms,
                       window->is_from_first ? " first" : "", window->keep);
    dump_code(p, window->value.code, out);
    dump_code(p, window->group.code, out);
    for (uint32_t i = 0; i < window->arguments_count; i++) {
        text_append_format(out, "   argument %u\n", i);
        dump_code(p, window->arguments[i].code, out);
    }
    for (uint32_t i = 0; i < window->aggregates_count; i++)
        text_append_format(out, "   given %u: %s %d %d %g\n", i + 1, aggregate_infos[window->aggregates[i].kind].name,
                           (int)window->aggregates[i].argument, (int)window->aggregates[i].result_argument,
                           window->aggregates[i].number);
    if (window->has_aggregate) dump_items(p, op, out);
}

static void dump_prev(const struct program *p, const struct program_prev *prev, struct text_builder *out)
{
    text_append_char(out, '\n');
    for (uint32_t i = 0; i < prev->values_count; i++) {
        text_append_format(out, "   given %u: value %u of this event, %u stored\n", prev->refs_count + i, i,
                           prev->values[i].events);
        dump_code(p, prev->values[i].value.code, out);
    }
    for (uint32_t i = 0; i < prev->refs_count; i++)
        text_append_format(out, "   given %u: value %u, %u back\n", i, prev->refs[i].value, prev->refs[i].back);
}

static void dump_changed(const struct program *p, const struct program_changed *changed, struct text_builder *out)
{
    text_append_format(out, "%s by %d every %" PRId64 "\n", changed->values_count == 0 ? " all" : "", (int)changed->by,
                       changed->every_ms);
    for (uint32_t i = 0; i < changed->values_count; i++) dump_code(p, changed->values[i].code, out);
}

static void dump_value(const struct program *p, const struct program_argument *value, struct text_builder *out)
{
    if (value->path != PROGRAM_NONE)
        dump_path(p, value->path, out);
    else
        dump_code(p, value->code, out);
}

static void dump_condition_of_step(const struct program *p, const char *what, const struct program_condition *condition,
                                   struct text_builder *out)
{
    static const char *const symbols[] = {
        [PREDICATE_EQUAL] = "==",      [PREDICATE_NOT_EQUAL] = "!=", [PREDICATE_LESS] = "<",
        [PREDICATE_LESS_EQUAL] = "<=", [PREDICATE_GREATER] = ">",    [PREDICATE_GREATER_EQUAL] = ">="};
    if (condition->code.count + condition->comparisons_count + condition->rest.count == 0) return;
    text_append_format(out, "    %s", what);
    dump_condition(p, condition->code, condition->predicate, out);
    for (uint32_t i = 0; i < condition->comparisons_count; i++) {
        const struct program_comparison *comparison = &condition->comparisons[i];
        text_append_cstr(out, "    ");
        dump_value(p, &comparison->event_value, out);
        text_append_format(out, " %s given %d\n", symbols[comparison->kind], (int)comparison->capture);
        dump_code(p, comparison->run_value, out);
    }
    dump_code(p, condition->rest, out);
}

static void dump_match(const struct program *p, const struct program_match *match, struct text_builder *out)
{
    static const char *const kinds[] = {"field",  "item",        "time",    "event",    "count",
                                        "source", "source time", "element", "aggregate"};
    static const char *const loops[] = {"", "?", "+", "*"};
    text_append_cstr(out, match->is_absence ? " absence" : "");
    for (uint32_t i = 0; i < match->key_count; i++) {
        text_append_cstr(out, " key ");
        dump_value(p, &match->key[i], out);
    }
    text_append_char(out, '\n');
    for (uint32_t i = 0; i < match->steps_count; i++) {
        const struct program_step *step = &match->steps[i];
        text_append_format(out, "   step %u %.*s%s group %u input %u within %" PRId64 " since previous %" PRId64 "\n",
                           i, TEXT_ARGS(step->name), loops[step->loop], step->group, step->input, step->within_ms,
                           step->since_previous_ms);
        dump_condition_of_step(p, "if", &step->condition, out);
        dump_condition_of_step(p, "again if", &step->repeat_condition, out);
    }
    for (uint32_t i = 0; i < match->negations_count; i++) {
        text_append_format(out, "   not input %u after %x\n", match->negations[i].input, match->negations[i].active);
        dump_condition_of_step(p, "if", &match->negations[i].condition, out);
    }
    for (uint32_t i = 0; i < match->captures_count; i++) {
        text_append_format(out, "   given %u: %s of %u ", i, kinds[match->captures[i].kind], match->captures[i].step);
        if (match->captures[i].path != PROGRAM_NONE) dump_path(p, match->captures[i].path, out);
        text_append_char(out, '\n');
    }
}

static void dump_join(const struct program *p, const struct program_join *join, struct text_builder *out)
{
    text_append_format(out, " %" PRId64 "\n", join->length_ms);
    for (uint32_t i = 0; i < join->sides_count; i++) {
        text_append_format(out, "   side %.*s\n", TEXT_ARGS(join->sides[i].name));
        for (uint32_t k = 0; k < join->keys_count; k++)
            for (uint32_t f = 0; f < join->sides[i].keys[k].fields_count; f++)
                dump_code(p, join->sides[i].keys[k].fields[f].code, out);
    }
}

static void dump_operator(const struct program *p, const struct program_operator *op, struct text_builder *out)
{
    static const char *const names[] = {
#define X(name, text) text,
#include "common/vpl/program/operators.def"
#undef X
    };
    static const char *const levels[] = {"debug", "info", "warn", "error"};
    text_append_format(out, "  %s", names[op->kind]);
    switch (op->kind) {
    case OPERATOR_WHERE:
    case OPERATOR_UNNEST:
    case OPERATOR_PROCESS: dump_condition(p, op->code, op->predicate, out); return;
    case OPERATOR_EMIT:
        text_append_format(out, " %.*s", TEXT_ARGS(op->type));
        dump_items(p, op, out);
        return;
    case OPERATOR_SELECT:
    case OPERATOR_PRINT: dump_items(p, op, out); return;
    case OPERATOR_TAP:
        text_append_format(out, " %s", p->metrics[op->metric].name);
        dump_items(p, op, out);
        dump_code(p, op->code, out);
        return;
    case OPERATOR_TO: dump_sink(p, &op->sink, out); return;
    case OPERATOR_LOG:
        text_append_format(out, " %s%s%s\n", levels[op->log.level], op->log.message.count > 0 ? " message" : "",
                           op->log.data.count > 0 ? " data" : "");
        dump_code(p, op->log.message, out);
        dump_code(p, op->log.data, out);
        return;
    case OPERATOR_PARTITION_BY:
    case OPERATOR_DISTINCT:
        text_append_cstr(out, op->is_all ? " all\n" : "\n");
        dump_code(p, op->code, out);
        return;
    case OPERATOR_PREV: dump_prev(p, op->prev, out); return;
    case OPERATOR_CHANGED: dump_changed(p, op->changed, out); return;
    case OPERATOR_JOIN: dump_join(p, op->join, out); return;
    case OPERATOR_LOOKUP:
        text_append_format(out, " %.*s by input %u\n", TEXT_ARGS(op->lookup->table->name), op->lookup->input);
        for (uint32_t i = 0; i < op->lookup->fields_count; i++) {
            dump_code(p, op->lookup->fields[i].code, out);
            dump_code(p, op->lookup->values[i].code, out);
        }
        return;
    case OPERATOR_REORDER:
    case OPERATOR_DELAY:
    case OPERATOR_DEBOUNCE:
    case OPERATOR_THROTTLE:
    case OPERATOR_TIMER:
    case OPERATOR_LIMIT: text_append_format(out, " %" PRId64 "\n", op->number); return;
    case OPERATOR_ALARM:
        text_append_format(out, " %" PRId64 " %" PRId64 "\n", op->alarm->raise_ms, op->alarm->clear_ms);
        dump_code(p, op->code, out);
        dump_code(p, op->alarm->clear, out);
        return;
    case OPERATOR_WINDOW: dump_window(p, op, out); return;
    case OPERATOR_MATCH:
        dump_match(p, op->match, out);
        dump_code(p, op->code, out);
        return;
    case OPERATOR_COUNT: break;
    }
    UNREACHABLE();
}

/* ---- Declarations ---- */

static void dump_input(const struct program *p, const struct program_input *input, struct text_builder *out)
{
    switch (input->kind) {
    case PROGRAM_INPUT_STREAM:
        text_append_format(out, "  stream %.*s", TEXT_ARGS(p->streams[input->stream].name));
        break;
    case PROGRAM_INPUT_TIMER: text_append_cstr(out, "  timer"); break;
    case PROGRAM_INPUT_TYPE: text_append_format(out, "  type %.*s", TEXT_ARGS(p->types[input->type].name)); break;
    case PROGRAM_INPUT_FROM:
        text_append_format(out, "  from %.*s %.*s topic ", TEXT_ARGS(p->types[input->type].name),
                           TEXT_ARGS(p->connectors[input->from.connector].name));
        append_quoted(out, input->from.topic);
        text_append_format(out, " qos %u", input->from.delivery);
        if (input->from.share.length > 0) text_append_format(out, " share %.*s", TEXT_ARGS(input->from.share));
        if (input->from.dead_letter.length > 0)
            text_append_format(out, " dead_letter %.*s", TEXT_ARGS(input->from.dead_letter));
        if (input->from.time.code.count > 0)
            text_append_format(out, " timed late %" PRId64 " ahead %" PRId64, input->from.lateness_ms,
                               input->from.ahead_ms_max);
        if (input->from.sequence.length > 0) text_append_format(out, " sequence %.*s", TEXT_ARGS(input->from.sequence));
        break;
    }
    dump_condition(p, input->code, input->predicate, out);
}

static void dump_consumers(const struct program *p, const char *what, const struct program_consumer *consumers,
                           uint32_t count, struct text_builder *out)
{
    if (count > 0) text_append_format(out, " %s", what);
    for (uint32_t i = 0; i < count; i++)
        text_append_format(out, " %.*s.%u", TEXT_ARGS(p->streams[consumers[i].stream].name), consumers[i].input);
}

static void dump_stream(const struct program *p, const struct program_stream *stream, struct text_builder *out)
{
    text_append_format(out, "stream %.*s%s", TEXT_ARGS(stream->name), stream->is_terminal ? " terminal" : "");
    dump_consumers(p, "feeds", stream->consumers, stream->consumers_count, out);
    dump_reads(p, &stream->reads, out);
    for (uint32_t i = 0; i < stream->inputs_count; i++) dump_input(p, &stream->inputs[i], out);
    for (uint32_t i = 0; i < stream->operators_count; i++) dump_operator(p, &stream->operators[i], out);
}

static void dump_connector(const struct program_connector *connector, struct text_builder *out)
{
    text_append_format(out, "connector %.*s %.*s%s", TEXT_ARGS(connector->name), TEXT_ARGS(connector->kind),
                       connector->is_external ? " external" : "");
    for (uint32_t i = 0; i < connector->params_count; i++) {
        text_append_format(out, " %.*s=", TEXT_ARGS(connector->params[i].name));
        append_quoted(out, connector->params[i].value);
    }
    text_append_char(out, '\n');
}

void program_dump(const struct program *p, struct text_builder *out)
{
    for (uint32_t i = 0; i < p->connectors_count; i++) dump_connector(&p->connectors[i], out);
    for (uint32_t i = 0; i < p->initializers_count; i++) {
        text_append_format(out, "load %.*s at %u:%u%s\n", TEXT_ARGS(p->globals[p->initializers[i].global].name),
                           p->initializers[i].line, p->initializers[i].column,
                           p->initializers[i].is_null_literal ? " null" : "");
        dump_code(p, p->initializers[i].code, out);
    }
    for (uint32_t i = 0; i < p->functions_count; i++) {
        const struct program_function *function = &p->functions[i];
        text_append_format(out, "function %.*s params %u locals %u stack %u", TEXT_ARGS(function->name),
                           function->params_count, function->locals_count, function->code.stack_max);
        dump_reads(p, &function->reads, out);
        dump_code(p, function->code, out);
    }
    for (uint32_t i = 0; i < p->types_count; i++) {
        if (p->types[i].consumers_count == 0) continue; /* No stream reads this type. */
        text_append_format(out, "type %.*s%s%s", TEXT_ARGS(p->types[i].name),
                           p->types[i].is_declared ? " declared" : "", p->types[i].has_from ? " from" : "");
        dump_consumers(p, "feeds", p->types[i].consumers, p->types[i].consumers_count, out);
        dump_reads(p, &p->types[i].reads, out);
    }
    for (uint32_t i = 0; i < p->streams_count; i++) dump_stream(p, &p->streams[i], out);
}

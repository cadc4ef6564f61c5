/* Implements queries on a compiled program. */
#include "common/vpl/program/program.h"

#include <ctype.h>

#include "common/base/mem.h"

void program_free(struct program *program)
{
    if (program == NULL) return;
    struct arena arena = program->arena; /* Copy the arena first, because `program` itself is allocated in it. */
    arena_free(&arena);
}

bool program_stream_is_stateful(const struct program_stream *stream)
{
    for (uint32_t i = 0; i < stream->operators_count; i++) {
        switch (stream->operators[i].kind) {
        case OPERATOR_WHERE:
        case OPERATOR_SELECT:
        case OPERATOR_EMIT:
        case OPERATOR_PROCESS:
        case OPERATOR_UNNEST:
        case OPERATOR_TO:
        case OPERATOR_PRINT:
        case OPERATOR_LOG:
        case OPERATOR_TAP:
        case OPERATOR_PARTITION_BY: break;
        case OPERATOR_LOOKUP:
            if (stream->operators[i].lookup->input != PROGRAM_NONE) return true;
            break;
        default: return true;
        }
    }
    return false;
}

void program_append_type_fix(struct text_builder *out, struct text stream, struct text type)
{
    bool is_name = type.length > 0 && !isdigit((unsigned char)type.data[0]);
    for (size_t i = 0; i < type.length; i++) is_name &= isalnum((unsigned char)type.data[i]) || type.data[i] == '_';
    text_append_format(out, "in `%.*s`, ", TEXT_ARGS(stream));
    if (is_name) text_append_format(out, "write `%.*s.from(...)`, or ", TEXT_ARGS(type));
    text_append_cstr(out, "set `type: null` in `.from` to accept every type");
}

const char *opcode_name(enum opcode opcode)
{
    static const char *const names[OP_COUNT] = {
#define X(name, text, operand, pops, pushes) text,
#include "common/vpl/program/opcodes.def"
#undef X
    };
    return names[opcode];
}

const struct zone *program_zone_find(const struct program *program, struct text name)
{
    for (uint32_t i = 0; i < program->zones_count; i++)
        if (text_equal(program->zones[i]->name, name)) return program->zones[i];
    return NULL;
}

const struct program_stream *program_stream_find(const struct program *program, struct text name)
{
    for (uint32_t i = 0; i < program->streams_count; i++)
        if (text_equal(program->streams[i].name, name)) return &program->streams[i];
    return NULL;
}

static bool get_connector_param(const void *self, const char *name, struct text *value)
{
    const struct program_connector *connector = self;
    const struct program_param *param = connector->params;
    for (uint32_t left = connector->params_count; left > 0; left--, param++) {
        *value = param->value;
        if (text_is(param->name, name)) return true;
    }
    return false;
}

struct text program_connector_param(const struct program_connector *connector, struct text name)
{
    for (uint32_t i = 0; i < connector->params_count; i++)
        if (text_equal(connector->params[i].name, name)) return connector->params[i].value;
    return TEXT("");
}

bool program_connector_has(const struct program_connector *connector, enum connector_capability capability)
{
    struct connector_param_source params = {connector, get_connector_param};
    return connector_has_capability(connector->kind, &params, capability);
}

uint64_t program_fingerprint(const struct program *program)
{
    uint64_t hash = BYTES_HASH_SEED;
    for (uint32_t i = 0; i < program->streams_count; i++)
        hash = bytes_hash(hash, &program->streams[i].fingerprint, sizeof program->streams[i].fingerprint);
    return hash;
}

bool program_has_sink_with(const struct program *program, enum connector_capability capability)
{
    for (uint32_t s = 0; s < program->streams_count; s++)
        for (uint32_t i = 0; i < program->streams[s].operators_count; i++) {
            const struct program_operator *op = &program->streams[s].operators[i];
            if (op->kind == OPERATOR_TO && program_connector_has(&program->connectors[op->sink.connector], capability))
                return true;
        }
    return false;
}

/* ---- Subscriptions ---- */
static struct program_subscription subscription_of(const struct program_from *from, const struct topic_syntax *topics)
{
    return (struct program_subscription){.connector = from->connector,
                                         .topics = topics,
                                         .filter = from->topic,
                                         .share = from->share,
                                         .query = from->query.length > 0 ? from : NULL,
                                         .delivery = from->delivery,
                                         .start_ms = from->start_ms,
                                         .is_table_only = from->is_table_only};
}

/* True if `wide` makes `narrow` redundant. Shared subscriptions need identical filters, because the broker distributes
 * messages separately for each filter. */
static bool covers(const struct program_subscription *wide, const struct program_subscription *narrow)
{
    if (wide->connector != narrow->connector || !text_equal(wide->share, narrow->share)) return false;
    return text_equal(wide->filter, narrow->filter) ||
           (wide->share.length == 0 && wide->topics->covers(wide->filter, narrow->filter));
}

bool program_subscription_covers(const struct program_subscription *subscription, const struct program_from *from)
{
    struct program_subscription own = subscription_of(from, subscription->topics);
    return covers(subscription, &own);
}

static void merge_subscription(struct program_subscription *wide, const struct program_subscription *covered)
{
    if (wide->delivery < covered->delivery) wide->delivery = covered->delivery;
    if (wide->start_ms == 0 || (covered->start_ms != 0 && covered->start_ms < wide->start_ms))
        wide->start_ms = covered->start_ms;
    wide->is_table_only &= covered->is_table_only;
}

/* Adds a subscription, or raises the QoS of an identical one. Returns the new count. */
static uint32_t add_subscription(struct program_subscription *all, uint32_t count, struct program_subscription added)
{
    uint32_t at = 0;
    while (at < count && !(covers(&all[at], &added) && text_equal(all[at].filter, added.filter))) at++;
    if (at == count) all[at] = added;
    merge_subscription(&all[at], &added);
    return count + (at == count);
}

static bool remove_if_covered(struct program_subscription *all, uint32_t count, uint32_t index)
{
    for (uint32_t i = 0; i < count; i++) {
        if (i == index || !covers(&all[i], &all[index])) continue;
        merge_subscription(&all[i], &all[index]);
        memmove(&all[index], &all[index + 1], (count - index - 1) * sizeof *all);
        return true;
    }
    return false;
}

static uint32_t add_sources(const struct program *program, struct program_subscription *all, uint32_t count,
                            bool are_queries)
{
    for (uint32_t s = 0; s < program->streams_count; s++)
        for (uint32_t i = 0; i < program->streams[s].inputs_count; i++) {
            const struct program_input *input = &program->streams[s].inputs[i];
            if (input->kind == PROGRAM_INPUT_FROM && (input->from.query.length > 0) == are_queries)
                count = add_subscription(
                    all, count, subscription_of(&input->from, program->connectors[input->from.connector].topics));
        }
    return count;
}

struct program_subscription *program_subscriptions(const struct program *program, uint32_t *count)
{
    uint32_t inputs = 0;
    for (uint32_t s = 0; s < program->streams_count; s++) inputs += program->streams[s].inputs_count;
    struct program_subscription *all = mem_zalloc_array(inputs + 1, sizeof *all);
    uint32_t found = add_sources(program, all, 0, false);
    for (uint32_t i = 0; i < found;)
        if (remove_if_covered(all, found, i))
            found--;
        else
            i++;
    *count = add_sources(program, all, found, true);
    return all;
}

const char *const program_time_units[PROGRAM_TIME_UNITS] = {
    [PROGRAM_TIME_MS] = "ms", [PROGRAM_TIME_S] = "s", [PROGRAM_TIME_US] = "us", [PROGRAM_TIME_NS] = "ns"};

enum program_time_unit program_find_time_unit(struct text name)
{
    enum program_time_unit unit = 0;
    while (unit < PROGRAM_TIME_UNITS && !text_is(name, program_time_units[unit])) unit++;
    return unit;
}

/* Message routing. Maps a route (connection) and topic to the program's sources, and an event type to the streams that
 * read it. */

#include "common/base/mem.h"
#include "common/base/topic.h"
#include "worker/engine/streams.h"

/* ---- Sources and feeds ---- */
#define SOURCE_ID_BIT UINT64_C(2) /* Set in every source id to distinguish it from 0, 1 and connector-scoped ids. */
/* Returns a 63-bit hash of the source's connector name, topic filter and share name. */
static uint64_t source_id(const struct program *program, const struct program_from *from)
{
    return (text_hash(text_hash(text_hash(BYTES_HASH_SEED, program->connectors[from->connector].name), from->topic), from->share) | SOURCE_ID_BIT) & INT64_MAX;
}

/* Returns true if both sources always match and accept the same events. */
static bool is_same_source(const struct source *a, const struct source *b)
{
    const struct program_from *x = a->from, *y = b->from;
    return a->id == b->id && a->type == b->type && x->naming == y->naming && x->type_path == y->type_path && x->is_value == y->is_value;
}

static void add_source(struct pipeline *p, uint32_t stream, const struct program_input *input)
{
    struct source *source = &p->sources[p->sources_count++];
    uint32_t i = 0;
    *source = (struct source){ .from = &input->from, .stream = stream, .type = input->type, .id = source_id(p->program, &input->from),
                               .route = input->from.connector };
    while (i < p->counted_count && !is_same_source(p->counted[i], source)) i++;
    if (i == p->counted_count) p->counted[p->counted_count++] = source;
    source->same = p->counted[i];
}

static void collect_sources(struct pipeline *p)
{
    const struct program *program = p->program;
    uint32_t inputs = 0;
    p->inputs_first = mem_zalloc_array(program->streams_count + 1, sizeof *p->inputs_first);
    for (uint32_t s = 0; s < program->streams_count; s++) {
        p->inputs_first[s] = inputs;
        inputs += program->streams[s].inputs_count;
    }
    p->source_of_input = mem_zalloc_array(inputs + 1, sizeof *p->source_of_input);
    p->sources = mem_zalloc_array(inputs + 1, sizeof *p->sources);
    p->counted = mem_zalloc_array(inputs + 1, sizeof(struct source *));
    for (uint32_t s = 0; s < program->streams_count; s++) {
        for (uint32_t i = 0; i < program->streams[s].inputs_count; i++) {
            const struct program_input *input = &program->streams[s].inputs[i];
            bool is_from = input->kind == PROGRAM_INPUT_FROM;
            p->source_of_input[p->inputs_first[s] + i] = is_from ? p->sources_count : PROGRAM_NONE;
            if (is_from) add_source(p, s, input);
        }
    }
}

bool routes_ask_first(const struct pipeline *p, uint32_t stream, uint32_t index)
{
    const struct program_stream *of = &p->program->streams[stream];
    const struct program_input *input = &of->inputs[index];
    bool is_event = input->kind == PROGRAM_INPUT_FROM || input->kind == PROGRAM_INPUT_TYPE;
    if (!is_event || input->code.count > 0 || input->enters > 0 || p->options.on_reason != NULL) return false;
    return of->operators_count > 0 && of->operators[0].kind == OPERATOR_WHERE && of->operators[0].predicate != PROGRAM_NONE;
}

static struct feed feed_of(const struct pipeline *p, const struct program_feed *from)
{
    const struct program_stream *stream = &p->program->streams[from->stream];
    const struct program_input *input = &stream->inputs[from->input];
    uint32_t source = p->source_of_input[p->inputs_first[from->stream] + from->input];
    bool is_where = routes_ask_first(p, from->stream, from->input);
    return (struct feed){ .stream = from->stream, .at = from->input, .enters = input->enters + is_where, .type = input->type,
                          .source = source == PROGRAM_NONE ? NULL : &p->sources[source],
                          .input = input->code.count > 0 ? input : NULL,
                          .where = is_where ? predicate_get(p->predicates, stream->operators[0].predicate) : NULL };
}

static void collect_feeds(struct pipeline *p)
{
    const struct program *program = p->program;
    uint32_t inputs = 0;
    for (uint32_t s = 0; s < program->streams_count; s++) inputs += program->streams[s].inputs_count;
    p->feeds = mem_zalloc_array(inputs + 1, sizeof *p->feeds);
    for (uint32_t s = 0; s < program->streams_count; s++)
        for (uint32_t i = 0; i < program->streams[s].inputs_count; i++) {
            struct program_feed feed = { .stream = s, .input = program_input_at(&program->streams[s], i) };
            enum program_input_kind kind = program->streams[s].inputs[feed.input].kind;
            if (kind == PROGRAM_INPUT_FROM || kind == PROGRAM_INPUT_TYPE) p->feeds[p->feeds_count++] = feed_of(p, &feed);
        }
}

static void collect_routes(struct pipeline *p)
{
    const struct program *program = p->program;
    p->routes = mem_zalloc_array(program->types_count + 1, sizeof *p->routes);
    for (uint32_t t = 0; t < program->types_count; t++) {
        const struct program_type *type = &program->types[t];
        struct type_route *route = &p->routes[t];
        *route = (struct type_route){ .type = type->name, .feeds_count = type->feeds_count };
        route->feeds = mem_zalloc_array(type->feeds_count + 1, sizeof *route->feeds);
        for (uint32_t i = 0; i < type->feeds_count; i++) route->feeds[i] = feed_of(p, &type->feeds[i]);
        route->index = p->options.on_reason != NULL ? NULL : feed_index_create(&p->vm, p->predicates, type);
    }
}

void routes_close(struct pipeline *p)
{
    free(p->sources);
    free(p->counted);
    free(p->source_of_input);
    free(p->inputs_first);
    free(p->subscriptions);
    free(p->origins);
    free(p->feeds);
    text_builder_free(&p->matched_topic);
    for (uint32_t i = 0; p->routes != NULL && i < p->program->types_count; i++) {
        free(p->routes[i].feeds);
        feed_index_free(p->routes[i].index);
    }
    free(p->routes);
}

/* ---- Subscriptions ---- */
const struct program_subscription *pipeline_subscriptions(const struct pipeline *p, uint32_t *count)
{
    *count = p->subscriptions_count;
    return p->subscriptions;
}

void pipeline_set_route(struct pipeline *p, uint32_t subscription, uint32_t route, uint32_t broker)
{
    for (uint32_t i = 0; i < p->sources_count; i++) {
        if (!program_subscription_brings(&p->subscriptions[subscription], p->sources[i].from)) continue;
        p->sources[i].route = route;
        p->sources[i].broker = broker;
    }
    p->has_routes = true;
}

void pipeline_set_former(struct pipeline *p, uint32_t route, struct text filter, uint32_t former)
{
    for (uint32_t i = 0; i < p->sources_count; i++) {
        struct source *source = &p->sources[i];
        bool is_known = source->former_routes > 0 && source->former_route == former;
        if (source->route != route || is_known || !topic_filter_covers(filter, source->from->topic)) continue;
        source->former_route = former;
        source->former_routes++;
    }
}

void pipeline_set_origins(struct pipeline *p, const uint32_t *origins, uint32_t count)
{
    p->origins = memcpy(mem_realloc_array(p->origins, count + 1, sizeof *origins), origins, count * sizeof *origins);
    p->origins_count = count;
}

bool pipeline_is_subscribed(const struct pipeline *p, uint32_t connector, struct text topic)
{
    for (uint32_t i = 0; i < p->subscriptions_count; i++)
        if (p->subscriptions[i].connector == connector && topic_matches(p->subscriptions[i].filter, topic)) return true;
    return false;
}

void routes_open(struct pipeline *p)
{
    collect_sources(p);
    p->subscriptions = program_subscriptions(p->program, &p->subscriptions_count);
    collect_routes(p);
    collect_feeds(p);
    routes_mark_sources(p, PIPELINE_INJECTED, text_slice(NULL, 0));
}

/* ---- Matching a message to sources ---- */
/* If two connectors subscribe to the same topic, the topic alone does not identify a message's sources. The route id is
 * then scoped to the connector by a hash of its name in the upper 32 bits. */
#define CONNECTOR_SHIFT 32
static uint64_t narrow_id(const struct pipeline *p, const struct source *source)
{
    uint64_t connector = text_hash(BYTES_HASH_SEED, p->program->connectors[source->from->connector].name) >> (CONNECTOR_SHIFT + 1) | 1;
    return connector << CONNECTOR_SHIFT | (uint32_t)(source->id & ~SOURCE_ID_BIT);
}
static bool is_topic_shared(const struct pipeline *p, uint32_t connector)
{
    for (const struct source *other = p->sources, *end = other + p->sources_count; other < end; other++)
        if (other->from->connector != connector && !other->is_matched && topic_matches(other->from->topic, text_builder_view(&p->matched_topic))) return true;
    return false;
}
const struct source *routes_next_way(const struct pipeline *p, const struct source *before)
{
    const struct source *next = NULL;
    if (p->matched_route == PIPELINE_INJECTED || (before != NULL && before->route == p->matched_route)) return NULL;
    for (const struct source *source = p->sources, *end = source + p->sources_count; source < end; source++) {
        if (!source->is_matched) continue;
        /* The arrival route matched, so no other route is involved. */
        if (source->route == p->matched_route) return source;
        if ((before == NULL || source->route > before->route) && (next == NULL || source->route < next->route)) next = source;
    }
    return next;
}
uint64_t routes_name_of_way(const struct pipeline *p, const struct source *way)
{
    if (way == NULL) return 0;
    return is_topic_shared(p, way->from->connector) ? narrow_id(p, way) : way->id;
}
static uint32_t route_of_narrow(const struct pipeline *p, uint64_t id, struct text topic)
{
    uint32_t route = PIPELINE_NO_ROUTE;
    for (const struct source *source = p->sources, *end = source + p->sources_count; source < end; source++) {
        uint64_t own = narrow_id(p, source);
        if (own == id) return source->route;
        if (own >> CONNECTOR_SHIFT == id >> CONNECTOR_SHIFT && topic_matches(source->from->topic, topic)) route = source->route;
    }
    return route;
}
uint32_t routes_route_of_source(const struct pipeline *p, uint64_t id, struct text topic)
{
    if (id == 0) return PIPELINE_INJECTED;
    if (id > 1 && (id & SOURCE_ID_BIT) == 0) return route_of_narrow(p, id, topic);
    for (uint32_t i = 0; i < p->sources_count; i++)
        if (p->sources[i].id == id) return p->sources[i].route;
    return PIPELINE_UNKNOWN_ROUTE;
}

/* Returns the sequence number field of the first matched source that has one, or PROGRAM_NONE. */
static uint32_t sequence_field(const struct pipeline *p)
{
    for (uint32_t i = 0; i < p->sources_count; i++)
        if (p->sources[i].is_matched && p->sources[i].from->sequence_path != PROGRAM_NONE)
            return p->program->paths[p->sources[i].from->sequence_path].field;
    return PROGRAM_NONE;
}

/* Collects the distinct matched sources and determines the default event type. A message without an explicit type has
 * type X for each matched source `X.from`. */
static void find_plain(struct pipeline *p)
{
    uint32_t type = PROGRAM_NONE;
    bool is_one = true;
    p->has_own_rules = false;
    p->counted_count = 0;
    for (uint32_t i = 0; i < p->sources_count; i++) {
        struct source *source = &p->sources[i];
        if (!source->is_matched) continue;
        if (source->same == source) p->counted[p->counted_count++] = source;
        p->has_own_rules |= source->from->naming != PROGRAM_NAMED_AS_USUAL || source->from->is_value;
        is_one &= type == PROGRAM_NONE || type == source->type;
        type = source->type;
    }
    p->plain = is_one && type != PROGRAM_NONE ? &p->routes[type] : NULL;
}

/* Returns true if the source gets its copy of a message queued for the previous program version from a different
 * route. */
static bool has_former_copy(const struct source *source, uint32_t route)
{
    return route != PIPELINE_INJECTED && source->former_routes == 1 && source->former_route != route;
}

static bool is_from_elsewhere(const struct pipeline *p, const struct source *source, uint32_t route)
{
    return route < p->origins_count && p->origins[route] != p->origins[source->route];
}

/* Marks the sources that match the message and returns true if there are any. `is_leftover` means that only a previous
 * program version subscribed to the message on this route. */
static bool mark_sources_of(struct pipeline *p, uint32_t route, struct text topic, bool is_left)
{
    bool has_matched = false;
    for (uint32_t i = 0; i < p->sources_count; i++) {
        struct source *source = &p->sources[i];
        bool may_take = is_left ? !has_former_copy(source, route) && !is_from_elsewhere(p, source, route) : source->route == route;
        source->is_matched = may_take && topic_matches(source->from->topic, topic);
        has_matched |= source->is_matched;
    }
    return has_matched;
}

/* Marks the sources that receive an earlier copy of the message. Overlapping filters use separate routes, so each gets
 * a copy. Streams that read by event type must accept only the first copy. */
static void mark_earlier(struct pipeline *p, uint32_t route, struct text topic)
{
    uint32_t broker = PROGRAM_NONE;
    for (uint32_t i = 0; i < p->sources_count; i++)
        if (p->sources[i].is_matched && p->sources[i].route == route) broker = p->sources[i].broker;
    for (uint32_t i = 0; i < p->sources_count; i++) {
        struct source *source = &p->sources[i];
        bool has_copy = broker == PROGRAM_NONE ? has_former_copy(source, route) && !is_from_elsewhere(p, source, route)
                                               : source->broker == broker && source->route < route;
        source->is_earlier = has_copy && topic_matches(source->from->topic, topic);
        p->has_own_rules |= source->is_earlier;
    }
}

void routes_mark_sources(struct pipeline *p, uint32_t route, struct text topic)
{
    bool is_injected = route == PIPELINE_INJECTED;
    for (uint32_t i = 0; is_injected && i < p->sources_count; i++) p->sources[i].is_matched = true;
    p->has_matched = is_injected || mark_sources_of(p, route, topic, false) || (p->has_routes && mark_sources_of(p, route, topic, true));
    p->sequence_field = is_injected ? PROGRAM_NONE : sequence_field(p);
    p->matched_route = route;
    text_builder_clear(&p->matched_topic);
    text_append(&p->matched_topic, topic);
    find_plain(p);
    if (p->has_routes) mark_earlier(p, route, topic);
}

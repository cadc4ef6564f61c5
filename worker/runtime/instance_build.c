/* Builds an instance from its assignment. This compiles the program, resolves parameters and assigns connectors to
 * channels. The code runs on the thread pool and must not use an event loop. */

#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/base/topic.h"
#include "worker/replication/standby.h"
#include "worker/replication/standby_link.h"
#include "worker/replication/journal.h"
#include "worker/runtime/trace.h"
#include "worker/connectors/mqtt/options.h"

/* After this many outputs, the engine yields so that they can be sent and other pipelines can run. */
#define OUTPUTS_AT_ONCE 10000u

struct build_context {
    struct instance *instance;
    const struct instance_spec *spec;
    struct text_builder *why;
};

/* ---- Compilation ---- */
static void why_from_diagnostics(struct text_builder *why, const struct diag_list *diagnostics)
{
    for (uint32_t i = 0; i < diagnostics->count; i++) {
        const struct diag *d = &diagnostics->items[i];
        if (d->severity != DIAG_ERROR) continue;
        text_append_format(why, "line %u, column %u: %s %s", d->line, d->column, d->code, d->message);
        return;
    }
    text_append_cstr(why, "the program does not compile");
}
static void vpl_connectors_free(struct vpl_connector *connectors, size_t count)
{
    for (size_t i = 0; i < count; i++) free((void *)(uintptr_t)connectors[i].params);
    free(connectors);
}
static struct vpl_connector *vpl_connectors_of(const struct run_assignment *spec)
{
    struct vpl_connector *connectors = mem_zalloc_array(spec->connectors_count + 1, sizeof *connectors);
    for (size_t i = 0; i < spec->connectors_count; i++) {
        const struct connector_def *from = &spec->connectors[i];
        struct program_param *params = mem_zalloc_array(from->params_count + 1, sizeof *params);
        for (size_t k = 0; k < from->params_count; k++)
            params[k] =
                (struct program_param){.name = text_of(from->params[k].name), .value = text_of(from->params[k].value)};
        connectors[i] = (struct vpl_connector){.name = text_of(from->name),
                                               .kind = text_of(from->type),
                                               .params = params,
                                               .params_count = (uint32_t)from->params_count};
    }
    return connectors;
}
static int make_program(struct build_context *build)
{
    const struct run_assignment *spec = build->spec->spec;
    OWNED(diag_list) diagnostics = {0};
    struct vpl_connector *connectors = vpl_connectors_of(spec);
    struct vpl_options options = {.mode = build->spec->is_local ? VPL_RUN : VPL_DEPLOY,
                                  .connectors = connectors,
                                  .connectors_count = spec->connectors_count,
                                  .files = build->spec->files,
                                  .was_accepted = !build->spec->is_local,
                                  .has_clauses = true};
    struct pipeline_options pipeline_options = {.on_output = instance_on_output,
                                                .self = build->instance,
                                                .partition_key = build->instance->partition_key,
                                                .replica = spec->replica,
                                                .replicas = build->instance->partition_replicas,
                                                .outputs_per_advance = OUTPUTS_AT_ONCE,
                                                .seed = rng_seed_from_system()};
    int rc = vpl_compile(&build->instance->program, text_of(spec->source), &options, &diagnostics);
    if (rc == 0)
        rc = pipeline_create(&build->instance->pipeline, build->instance->program, &pipeline_options, &diagnostics);
    if (rc != 0) why_from_diagnostics(build->why, &diagnostics);
    build->instance->is_stateful = rc == 0 && pipeline_is_stateful(build->instance->pipeline);
    vpl_connectors_free(connectors, spec->connectors_count);
    return rc;
}

/* ---- Connection classes ---- */
static const struct connection_class *const classes[] = {&mqtt_native_class, &mqtt_paho_class, &http_class,
                                                         &console_class, &file_class};

/* Returns the matching class, or NULL. A NULL client selects the type's default class. */
static const struct connection_class *class_find(struct text type, const char *client)
{
    for (size_t i = 0; i < ARRAY_COUNT(classes); i++)
        if (text_is(type, classes[i]->type) && (client == NULL || strcmp(client, classes[i]->client) == 0))
            return classes[i];
    return NULL;
}
/* Returns the list of connector types for error messages. */
static const char *class_types(void)
{
    return "mqtt, http, console, file";
}

/* ---- Channels ---- */
static void channel_free(struct channel *channel)
{
    for (uint32_t i = 0; i < channel->filters_count; i++) free(channel->filters[i].filter);
    free(channel->filters);
    for (uint32_t i = 0; i < channel->previous_filters_count; i++) free(channel->previous_filters[i]);
    free(channel->previous_filters);
    free(channel->name);
    free(channel->client_id);
    free(channel->last_error);
    text_builder_free(&channel->dead_letters);
    gap_watch_free(&channel->sequence);
    dedup_window_free(&channel->dedup);
    connector_params_free(&channel->params);
}
/* Appends a channel and takes ownership of `params`. This reallocates the array, so it is allowed only before
 * instance_open. */
static struct channel *channel_add(struct instance *instance, const struct connection_class *class,
                                   struct connector_params params, struct text name)
{
    char *copy = mem_strndup(name.data, name.length);
    instance->channels =
        mem_realloc_array(instance->channels, instance->channels_count + 1, sizeof *instance->channels);
    struct channel *channel = &instance->channels[instance->channels_count];
    *channel = (struct channel){.instance = instance,
                                .index = instance->channels_count,
                                .first = instance->channels_count,
                                .class = class,
                                .params = params,
                                .name = copy,
                                .may_connect = true};
    instance->channels_count++;
    return channel;
}
/* Finds a channel to share. Connectors share a channel if they differ only in per-topic parameters. */
static uint32_t channel_find(const struct instance *instance, const struct connection_class *class,
                             const struct connector_params *params)
{
    static const char *const topic_params[] = {PROGRAM_TOPIC_PARAMS, NULL};
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (instance->channels[i].class == class &&
            connector_params_equal(&instance->channels[i].params, params, topic_params))
            return i;
    return PROGRAM_NONE;
}
static int make_channel(struct build_context *build, struct text name, struct text type,
                        const struct program_param *params, uint32_t params_count, uint32_t *out)
{
    struct connector_params resolved = {0};
    int rc = 0;
    text_append_format(build->why, "connector %.*s: ", TEXT_ARGS(name));
    for (uint32_t i = 0; i < params_count && rc == 0; i++)
        rc = connector_params_add(&resolved, params[i].name, params[i].value, build->spec->secrets_dir, build->why);
    const struct connection_class *class = class_find(type, connector_param(&resolved, "client", NULL));
    if (rc == 0 && (class == NULL || (class->is_local_only && !build->spec->is_local))) {
        text_append_format(build->why, "type %.*s is not supported here; known types: %s", TEXT_ARGS(type),
                           class_types());
        rc = ERR_UNSUPPORTED;
    }
    if (rc == 0) {
        text_builder_clear(build->why);
        *out = channel_find(build->instance, class, &resolved);
    }
    if (rc == 0 && *out == PROGRAM_NONE)
        *out = channel_add(build->instance, class, resolved, name)->index;
    else
        connector_params_free(&resolved);
    return rc;
}
static int make_channels(struct build_context *build)
{
    struct instance *instance = build->instance;
    const struct program *program = instance->program;
    instance->channel_of_connector =
        mem_zalloc_array(program->connectors_count + 1, sizeof *instance->channel_of_connector);
    for (uint32_t i = 0; i < program->connectors_count; i++) {
        const struct program_connector *c = &program->connectors[i];
        int rc = make_channel(build, c->name, c->kind, c->params, c->params_count, &instance->channel_of_connector[i]);
        if (rc != 0) return rc;
    }
    instance->terminal_channel = PROGRAM_NONE;
    for (uint32_t i = 0; build->spec->is_local && i < program->streams_count; i++)
        if (program->streams[i].is_terminal)
            return make_channel(build, TEXT("stdout"), TEXT("console"), NULL, 0, &instance->terminal_channel);
    return 0;
}

static void count_sinks(struct instance *instance)
{
    const struct program *program = instance->program;
    uint32_t before = PROGRAM_NONE;
    for (uint32_t i = 0; i < program->streams_count; i++)
        for (uint32_t k = 0; k < program->streams[i].operators_count; k++) {
            const struct program_operator *operator= & program->streams[i].operators[k];
            if (operator->kind != OPERATOR_TO) continue;
            uint32_t first = instance->channel_of_connector[operator->sink.connector];
            instance->has_several_sinks |= before != PROGRAM_NONE && before != first;
            before = first;
            if (operator->sink.qos<2) continue;
            for (uint32_t j = first; j < instance->channels_count; j++)
                instance->channels[j].qos_2_sinks += instance->channels[j].first == first;
        }
}

/* ---- Subscriptions ---- */
/* Appends the $share prefix if needed. Replicas without a partition key use a shared subscription, whose name is based
 * on the instance name without the "#replica" suffix. */
static void append_share(struct text_builder *filter, bool is_one_of_many, const struct run_assignment *spec,
                         struct text share)
{
    const char *number = strrchr(spec->name, '#');
    int length = (int)(number == NULL ? strlen(spec->name) : (size_t)(number - spec->name));
    if (share.length > 0)
        text_append_format(filter, "$share/%.*s/", TEXT_ARGS(share));
    else if (is_one_of_many)
        text_append_format(filter, "$share/perun-%s-%.*s/", spec->group, length, spec->name);
}
static bool overlaps(const struct program_subscription *all, const uint32_t *channels, uint32_t index, uint32_t channel)
{
    for (uint32_t i = 0; i < index; i++)
        if (channels[i] == channel && topic_filters_overlap(all[i].filter, all[index].filter)) return true;
    return false;
}
/* Chooses a channel for a subscription. Overlapping filters need separate connections. If a message matches several
 * filters, a broker may send one copy or one per filter, without always identifying the filter (MQTT 3.1.1 and 5,
 * section 3.3.4). Returns PROGRAM_NONE if too many connections would be needed. */
static uint32_t channel_for(struct instance *instance, const struct program_subscription *all, const uint32_t *channels,
                            uint32_t index)
{
    uint32_t first = instance->channel_of_connector[all[index].connector], count = 0;
    for (uint32_t i = first; i < instance->channels_count; i++) {
        if (instance->channels[i].first != first) continue;
        if (!overlaps(all, channels, index, i)) return i;
        count++;
    }
    if (count >= LIMIT_OVERLAPPING_FILTERS_MAX) return PROGRAM_NONE;
    const struct channel *like = &instance->channels[first];
    struct channel *channel =
        channel_add(instance, like->class, connector_params_copy(&like->params), text_of(like->name));
    channel->first = first;
    return channel->index;
}
static int make_filters(struct build_context *build)
{
    struct instance *instance = build->instance;
    uint32_t count;
    const struct program_subscription *all = pipeline_subscriptions(instance->pipeline, &count);
    uint32_t *channels = instance->channel_of_subscription = mem_zalloc_array(count + 1, sizeof *channels);
    int rc = 0;
    for (uint32_t i = 0; i < count && rc == 0; i++) {
        struct text_builder filter = {0};
        channels[i] = channel_for(instance, all, channels, i);
        if (channels[i] == PROGRAM_NONE) {
            text_append_format(build->why,
                               "topic filter \"%.*s\" overlaps with %u others, and each needs its own connection; "
                               "replace some of them with one wider filter",
                               TEXT_ARGS(all[i].filter), LIMIT_OVERLAPPING_FILTERS_MAX);
            rc = ERR_TOO_BIG;
            continue;
        }
        struct channel *channel = &instance->channels[channels[i]];
        if (!channel->class->is_source) {
            text_append_format(build->why, "connector %s cannot be a source", channel->name);
            rc = ERR_UNSUPPORTED;
            continue;
        }
        append_share(&filter, instance->is_load_balanced, build->spec->spec, all[i].share);
        text_append(&filter, all[i].filter);
        channel->filters = mem_realloc_array(channel->filters, channel->filters_count + 1, sizeof *channel->filters);
        channel->filters[channel->filters_count++] =
            (struct connection_filter){.filter = text_builder_take(&filter), .qos = all[i].qos};
        pipeline_set_route(instance->pipeline, i, channels[i], channel->first);
    }
    return rc;
}

/* ---- Broker sessions ---- */
/* A broker identifies a session by its client id and allows one connection per id. The id is derived from the pipeline
 * id, so that later versions find the session on any worker, even if connectors are renamed.
 *
 * If a program needs several sessions, a hash of the address and user is appended, because two addresses may lead to
 * one broker. Sessions with the same address and user are distinguished by a hash of their filters. Messages queued for
 * one filter then cannot reach the streams of another. */
struct session_key { /* All hashes are 0 if the channel is not a source. */
    uint32_t address, broker, filters;
};
static uint32_t hash_of(struct text_builder *text)
{
    uint64_t hash = bytes_hash(BYTES_HASH_SEED, text_builder_cstr(text), text->length);
    text_builder_free(text);
    return (uint32_t)(hash ^ hash >> 32) | 1;
}
static struct session_key session_key_of(const struct channel *channel)
{
    OWNED(mqtt_options) options = {0};
    struct text_builder address = {0}, broker = {0}, filters = {0};
    if (channel->filters_count == 0) return (struct session_key){0};
    if (mqtt_options_read(&options, &channel->params, &broker) == 0) {
        text_append_cstr(&address, options.address);
        text_append_format(&broker, "%s %s", options.address, options.username == NULL ? "" : options.username);
    }
    for (uint32_t i = 0; i < channel->filters_count; i++)
        text_append_format(&filters, "%s ", channel->filters[i].filter);
    return (struct session_key){hash_of(&address), hash_of(&broker), hash_of(&filters)};
}
static void append_session(struct text_builder *id, const struct session_key *keys, uint32_t count, uint32_t index)
{
    uint32_t at_others = 0, at_this = 0, same_before = 0;
    for (uint32_t i = 0; i < count; i++) {
        bool is_same_broker = keys[i].broker == keys[index].broker;
        at_others += keys[i].broker != 0 && !is_same_broker;
        at_this += is_same_broker;
        same_before += is_same_broker && i < index && keys[i].filters == keys[index].filters;
    }
    if (at_others > 0) text_append_format(id, "-%08x", keys[index].broker);
    if (at_this > 1) text_append_format(id, "-%08x", keys[index].filters);
    if (same_before > 0) text_append_format(id, "-%u", same_before + 1);
}
static bool has_persistent_session(const struct channel *channel)
{
    OWNED(text_builder) why = {0};
    bool is_clean = false, has_acknowledged = false;
    for (uint32_t i = 0; i < channel->filters_count; i++) has_acknowledged |= channel->filters[i].qos > 0;
    bool is_known = connector_param_bool(&channel->params, "clean", false, &is_clean, &why) == 0;
    return has_acknowledged && is_known && !is_clean;
}
static void make_sessions(const struct build_context *build)
{
    struct instance *instance = build->instance;
    struct session_key *keys = mem_zalloc_array(instance->channels_count + 1, sizeof *keys);
    uint32_t sources = 0;
    for (uint32_t i = 0; i < instance->channels_count; i++)
        sources |= (keys[i] = session_key_of(&instance->channels[i])).broker;
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        struct channel *channel = &instance->channels[i];
        struct text_builder id = {0};
        const char *prefix = connector_param(&channel->params, "client_id", NULL);
        bool is_given = prefix != NULL && build->spec->is_local;
        text_append_cstr(&id, prefix == NULL ? "perun" : prefix);
        if (!is_given) text_append_format(&id, "-%s", build->spec->spec->pipeline_id);
        if (keys[i].broker != 0)
            append_session(&id, keys, instance->channels_count, i);
        else if (!is_given || sources != 0 || i > 0)
            text_append_format(&id, "-to-%s", channel->name);
        channel->client_id = text_builder_take(&id);
        channel->address = keys[i].address;
        channel->origin = channel->broker = keys[i].broker;
        channel->is_persistent = has_persistent_session(channel);
        channel->has_session = channel->is_persistent && build->spec->spec->has_run;
    }
    free(keys);
}
static void set_origins(struct instance *instance)
{
    uint32_t *origins = mem_zalloc_array(instance->channels_count + 1, sizeof *origins);
    for (uint32_t i = 0; i < instance->channels_count; i++) origins[i] = instance->channels[i].origin;
    pipeline_set_origins(instance->pipeline, origins, instance->channels_count);
    free(origins);
}
uint64_t instance_sessions_lost(const struct instance *instance)
{
    uint64_t sum = 0;
    for (uint32_t i = 0; i < instance->channels_count; i++)
        sum += atomic_load_explicit(&instance->channels[i].sessions_lost, memory_order_relaxed);
    return sum;
}

static void channel_add_previous_filter(struct channel *channel, const char *filter)
{
    for (uint32_t i = 0; i < channel->filters_count; i++)
        if (strcmp(channel->filters[i].filter, filter) == 0) return;
    for (uint32_t i = 0; i < channel->previous_filters_count; i++)
        if (strcmp(channel->previous_filters[i], filter) == 0) return;
    channel->previous_filters = mem_realloc_array(channel->previous_filters, channel->previous_filters_count + 1,
                                                  sizeof *channel->previous_filters);
    channel->previous_filters[channel->previous_filters_count++] = mem_strdup(filter);
}
void channel_retire_filters(struct channel *channel)
{
    struct connection_filter *filters = channel->filters;
    uint32_t count = channel->filters_count;
    channel->filters = NULL;
    channel->filters_count = 0;
    for (uint32_t i = 0; i < count; i++) {
        channel_add_previous_filter(channel, filters[i].filter);
        free(filters[i].filter);
    }
    free(filters);
}
/* Returns the channel with the same client id as `before`, or adds a retired channel. The address is ignored, because
 * two addresses may lead to the same broker and therefore to the same session. */
static struct channel *channel_with_session(struct instance *instance, const struct channel *before)
{
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (instance->channels[i].class->is_source && strcmp(instance->channels[i].client_id, before->client_id) == 0)
            return &instance->channels[i];
    struct channel *channel =
        channel_add(instance, before->class, connector_params_copy(&before->params), text_of(before->name));
    channel->client_id = mem_strdup(before->client_id);
    channel->address = before->address;
    channel->broker = before->broker;
    channel->is_persistent = before->is_persistent;
    channel->is_retired = true;
    return channel;
}
static struct text without_share(const char *filter)
{
    struct text rest = text_of(filter), share;
    if (text_starts_with(rest, "$share/") && text_cut(text_slice(rest.data + 7, rest.length - 7), '/', &share, &rest))
        return rest;
    return text_of(filter);
}
/* Routes the messages that the session of `channel` queued for the filters of `from` to the identical current
 * subscriptions, even if those now use another channel. */
static void inherit_queued(struct instance *next, const struct channel *channel, const struct channel *from)
{
    for (uint32_t k = 0; k < next->channels_count; k++) {
        const struct channel *successor = &next->channels[k];
        for (uint32_t i = 0; i < successor->filters_count; i++)
            for (uint32_t j = 0; j < from->filters_count; j++)
                if (from->filters[j].qos > 0 && strcmp(successor->filters[i].filter, from->filters[j].filter) == 0)
                    pipeline_set_previous_route(next->pipeline, k, without_share(successor->filters[i].filter),
                                                channel->index);
    }
}
/* Returns the first source channel with this broker, or else the first with this name, or NULL. */
static const struct channel *find_source(const struct instance *instance, uint32_t broker, const char *name)
{
    const struct channel *named = NULL;
    for (const struct channel *channel = instance->channels, *end = channel + instance->channels_count; channel < end;
         channel++) {
        if (channel->filters_count == 0) continue;
        if (channel->broker == broker) return channel;
        if (named == NULL && strcmp(channel->name, name) == 0) named = channel;
    }
    return named;
}
static const struct channel *source_of(const struct instance *instance, const struct program_input *input)
{
    return input->kind == PROGRAM_INPUT_FROM
               ? &instance->channels[instance->channel_of_connector[input->from.connector]]
               : NULL;
}
/* Finds a stream input that previously read from the broker `origin` and returns its new channel, or NULL. */
static const struct channel *find_replacement_source(const struct instance *next, const struct instance *before,
                                                     uint32_t origin)
{
    const struct program *old = before->program, *program = next->program;
    for (const struct program_stream *was = old->streams; was < old->streams + old->streams_count; was++)
        for (uint32_t i = 0; i < was->inputs_count; i++) {
            const struct channel *read = source_of(before, &was->inputs[i]);
            const struct program_stream *stream =
                read == NULL || read->broker != origin ? NULL : program_stream_find(program, was->name);
            if (stream != NULL && i < stream->inputs_count && source_of(next, &stream->inputs[i]) != NULL)
                return source_of(next, &stream->inputs[i]);
        }
    return NULL;
}
/* Returns the broker whose streams receive the messages left in the session of `from`. In order of preference:
 * 1. The same broker and user.
 * 2. The same connector at its new address.
 * 3. The connector that the same streams now read from.
 * 4. A user of the same broker that the update adds. */
static uint32_t origin_of(const struct instance *next, const struct instance *before, const struct channel *from)
{
    const struct channel *owner = find_source(before, from->origin, from->name);
    const struct channel *successor = find_source(next, from->origin, owner == NULL ? from->name : owner->name);
    if (successor == NULL) successor = find_replacement_source(next, before, from->origin);
    for (const struct channel *channel = next->channels, *end = channel + next->channels_count;
         successor == NULL && channel < end; channel++)
        if (channel->filters_count > 0 && channel->address == from->address &&
            find_source(before, channel->broker, channel->name) == NULL)
            successor = channel;
    return successor == NULL ? from->origin : successor->broker;
}
void instance_inherit(struct instance *next, const struct instance *before, uint64_t sessions_reported)
{
    uint64_t lost = instance_sessions_lost(before);
    if (lost > sessions_reported && next->channels_count > 0)
        atomic_fetch_add_explicit(&next->channels[0].sessions_lost, lost - sessions_reported, memory_order_relaxed);
    for (uint32_t k = 0; k < before->channels_count; k++) {
        const struct channel *from = &before->channels[k];
        if (from->filters_count + from->previous_filters_count == 0 || (from->is_retired && from->is_drained)) continue;
        struct channel *channel = channel_with_session(next, from);
        if (channel->is_retired) channel->origin = origin_of(next, before, from);
        /* A different broker is not expected to have the session. */
        bool is_same_session = from->has_session && from->broker == channel->broker;
        channel->has_session |= is_same_session;
        channel->may_abandon_session |= from->may_abandon_session || (from->has_session && !is_same_session);
        if (is_same_session) inherit_queued(next, channel, from);
        for (uint32_t i = 0; i < from->filters_count; i++)
            channel_add_previous_filter(channel, from->filters[i].filter);
        for (uint32_t i = 0; i < from->previous_filters_count; i++)
            channel_add_previous_filter(channel, from->previous_filters[i]);
    }
    set_origins(next);
}

/* ---- Dead letters ---- */
static uint32_t connector_index(const struct program *program, const char *name)
{
    for (uint32_t i = 0; i < program->connectors_count; i++)
        if (text_is(program->connectors[i].name, name)) return i;
    return PROGRAM_NONE;
}
/* Finds the channel for the pipeline group's dead letters. A cluster connector that the program does not use may need a
 * new channel. */
static int make_group_dead_letter(struct build_context *build, uint32_t *channel)
{
    const struct run_assignment *spec = build->spec->spec;
    uint32_t index = connector_index(build->instance->program, spec->dead_letter.connector);
    if (index != PROGRAM_NONE) {
        *channel = build->instance->channel_of_connector[index];
        return 0;
    }
    for (size_t i = 0; i < spec->connectors_count; i++) {
        if (strcmp(spec->connectors[i].name, spec->dead_letter.connector) != 0) continue;
        struct vpl_connector *connectors = vpl_connectors_of(spec);
        int rc = make_channel(build, connectors[i].name, connectors[i].kind, connectors[i].params,
                              connectors[i].params_count, channel);
        vpl_connectors_free(connectors, spec->connectors_count);
        return rc;
    }
    text_append_format(build->why, "dead_letter: no connector named %s", spec->dead_letter.connector);
    return ERR_NOT_FOUND;
}
static const char *connector_dead_letter_topic(const struct program_connector *connector, struct text *out)
{
    for (uint32_t i = 0; i < connector->params_count; i++) {
        if (!text_is(connector->params[i].name, "dead_letter_topic")) continue;
        *out = connector->params[i].value;
        return out->data;
    }
    return NULL;
}
/* Returns the dead-letter target for the channel's refused outputs. Prefers the target of its own connector, then that
 * of the first connector that has one. */
static const struct dead_letter_target *outputs_dead_letter(const struct instance *instance, uint32_t channel)
{
    const struct dead_letter_target *found = NULL;
    for (uint32_t i = 0; i < instance->program->connectors_count; i++) {
        const struct dead_letter_target *target = &instance->dead_letters[i];
        if (target->channel == PROGRAM_NONE || !instance->channels[target->channel].class->is_source) continue;
        if (instance->channel_of_connector[i] == instance->channels[channel].first) return target;
        if (found == NULL) found = target;
    }
    return found;
}
static int make_dead_letters(struct build_context *build)
{
    struct instance *instance = build->instance;
    const struct run_assignment *spec = build->spec->spec;
    uint32_t group_channel = PROGRAM_NONE;
    if (spec->dead_letter.connector != NULL && spec->dead_letter.topic != NULL) {
        int rc = make_group_dead_letter(build, &group_channel);
        if (rc != 0) return rc;
    }
    instance->dead_letters = mem_zalloc_array(instance->program->connectors_count + 1, sizeof *instance->dead_letters);
    for (uint32_t i = 0; i < instance->program->connectors_count; i++) {
        struct dead_letter_target *target = &instance->dead_letters[i];
        struct text topic;
        target->channel = group_channel;
        if (group_channel != PROGRAM_NONE) {
            target->topic = mem_strdup(spec->dead_letter.topic);
        } else if (connector_dead_letter_topic(&instance->program->connectors[i], &topic) != NULL) {
            target->channel = instance->channel_of_connector[i];
            target->topic = mem_strndup(topic.data, topic.length);
        }
    }
    for (uint32_t i = 0; i < instance->channels_count; i++)
        instance->channels[i].outputs_dead_letter = outputs_dead_letter(instance, i);
    return 0;
}

/* ---- Creating and freeing instances ---- */
static void make_identity(struct instance *instance, const struct instance_spec *from)
{
    const struct run_assignment *spec = from->spec;
    struct text_builder label = {0};
    instance->pipeline_id = mem_strdup(spec->pipeline_id);
    instance->group = mem_strdup(spec->group);
    instance->name = mem_strdup(spec->name);
    instance->worker_id = mem_strdup(from->worker_id);
    instance->workdir = mem_strdup(from->workdir);
    instance->peers = from->peers;
    instance->replica = spec->replica;
    instance->replicas = spec->replicas;
    instance->partition_key = spec->partition_key == NULL ? NULL : mem_strdup(spec->partition_key);
    uint32_t replicas = spec->barrier.phase == RUN_BARRIER_NONE ? spec->replicas : run_barrier_replicas(&spec->barrier);
    if (spec->partition_key != NULL) instance->partition_replicas = replicas > 1 ? replicas : 1;
    instance->epoch = spec->epoch;
    instance->is_load_balanced = spec->replicas > 1 && spec->partition_key == NULL;
    text_append_format(&label, "%s%s%s", spec->group, spec->group[0] == '\0' ? "" : "/", spec->name);
    instance->label = text_builder_take(&label);
}
/* The pipeline's state_disk setting overrides the worker's default. */
static void configure_journal(struct instance *instance, const struct instance_spec *from)
{
    struct text disk = text_of(from->spec->state_disk);
    bool is_requested = text_is(disk, "lazy") || text_is(disk, "sync");
    instance->state_dir = text_is(disk, "off") ? NULL : from->state_dir;
    instance->is_state_synced = is_requested ? text_is(disk, "sync") : from->is_state_synced;
    instance->is_state_dir_missing = is_requested && from->state_dir == NULL && instance->is_stateful;
}
/* Builds an instance for a program that cannot use a rescale barrier. Its replicas switch one at a time, and their
 * state is reset. */
static int create_without_rescale(struct instance **out, const struct instance_spec *spec, const char *reason,
                                  struct text_builder *why)
{
    struct run_assignment assignment = *spec->spec;
    struct instance_spec plain = *spec;
    assignment.barrier = (struct run_barrier){0};
    plain.spec = &assignment;
    int rc = instance_create(out, &plain, why);
    if (rc == 0 && spec->spec->barrier.phase == RUN_BARRIER_PENDING) (*out)->rescale.skip_reason = reason;
    return rc;
}
int instance_create(struct instance **out, const struct instance_spec *spec, struct text_builder *why)
{
    struct instance *instance = mem_zalloc(sizeof *instance);
    struct build_context build_context = {.instance = instance, .spec = spec, .why = why};
    make_identity(instance, spec);
    int rc = make_program(&build_context);
    if (rc == 0) rc = make_channels(&build_context);
    if (rc == 0) rc = make_filters(&build_context);
    if (rc == 0) rc = make_dead_letters(&build_context);
    if (rc == 0) make_sessions(&build_context);
    if (rc == 0) set_origins(instance);
    if (rc == 0) count_sinks(instance);
    if (rc == 0) configure_journal(instance, spec);
    const char *reason = rc == 0 ? rescale_init(instance, &spec->spec->barrier) : NULL;
    if (rc != 0 || reason != NULL) {
        instance_free(instance);
        return rc != 0 ? rc : create_without_rescale(out, spec, reason, why);
    }
    *out = instance;
    return 0;
}
void instance_free(struct instance *instance)
{
    if (instance == NULL) return;
    standby_link_drop_lingering(instance);
    journal_close(instance); /* A discarded standby may still have an open journal. */
    if (instance->dead_letters != NULL)
        for (uint32_t i = 0; i < instance->program->connectors_count; i++) free(instance->dead_letters[i].topic);
    free(instance->dead_letters);
    bytes_buffer_free(&instance->copy.program);
    standby_free(instance->standby, instance->channels_count);
    for (uint32_t i = 0; i < instance->channels_count; i++) channel_free(&instance->channels[i]);
    free(instance->channels);
    free(instance->channel_of_connector);
    free(instance->channel_of_subscription);
    rescale_free(&instance->rescale);
    tracer_free(instance->tracer);
    pipeline_free(instance->pipeline);
    program_free(instance->program);
    text_builder_free(&instance->scratch);
    bytes_buffer_free(&instance->pending_outputs);
    free(instance->pipeline_id);
    free(instance->group);
    free(instance->name);
    free(instance->label);
    free(instance->worker_id);
    free(instance->workdir);
    free(instance->partition_key);
    free(instance);
}

/* Converts between the sessions of a runner and their stored description (common/catalog/session_list.h):
 *
 *     {"connectors": [{"name": "mq", "type": TYPE, "params": {"host": "broker"}}],
 *      "sessions": [{"connector": "mq", "tag": 0, "filters": [{"filter": "a/#", "topic_at": 0, "delivery": 1}]}],
 *      "inputs": [{"stream": "Hot", "index": 0, "session": 0}],
 *      "sinks": [{"connector": "db", "exactly_once": false, "tables": ["hourly"]}]}
 *
 * The sinks let a later version drain their queues. Session ids and addresses are derived from the parameters, because
 * each worker resolves references on its own. */
#include "worker/runtime/sessions/session_record.h"

#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/catalog/session_list.h"
#include "worker/connectors/registry.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/runner_build.h"
#include "worker/runtime/sessions/channel.h"

/* ---- Writing ---- */

static bool has_session(const struct channel *channel)
{
    return channel->has_inputs && !channel->is_fed;
}

static bool has_channel_named(const struct runner *runner, struct text connector)
{
    for (uint32_t i = 0; i < runner->channels_count; i++)
        if ((has_session(runner->channels[i]) || runner->channels[i]->is_sink) &&
            text_is(connector, runner->channels[i]->name))
            return true;
    return false;
}

static void put_connector(struct json_writer *w, const struct program_connector *connector)
{
    OWNED(arena) arena = {0};
    struct named_text *params = arena_zalloc(&arena, (connector->params_count + 1) * sizeof *params);
    for (uint32_t i = 0; i < connector->params_count; i++)
        params[i] = (struct named_text){arena_text(&arena, connector->params[i].name).data,
                                        arena_text(&arena, connector->params[i].value).data};
    session_record_put_connector(w, &(struct connector_def){arena_text(&arena, connector->name).data,
                                                            arena_text(&arena, connector->kind).data, params,
                                                            connector->params_count});
}

static void put_session(struct json_writer *w, const struct channel *channel)
{
    const struct source_session *session = &channel->data->session;
    json_begin_object(w);
    json_field_cstr(w, "connector", channel->name);
    json_field_u64(w, "tag", session->tag);
    json_field_array(w, "filters");
    for (uint32_t i = 0; i < session->filters_count; i++) {
        json_begin_object(w);
        json_field_cstr(w, "filter", session->filters[i].filter);
        if (session->filters[i].topic_at != 0) json_field_u64(w, "topic_at", session->filters[i].topic_at);
        json_field_u64(w, "delivery", session->filters[i].delivery);
        json_end_object(w);
    }
    json_end_array(w);
    json_end_object(w);
}

static void put_input(struct json_writer *w, const struct runner *runner, const struct source_input *input)
{
    uint32_t session = 0;
    for (uint32_t i = 0; i < input->channel; i++) session += runner->channels[i]->has_inputs;
    json_begin_object(w);
    json_field_cstr(w, "stream", input->stream);
    if (input->index != 0) json_field_u64(w, "index", input->index);
    if (session != 0) json_field_u64(w, "session", session);
    json_end_object(w);
}

static void put_sink(struct json_writer *w, const struct channel *channel)
{
    json_begin_object(w);
    json_field_cstr(w, "connector", channel->name);
    json_field_bool(w, "exactly_once", channel->has_exactly_once_sink);
    json_field_array(w, "tables");
    for (uint32_t i = 0; i < channel->targets.tables_count; i++) json_put_cstr(w, channel->targets.tables[i].topic);
    json_end_array(w);
    json_end_object(w);
}

/* The group's dead letter connector need not occur in the program. */
static void put_dead_letter_connector(struct json_writer *w, const struct runner *runner,
                                      const struct run_assignment *spec)
{
    const char *name = spec->dead_letter.connector;
    for (uint32_t i = 0; name != NULL && i < runner->program->connectors_count; i++)
        if (text_is(runner->program->connectors[i].name, name)) return;
    for (uint32_t i = 0; name != NULL && i < spec->connectors_count; i++)
        if (strcmp(spec->connectors[i].name, name) == 0) session_record_put_connector(w, &spec->connectors[i]);
}

void session_record_describe(struct text_builder *out, const struct runner *runner, const struct run_assignment *spec)
{
    const struct program *program = runner->program;
    struct json_writer w = json_writer_of(out);
    json_begin_object(&w);
    json_field_array(&w, "connectors");
    for (uint32_t i = 0; i < program->connectors_count; i++)
        if (has_channel_named(runner, program->connectors[i].name)) put_connector(&w, &program->connectors[i]);
    put_dead_letter_connector(&w, runner, spec);
    json_end_array(&w);
    json_field_array(&w, "sessions");
    for (uint32_t i = 0; i < runner->channels_count; i++)
        if (has_session(runner->channels[i])) put_session(&w, runner->channels[i]);
    json_end_array(&w);
    json_field_array(&w, "inputs");
    for (uint32_t i = 0; !runner->is_member && i < runner->inputs_count; i++) put_input(&w, runner, &runner->inputs[i]);
    json_end_array(&w);
    json_field_array(&w, "sinks");
    for (uint32_t i = 0; i < runner->channels_count; i++)
        if (runner->channels[i]->is_sink) put_sink(&w, runner->channels[i]);
    json_end_array(&w);
    json_end_object(&w);
}

/* ---- Reading ---- */

static const struct json *find_connector(const struct json *description, const char *name)
{
    const struct json *connector = json_first(json_get(description, "connectors"));
    while (connector != NULL && strcmp(json_text_or(connector, "name", ""), name) != 0)
        connector = json_next(connector);
    return connector;
}

/* The secret of an earlier version may be gone. Its session is still recognized if the address is known. */
static struct connector_params read_params(const struct json *connector, const char *secrets_dir)
{
    struct connector_params params = {0};
    for (const struct json *param = json_first(json_get(connector, "params")); param != NULL;
         param = json_next(param)) {
        OWNED(text_builder) why = {0};
        struct text name = text_of(json_key(param)), value;
        if (json_as_text(param, &value) == 0 && connector_params_add(&params, name, value, secrets_dir, &why) != 0)
            connector_params_add_placeholder(&params, name, value);
    }
    return params;
}

static bool read_filter(struct source_session *session, const struct json *filter)
{
    const char *text = json_text_or(filter, "filter", "");
    uint64_t topic_at = json_u64_or(filter, "topic_at", 0);
    if (topic_at >= strlen(text)) return false;
    source_session_add_filter(session,
                              (struct connection_filter){.filter = mem_strdup(text),
                                                         .topic_at = (uint32_t)topic_at,
                                                         .delivery = (uint8_t)json_u64_or(filter, "delivery", 0)});
    return true;
}

/* Returns NULL if this worker does not support the connector. */
static struct channel *add_channel(struct runner *runner, const struct json *description, const char *name,
                                   const char *secrets_dir)
{
    const struct json *connector = find_connector(description, name);
    struct connector_params params = read_params(connector, secrets_dir);
    const struct connection_class *class =
        connector_class_find(text_of(json_text_or(connector, "type", "")), connector_param(&params, "client", NULL));
    if (class != NULL) return channel_add(runner, class, params, text_of(name));
    connector_params_free(&params);
    return NULL;
}

static bool read_session(struct runner *runner, const struct json *description, const struct json *session,
                         const char *secrets_dir)
{
    const struct channel *channel =
        add_channel(runner, description, json_text_or(session, "connector", ""), secrets_dir);
    if (channel == NULL || channel->class->source == NULL) return false;
    struct source_session *read = &channel->data->session;
    read->tag = (uint32_t)json_u64_or(session, "tag", 0);
    for (const struct json *at = json_first(json_get(session, "filters")); at != NULL; at = json_next(at))
        if (!read_filter(read, at)) return false;
    return read->filters_count > 0;
}

static bool read_input(struct runner *runner, const struct json *input)
{
    uint64_t session = json_u64_or(input, "session", 0);
    if (session >= runner->channels_count) return false;
    runner_add_input(runner, text_of(json_text_or(input, "stream", "")), (uint32_t)json_u64_or(input, "index", 0),
                     (uint32_t)session, NULL);
    return true;
}

/* The queue of a sink that this worker does not support stays in the state without being drained. */
static void read_sink(struct runner *runner, const struct json *description, const struct json *sink,
                      const char *secrets_dir)
{
    const char *name = json_text_or(sink, "connector", "");
    struct channel *channel = NULL;
    struct text table;
    for (uint32_t i = 0; channel == NULL && i < runner->channels_count; i++)
        if (strcmp(runner->channels[i]->name, name) == 0) channel = runner->channels[i];
    if (channel == NULL) channel = add_channel(runner, description, name, secrets_dir);
    if (channel == NULL) return;
    channel->is_sink = true;
    channel->has_exactly_once_sink = json_bool_or(sink, "exactly_once", false);
    for (const struct json *at = json_first(json_get(sink, "tables")); at != NULL; at = json_next(at))
        if (json_as_text(at, &table) == 0) targets_add_table(&channel->targets, table, NULL, 0);
}

struct runner *session_record_read(const struct json *description, const struct runner_spec *from, bool has_run)
{
    struct runner *runner = runner_create_empty(from);
    bool is_valid = true;
    for (const struct json *at = json_first(json_get(description, "sessions")); at != NULL; at = json_next(at))
        is_valid = is_valid && read_session(runner, description, at, from->secrets_dir);
    for (const struct json *at = json_first(json_get(description, "inputs")); at != NULL; at = json_next(at))
        is_valid = is_valid && read_input(runner, at);
    if (!is_valid) {
        runner_free(runner);
        return NULL;
    }
    for (const struct json *at = json_first(json_get(description, "sinks")); at != NULL; at = json_next(at))
        read_sink(runner, description, at, from->secrets_dir);
    runner_identify_sessions(runner, has_run);
    return runner;
}

/* Handlers for /connectors. A connector is validated before it is written to the Raft log. Responses mask its
 * secrets. */

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/base/topic.h"
#include "common/catalog/broker_traits.h"
#include "common/catalog/connector_params.h"
#include "common/catalog/connector_type.h"
#include "coordinator/api/handler.h"
#include "coordinator/api/routes/backlogs.h"
#include "coordinator/api/worker_calls/check.h"
#include "coordinator/api/worker_calls/inspect.h"
#include "coordinator/api/compile/session_change.h"
#include "coordinator/control/state/sharing.h"

static void put_connector(struct json_writer *w, const void *item, const struct request *req)
{
    (void)req;
    connector_spec_write(w, &((const struct connector *)item)->spec, false);
}

static bool has_user_with_feed(const struct control *control, const char *connector)
{
    MAP_EACH (entry, &control->instances)
        if (instance_has_feed(entry->value) && instance_uses(entry->value, connector)) return true;
    return false;
}

static void put_with_broker(struct json_writer *w, const void *item, const struct request *req)
{
    const struct connector *connector = item;
    const struct control *control = backend_control(req->backend);
    json_begin_object(w);
    connector_spec_write_fields(w, &connector->spec, false);
    if (connector_has_capability(text_of(connector->spec.type), NULL, CONNECTOR_QOS)) {
        json_field_object(w, "broker");
        broker_traits_write(w, control_broker_traits(control, connector));
        json_field_bool(w, "stateful_pipelines", has_user_with_feed(control, connector->spec.name));
        json_end_object(w);
    }
    json_end_object(w);
}

void api_connectors_list(struct request *req)
{
    struct api_page page;
    bool has_brokers;
    if (!api_query_page(req, &page) || !api_query_bool(req, "brokers", &has_brokers)) return;
    size_t count;
    void **connectors = view_sorted(&backend_control(req->backend)->connectors, &count);
    api_respond_page(req, "connectors", connectors, count, page, has_brokers ? put_with_broker : put_connector);
    free((void *)connectors);
}

static void fail_missing(struct request *req)
{
    request_fail(req, 404, "connector_not_found", "There is no connector '%s'", req->args[0]);
}

/* Returns the connector named in the path, or responds with 404 and returns NULL. */
static const struct connector *connector_of_path(struct request *req)
{
    const struct connector *connector = control_connector(backend_control(req->backend), req->args[0]);
    if (connector == NULL) fail_missing(req);
    return connector;
}

static void respond_connector(struct request *req, unsigned status, const struct connector_spec *spec)
{
    struct json_writer *w = request_json(req);
    if (status == 201) request_location(req, "connectors", spec->name);
    connector_spec_write(w, spec, false);
    request_respond_json(req, status);
}

void api_connector_get(struct request *req)
{
    const struct connector *connector = connector_of_path(req);
    if (connector != NULL) respond_connector(req, 200, &connector->spec);
}

/* ---- The catalog of connector types ---- */
static const char *param_kind(enum connector_value value)
{
    if (value == CONNECTOR_SECRET) return "secret";
    if (value == CONNECTOR_USER) return "user";
    if (value == CONNECTOR_NUMBER) return "number";
    return value == CONNECTOR_CHOICE ? "choice" : "text";
}

static void put_param(struct json_writer *w, const struct connector_rule *rule)
{
    OWNED(text_builder) expected = {0};
    connector_rule_append_expected(&expected, rule);
    json_begin_object(w);
    json_field_cstr(w, "name", rule->name);
    json_field_cstr(w, "kind", param_kind(rule->value));
    json_field_cstr(w, "expected", text_builder_cstr(&expected));
    json_field_cstr(w, "help", rule->help);
    if (rule->default_value != NULL) json_field_cstr(w, "default", rule->default_value);
    if (rule->default_note != NULL) json_field_cstr(w, "default_note", rule->default_note);
    if (rule->is_multiline) json_field_bool(w, "multiline", true);
    if (rule->value == CONNECTOR_NUMBER) {
        json_field_u64(w, "min", rule->min);
        json_field_u64(w, "max", rule->max);
    }
    if (rule->choices != NULL) {
        json_field_array(w, "choices");
        for (const char *const *choice = rule->choices; *choice != NULL; choice++) json_put_cstr(w, *choice);
        json_end_array(w);
    }
    json_end_object(w);
}

static void put_type(struct json_writer *w, const struct connector_type *type)
{
    const struct connector_rule *rule;
    json_begin_object(w);
    json_field_cstr(w, "name", type->name);
    json_field_bool(w, "source", (type->capabilities & CONNECTOR_SOURCE) != 0);
    json_field_array(w, "requires_one_of");
    for (const char *const *name = type->required; name != NULL && *name != NULL; name++) json_put_cstr(w, *name);
    json_end_array(w);
    json_field_array(w, "params");
    for (size_t i = 0; (rule = connector_rule_at(i)) != NULL; i++)
        if (strcmp(rule->type, type->name) == 0) put_param(w, rule);
    json_end_array(w);
    json_end_object(w);
}

void api_connector_types(struct request *req)
{
    const struct connector_type *type;
    struct json_writer *w = request_json(req);
    json_begin_object(w);
    json_field_array(w, "types");
    for (size_t i = 0; (type = connector_type_at(i)) != NULL; i++)
        if ((type->capabilities & CONNECTOR_LOCAL) == 0) put_type(w, type);
    json_end_array(w);
    json_end_object(w);
    request_respond_json(req, 200);
}

/* ---- Creating a connector ---- */
/* Parses the body as a connector. On error, responds with 400 and returns false. */
static bool read_connector(struct request *req, const struct connector *stored, struct connector_spec *out)
{
    OWNED(text_builder) why = {0};
    int rc = connector_spec_parse(out, req->body, stored == NULL ? NULL : stored->spec.name,
                                  stored == NULL ? NULL : &stored->spec, &why);
    if (rc == ERR_TYPE)
        request_fail(req, 400, "invalid_request", "%s", text_builder_cstr(&why));
    else if (rc != 0)
        request_fail(req, 400, "connector_validation", "%s", text_builder_cstr(&why));
    return rc == 0;
}

/* Returns false after an error response. */
static bool audit_addresses(struct request *req, const struct connector_spec *spec)
{
    struct connector_def connector = connector_spec_def(spec, &req->arena);
    return request_audit_destinations(req, &connector);
}

static struct command *put_command(const struct request *req, const struct connector_spec *spec, bool may_exist)
{
    struct command *command = request_command(req, COMMAND_CONNECTOR_PUT);
    struct command_connector_put *put = &command->connector_put;
    put->name = command_text(command, text_of(spec->name));
    put->connector_type = command_text(command, text_of(spec->type));
    put->description = command_text(command, text_of(spec->description));
    put->may_exist = may_exist;
    put->connectors_max = LIMIT_CONNECTORS_MAX;
    put->params.count = spec->params.count;
    put->params.items = command_items(command, spec->params.count, sizeof *put->params.items);
    for (uint32_t i = 0; i < spec->params.count; i++) {
        put->params.items[i].key = command_text(command, text_of(spec->params.items[i].key));
        put->params.items[i].value = command_text(command, text_of(spec->params.items[i].value));
    }
    return command;
}

/* The write succeeded, but another request then deleted the connector. A 404 would suggest that the write had
 * failed. */
static void fail_deleted(struct request *req, const char *name)
{
    request_fail(req, 409, "superseded", "Connector '%s' was saved, but another request then deleted it", name);
}

static void fail_exists(struct request *req, const char *name)
{
    const struct connector *stored = control_connector(backend_control(req->backend), name);
    bool lacks_secrets = false;
    for (uint32_t i = 0; stored != NULL && i < stored->spec.params.count; i++)
        lacks_secrets |= connector_param_is_masked(text_of(stored->spec.params.items[i].value));
    request_fail_extra(req, 409, "connector_exists", lacks_secrets ? ",\"lacks_secrets\":true" : "",
                       "Connector '%s' already exists with different settings", name);
}

static void on_created(struct request *req, uint64_t index, int result)
{
    const char *name = req->state;
    (void)index;
    const struct connector *connector = control_connector(backend_control(req->backend), name);
    if (result == 0 && connector != NULL)
        respond_connector(req, 201, &connector->spec);
    else if (result == ERR_EXISTS)
        fail_exists(req, name);
    else if (result == 0)
        fail_deleted(req, name);
    else
        request_fail_refused(req, result);
}

void api_connector_create(struct request *req)
{
    uint64_t wait_ms; /* Validated but unused, because no pipeline uses a new connector yet. */
    if (!api_query_wait(req, &wait_ms)) return;
    OWNED(connector_spec) spec = {0};
    if (req->key.subject != NULL) {
        req->state = request_copy(req, req->key.subject);
        on_created(req, 0, 0);
        return;
    }
    const struct connector *stored =
        control_connector(backend_control(req->backend), json_text_or(req->body, "name", ""));
    if (!read_connector(req, stored, &spec)) return;
    if (stored != NULL && connector_spec_equal(&stored->spec, &spec)) {
        respond_connector(req, 200, &stored->spec);
    } else if (stored != NULL) {
        fail_exists(req, spec.name);
    } else if (req->is_dry_run) {
        respond_connector(req, 200, &spec);
    } else if (audit_addresses(req, &spec)) {
        req->state = request_copy(req, spec.name);
        struct command *command = put_command(req, &spec, false);
        request_claim(req, command, spec.name);
        request_propose(req, command, on_created);
    }
}

/* ---- Updating a connector and the pipelines that use it ---- */
struct connector_update {
    const char *name;
    uint64_t index; /* Log index of the update command. */
    uint64_t wait_ms;
    const char **names; /* Names of the affected pipelines, as "group/pipeline". */
    const char **ids; /* Ids of the affected pipelines. */
    uint32_t count;
};

static void find_affected_pipelines(struct request *req, struct connector_update *roll)
{
    const struct control *control = backend_control(req->backend);
    roll->names = arena_alloc(&req->arena, (control->instances.count + 1) * sizeof *roll->names);
    roll->ids = arena_alloc(&req->arena, (control->instances.count + 1) * sizeof *roll->ids);
    MAP_EACH (entry, &control->instances) {
        const struct instance *instance = entry->value;
        if (instance_is_carrier(instance) || !instance_uses(instance, roll->name)) continue;
        OWNED(text_builder) name = {0};
        text_append_format(&name, "%s/%s", instance->group->name, instance->name);
        roll->names[roll->count] = request_copy(req, text_builder_cstr(&name));
        roll->ids[roll->count++] = request_copy(req, instance->pipeline_id);
    }
}

/* Writes a "not_running" entry unless the pipeline runs with the new settings. */
static void put_if_not_running(struct json_writer *w, const char *name, const struct instance *instance)
{
    if (instance != NULL && instance_awaits_restore(instance_host(instance))) return;
    if (instance == NULL) return;
    enum instance_status status = instance_is_quarantined(instance) ? INSTANCE_QUARANTINED : instance->status;
    if (status == INSTANCE_RUNNING) return;
    json_begin_object(w);
    json_field_cstr(w, "pipeline", name);
    json_field_cstr(w, "status", instance_status_name(status));
    json_field_cstr(w, "error", view_reason(instance));
    json_end_object(w);
}

/* Returns a pipeline that cannot continue its broker session with the settings `next`, or NULL. */
static const struct instance *find_session_change(const struct control *control, const struct connector_spec *next)
{
    const struct connector *stored = control_connector(control, next->name);
    MAP_EACH (entry, &control->instances)
        if (session_change_in_connector(entry->value, &stored->spec, next)) return entry->value;
    return NULL;
}

/* Responds with an error and returns false if the update needs a confirmation that the request lacks. */
static bool check_sessions(struct request *req, const struct connector_spec *next)
{
    bool is_allowed = false;
    if (!api_query_bool(req, "allow_duplicates", &is_allowed)) return false;
    const struct instance *user =
        is_allowed || req->is_dry_run ? NULL : find_session_change(backend_control(req->backend), next);
    if (user != NULL)
        request_fail(req, 409, "confirmation_required",
                     "Connector '%s', pipeline '%s/%s': " SESSION_CHANGE_WARNING DUPLICATES_FIX, next->name,
                     user->group->name, user->name);
    return user == NULL;
}

static void respond_updated(struct request *req, const struct connector_update *roll, const struct connector_spec *spec)
{
    struct json_writer *w = request_json(req);
    json_begin_object(w);
    connector_spec_write_fields(w, spec, false);
    if (req->is_dry_run)
        json_field_bool(w, "may_duplicate", find_session_change(backend_control(req->backend), spec) != NULL);
    json_field_array(w, "rolled_pipelines");
    for (uint32_t i = 0; i < roll->count; i++) json_put_cstr(w, roll->names[i]);
    json_end_array(w);
    json_field_array(w, "not_running");
    for (uint32_t i = 0; i < roll->count && !req->is_dry_run; i++)
        put_if_not_running(w, roll->names[i], control_instance(backend_control(req->backend), roll->ids[i]));
    json_end_array(w);
    json_end_object(w);
    request_respond_json(req, 200);
}

static bool poll_updated(struct request *req, bool is_late)
{
    struct connector_update *roll = req->state;
    const struct control *control = backend_control(req->backend);
    const struct connector *connector = control_connector(control, roll->name);
    if (connector == NULL) {
        fail_deleted(req, roll->name);
        return true;
    }
    if (connector->changed_index > roll->index) {
        request_fail(req, 409, "superseded",
                     "Another update of connector '%s' superseded this one before it reached all pipelines",
                     roll->name);
        return true;
    }
    for (uint32_t i = 0; !is_late && i < roll->count; i++) {
        const struct instance *instance = control_instance(control, roll->ids[i]);
        if (instance == NULL) continue;
        if (instance->roll != ROLL_NONE || instance->status == INSTANCE_DEPLOYING ||
            instance->status == INSTANCE_MIGRATING)
            return false;
    }
    respond_updated(req, roll, &connector->spec);
    return true;
}

static void on_replaced(struct request *req, uint64_t index, int result)
{
    struct connector_update *roll = req->state;
    roll->index = index;
    if (result == 0)
        request_wait(req, clock_monotonic_ms() + roll->wait_ms, poll_updated);
    else if (result == ERR_STALE)
        request_start_over(req);
    else if (result == ERR_NOT_FOUND)
        fail_missing(req);
    else
        request_fail_refused(req, result);
}

void api_connector_put(struct request *req)
{
    OWNED(connector_spec) spec = {0};
    uint64_t wait_ms;
    bool skips_check;
    if (!api_query_wait(req, &wait_ms) || !api_query_bool(req, "skip_check", &skips_check)) return;
    const struct connector *stored = connector_of_path(req);
    if (stored == NULL || !read_connector(req, stored, &spec)) return;
    const char *fixed = sharing_fixed_param(backend_control(req->backend), &spec);
    if (fixed != NULL) {
        request_fail(req, 400, "connector_validation",
                     "Connector '%s': \"%s\" cannot change while pipelines share a subscription on it. Create another "
                     "connector, and change their programs to use it",
                     spec.name, fixed);
        return;
    }
    bool may_discard = false;
    if (!check_sessions(req, &spec) || !api_query_bool(req, "discard_backlog", &may_discard)) return;
    if (!may_discard && !req->is_dry_run && !api_check_connector_backlogs(req, &stored->spec, &spec)) return;
    struct connector_update *roll = request_state(req, sizeof *roll);
    roll->name = request_copy(req, spec.name);
    roll->wait_ms = wait_ms;
    bool is_stored = connector_spec_equal(&stored->spec, &spec);
    if (!is_stored) find_affected_pipelines(req, roll);
    if (req->is_dry_run || is_stored) {
        respond_updated(req, roll, &spec);
        return;
    }
    if (!audit_addresses(req, &spec)) return;
    struct command *command = put_command(req, &spec, true);
    if (skips_check || check_connector_edit(req, &spec, command))
        request_propose(req, command, on_replaced);
    else
        command_free(command);
}

/* ---- Deleting a connector ---- */
static void fail_in_use(struct request *req, const char *name)
{
    const struct group **users = NULL;
    uint32_t count = control_connector_users(backend_control(req->backend), name, &users);
    OWNED(text_builder) extra = {0};
    text_append_cstr(&extra, ",\"used_by\":");
    struct json_writer w = json_writer_of(&extra);
    json_begin_array(&w);
    for (uint32_t i = 0; i < count; i++) json_put_cstr(&w, users[i]->name);
    json_end_array(&w);
    request_fail_extra(req, 409, "connector_in_use", text_builder_cstr(&extra), "The connector '%s' is in use", name);
    free((void *)users);
}

static void on_deleted(struct request *req, uint64_t index, int result)
{
    (void)index;
    switch (result) {
    case 0: request_respond(req, 200, TEXT("{\"deleted\":true}")); return;
    case ERR_NOT_FOUND: fail_missing(req); return;
    case ERR_BUSY: fail_in_use(req, req->args[0]); return;
    default: request_fail_refused(req, result);
    }
}

void api_connector_delete(struct request *req)
{
    if (connector_of_path(req) == NULL) return;
    struct command *command = request_command(req, COMMAND_CONNECTOR_DELETED);
    command->connector_deleted.name = command_text(command, text_of(req->args[0]));
    request_propose(req, command, on_deleted);
}

/* ---- Testing a connector and sampling its messages ---- */
struct sample_request {
    struct text topic;
    uint64_t seconds, limit;
};

struct attempt {
    const char *worker_id;
    const char *connector; /* The stored connector that receives the result of the probe, or NULL. */
    uint64_t revision;
    struct text reply;
};

/* Prefers a worker that already uses the connector, since other workers may lack its secrets or a route to its peer. */
static const struct worker *choose_worker(const struct control *control, const char *connector)
{
    MAP_EACH (entry, &control->instances) {
        const struct instance *instance = entry->value;
        if (instance_uses(instance, connector) && inspect_is_reachable(instance->current.worker))
            return instance->current.worker;
    }
    MAP_EACH (entry, &control->workers) {
        const struct worker *worker = entry->value;
        if (worker->status == WORKER_READY && inspect_is_reachable(worker)) return worker;
    }
    return NULL;
}

static void on_probe_stored(struct request *req, uint64_t index UNUSED, int result)
{
    const struct attempt *attempt = req->state;
    if (result == 0)
        request_respond(req, 200, attempt->reply);
    else if (result == ERR_STALE)
        request_fail(req, 409, "superseded", "Connector '%s' changed during the test; test it again",
                     attempt->connector);
    else
        request_fail_refused(req, result);
}

/* An incomplete probe does not replace a complete one, because only its topic may have been wrong. */
static void store_probe(struct request *req, const struct json *broker)
{
    const struct attempt *attempt = req->state;
    const struct connector *stored =
        attempt->connector == NULL ? NULL : control_connector(backend_control(req->backend), attempt->connector);
    uint32_t traits = broker_traits_read(broker);
    if (broker == NULL || stored == NULL || (stored->probed_traits & ~traits & BROKER_VERIFIED)) {
        request_respond(req, 200, attempt->reply);
        return;
    }
    struct command *command = request_command(req, COMMAND_CONNECTOR_PROBED);
    command->connector_probed = (struct command_connector_probed){
        .name = command_text(command, text_of(attempt->connector)),
        .revision = attempt->revision,
        .traits = traits,
        .topic = traits & BROKER_VERIFIED ? command_text(command, text_of(json_text_or(broker, "topic", NULL))) : NULL};
    request_propose(req, command, on_probe_stored);
}

static void on_tried(void *arg, const struct http_response *response)
{
    struct request *req = arg;
    OWNED(text_builder) why = {0};
    struct attempt *attempt = req->state;
    struct json *reply = inspect_parse_reply(response, &why);
    attempt->reply = arena_text(&req->arena, response->body);
    if (reply != NULL)
        store_probe(req, json_get(reply, "broker"));
    else
        request_fail(req, response->status == 503 ? 503 : 502,
                     response->status == 503 ? "overloaded" : "routing_failed",
                     "Worker '%s' could not try the connector: %s", attempt->worker_id, text_builder_cstr(&why));
    json_free(reply);
}

static const char *scratch_topic(struct request *req, const struct connector *stored)
{
    const char *topic = api_query_text(req, "topic");
    if (topic == NULL && stored != NULL) topic = stored->probed_topic;
    return topic != NULL ? topic : "perun/probe";
}

/* `sample` is NULL for a test. */
static void try_on_worker(struct request *req, const struct connector_spec *spec, const struct sample_request *sample)
{
    OWNED(text_builder) body = {0};
    struct json_writer w = json_writer_of(&body);
    const struct worker *worker = choose_worker(backend_control(req->backend), spec->name);
    if (worker == NULL) {
        request_fail(req, 503, "no_workers_available",
                     "Connectors are tried from a worker, but none is ready; restart the workers; only if there is "
                     "none to restart, start a worker");
        return;
    }
    if (sample == NULL && !audit_addresses(req, spec)) return;
    const struct connector *stored = control_connector(backend_control(req->backend), spec->name);
    struct attempt *attempt = request_state(req, sizeof *attempt);
    attempt->worker_id = request_copy(req, worker->id);
    if (stored != NULL && connector_spec_has_same_peer(spec, &stored->spec)) {
        attempt->connector = request_copy(req, spec->name);
        attempt->revision = stored->changed_index;
    }
    json_begin_object(&w);
    json_put_key(&w, "connector");
    connector_spec_write(&w, spec, true);
    if (sample != NULL) {
        json_field_text(&w, "topic", sample->topic);
        json_field_u64(&w, "seconds", sample->seconds);
        json_field_u64(&w, "limit", sample->limit);
    } else {
        json_field_cstr(&w, "scratch_topic", scratch_topic(req, stored));
    }
    json_end_object(&w);
    (void)inject_call(req, worker, NULL, "connectors/try", text_builder_view(&body), on_tried, req);
}

void api_connector_test(struct request *req)
{
    OWNED(connector_spec) spec = {0};
    OWNED(text_builder) why = {0};
    struct text name;
    if (!api_body_text(req, "name", &name)) return;
    const struct connector *stored = control_connector(backend_control(req->backend), name.data);
    if (!topic_is_valid(text_of(scratch_topic(req, stored)))) {
        request_fail(req, 400, "invalid_parameter",
                     "topic must be an MQTT topic without wildcards, such as perun/probe");
    } else if (json_count(req->body) == 1 && stored == NULL) {
        request_fail(req, 404, "connector_not_found", "There is no connector '%s'", name.data);
    } else if (json_count(req->body) == 1) {
        try_on_worker(req, &stored->spec, NULL);
    } else if (read_connector(req, stored, &spec)) {
        if (connector_spec_check_references(&spec, stored == NULL ? NULL : &stored->spec, &why) == 0)
            try_on_worker(req, &spec, NULL);
        else
            request_fail(req, 400, "connector_validation", "%s", text_builder_cstr(&why));
    }
}

/* Reads an optional field of the body. On error, responds with 400 and returns false. */
static bool read_count(struct request *req, const char *name, unsigned max, uint64_t *out)
{
    const struct json *value = json_get(req->body, name);
    if (value == NULL || (api_is_u64(value, out) && *out >= 1 && *out <= max)) return true;
    request_fail(req, 400, "invalid_request", "%s must be an integer from 1 to %u", name, max);
    return false;
}

void api_connector_sample(struct request *req)
{
    enum { SECONDS_MAX = 8, MESSAGES_MAX = 1000 };
    struct sample_request sample = {.topic = TEXT("#"), .seconds = 3, .limit = 100};
    const struct connector *stored = connector_of_path(req);
    if (stored == NULL || !api_body_fields(req, "topic seconds limit")) return;
    if (json_get(req->body, "topic") != NULL && !api_body_text(req, "topic", &sample.topic)) return;
    if (read_count(req, "seconds", SECONDS_MAX, &sample.seconds) &&
        read_count(req, "limit", MESSAGES_MAX, &sample.limit))
        try_on_worker(req, &stored->spec, &sample);
}

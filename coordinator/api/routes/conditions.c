/* Handlers that list the health conditions of pipelines and acknowledge past losses. */
#include "common/base/clock.h"
#include "common/base/mem.h"
#include "coordinator/api/handler.h"

#define KEY_BYTES_ADVISED 20u

/* Lists the names of the keys that could be guessed. The name is null if the key has rights that the caller lacks. The
 * length of a hashed key is known only if the caller presents it. */
static void put_short_keys(struct json_writer *w, const struct request *req)
{
    const struct auth_keys *keys = &req->backend->keys;
    struct text presented = api_presented_key(req->received);
    const struct api_key *own = api_key_find(keys->items, keys->count, presented);
    json_field_array(w, "short_keys");
    for (size_t i = 0; i < keys->count; i++) {
        const struct api_key *key = &keys->items[i];
        size_t length = key == own ? presented.length : text_of(key->key).length;
        bool is_shown = req->role == API_ROLE_ADMIN || (key->role != API_ROLE_WORKER && key->role <= req->role);
        if (length > 0 && length < KEY_BYTES_ADVISED && !api_key_is_expired(key))
            json_put_cstr(w, is_shown ? key->name : NULL);
    }
    json_end_array(w);
}

void api_conditions_list(struct request *req)
{
    const struct control *control = backend_control(req->backend);
    uint64_t counts[SEVERITIES] = {0}, wall_ms = clock_wall_ms();
    size_t groups_count;
    void **groups = view_sorted(&control->groups_by_name, &groups_count);
    struct json_writer *w = request_json(req);
    json_begin_object(w);
    json_field_array(w, "conditions");
    enum severity worst = view_connector_conditions(w, control), of_files = view_file_conditions(w, req->api);
    if (of_files > worst) worst = of_files;
    for (size_t g = 0; g < groups_count; g++) {
        const struct group *group = groups[g];
        for (uint32_t i = 0; i < group->instances.count; i++) {
            struct instance_health health;
            health_of_instance(control, group->instances.items[i], wall_ms, &health);
            view_conditions(w, group->instances.items[i], &health);
            counts[health.worst]++;
            if (health.worst > worst) worst = health.worst;
        }
    }
    json_end_array(w);
    json_field_cstr(w, "health", severity_health(worst));
    json_field_object(w, "pipelines");
    for (enum severity i = 0; i < SEVERITIES; i++) json_field_u64(w, severity_health(i), counts[i]);
    json_end_object(w);
    if (req->backend->keys.count > 0) put_short_keys(w, req);
    json_end_object(w);
    free((void *)groups);
    request_respond_json(req, 200);
}

static void on_acknowledged(struct request *req, uint64_t index, int result)
{
    (void)index;
    if (result != 0 && result != ERR_NOT_FOUND) {
        request_fail_refused(req, result);
        return;
    }
    const struct group *group = api_group(req);
    if (group != NULL) api_respond_group(req, 200, group);
}

static bool is_acknowledgeable(const char *name)
{
    for (enum condition_type type = 0; type < CONDITION_TYPES; type++)
        if (condition_is_named(type, name) && condition_def(type).kind != CONDITION_KIND_ONGOING) return true;
    return false;
}

void api_group_acknowledge(struct request *req)
{
    const struct group *group = api_group(req);
    if (group == NULL) return;
    const char *pipeline = api_query_text(req, "pipeline"), *name = api_query_text(req, "type");
    bool is_found = pipeline == NULL;
    for (uint32_t i = 0; i < group->instances.count; i++)
        is_found |= health_selects(group->instances.items[i], pipeline);
    if (!is_found) {
        request_fail(req, 404, "pipeline_not_found", "There is no pipeline '%s' in '%s'", pipeline, group->name);
    } else if (name != NULL && condition_find(name) == CONDITION_TYPES) {
        request_fail(req, 400, "invalid_parameter", "type '%s' is not a known condition", name);
    } else if (!is_acknowledgeable(name)) {
        request_fail(req, 400, "invalid_parameter", "type '%s' cannot be acknowledged; it clears when its cause ends",
                     name);
    } else {
        struct command *command = request_command(req, COMMAND_CONDITIONS_ACKNOWLEDGED);
        command->conditions_acknowledged.group_id = command_text(command, text_of(group->id));
        command->conditions_acknowledged.pipeline = command_text(command, text_of(pipeline));
        command->conditions_acknowledged.type = command_text(command, text_of(name));
        request_propose(req, command, on_acknowledged);
    }
}

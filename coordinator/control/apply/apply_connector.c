/* Applies connector commands. Changing a connector's settings starts a rolling update of the pipelines that use it. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "coordinator/control/apply/machine.h"
#include "coordinator/control/state/checkers.h"

static void add_event(struct change *change, enum history_kind kind, const struct connector_spec *spec)
{
    struct text_builder detail = {0};
    struct json_writer w = json_writer_of(&detail);
    json_begin_object(&w);
    json_field_cstr(&w, "connector_type", spec->type);
    json_end_object(&w);
    history_add(change, kind, SUBJECT_CONNECTOR, spec->name, "", text_builder_cstr(&detail));
    text_builder_free(&detail);
}

static bool is_well_formed(const struct command_connector_put *cmd)
{
    if (cmd->name == NULL || cmd->connector_type == NULL) return false;
    for (uint32_t i = 0; i < cmd->params.count; i++)
        if (cmd->params.items[i].key == NULL) return false;
    return true;
}

static void copy_spec(struct connector_spec *out, const struct command_connector_put *cmd)
{
    *out = (struct connector_spec){.name = mem_strdup(cmd->name), .type = mem_strdup(cmd->connector_type)};
    mem_replace(&out->description, cmd->description);
    out->params.items = mem_zalloc_array(cmd->params.count, sizeof *out->params.items);
    for (uint32_t i = 0; i < cmd->params.count; i++)
        out->params.items[out->params.count++] = (struct label){
            .key = mem_strdup(cmd->params.items[i].key),
            .value = mem_strdup(cmd->params.items[i].value == NULL ? "" : cmd->params.items[i].value),
        };
    labels_sort(&out->params);
}

static void create(struct change *change, struct connector_spec spec)
{
    struct connector *connector = mem_zalloc(sizeof *connector);
    *connector = (struct connector){
        .spec = spec,
        .created_at_ms = change->cmd->at_ms,
        .updated_at_ms = change->cmd->at_ms,
        .changed_index = change->index,
    };
    map_put_cstr(&change->c->connectors, spec.name, connector);
    add_event(change, HISTORY_CONNECTOR_CREATED, &connector->spec);
}

static void set_probe(struct change *change, struct connector *connector, uint32_t traits, const char *topic)
{
    if (traits != connector->probed_traits)
        MAP_EACH (entry, &change->c->workers) worker_mark_desired_changed(change, entry->value);
    connector->probed_traits = traits;
    mem_replace(&connector->probed_topic, topic);
}

/* Updates a connector. Changing only the description does not restart any pipeline. */
static void update(struct change *change, struct connector *connector, struct connector_spec spec)
{
    bool is_same_content = connector_spec_difference(&connector->spec, &spec) == NULL;
    struct connector_spec old = connector->spec;
    if (!connector_spec_has_same_peer(&old, &spec)) set_probe(change, connector, 0, NULL);
    connector->spec = spec;
    connector->updated_at_ms = change->cmd->at_ms;
    add_event(change, HISTORY_CONNECTOR_UPDATED, &connector->spec);
    if (!is_same_content) {
        connector->changed_index = change->index;
        MAP_EACH (entry, &change->c->groups) rollout_connector(change, entry->value, &old);
    }
    connector_spec_free(&old);
}

int apply_connector_put(struct change *change, const struct command_connector_put *cmd)
{
    if (!is_well_formed(cmd)) return ERR_INVALID;
    struct connector *connector = control_connector(change->c, cmd->name);
    if (connector == NULL && cmd->may_exist) return ERR_NOT_FOUND;
    if (connector == NULL && is_at_limit(change->c->connectors.count, cmd->connectors_max)) return ERR_FULL;
    if (checkers_hash(change->c, &cmd->checked) != cmd->checked_hash) return ERR_STALE;
    struct connector_spec spec;
    copy_spec(&spec, cmd);
    if (connector == NULL) {
        create(change, spec);
        return 0;
    }
    bool is_same = connector_spec_equal(&connector->spec, &spec);
    if (is_same || !cmd->may_exist) {
        connector_spec_free(&spec);
        return is_same ? 0 : ERR_EXISTS;
    }
    update(change, connector, spec);
    return 0;
}

int apply_connector_probed(struct change *change, const struct command_connector_probed *cmd)
{
    struct connector *connector = control_connector(change->c, cmd->name);
    if (connector == NULL || connector->changed_index != cmd->revision) return ERR_STALE;
    set_probe(change, connector, cmd->traits, cmd->topic);
    return 0;
}

int apply_connector_deleted(struct change *change, const struct command_connector_deleted *cmd)
{
    struct connector *connector = control_connector(change->c, cmd->name);
    if (connector == NULL) return ERR_NOT_FOUND;
    const struct group **users;
    uint32_t users_count = control_connector_users(change->c, cmd->name, &users);
    free(users);
    if (users_count > 0) return ERR_BUSY;
    add_event(change, HISTORY_CONNECTOR_DELETED, &connector->spec);
    map_remove_cstr(&change->c->connectors, cmd->name);
    connector_free(connector);
    return 0;
}

/* Restores a snapshot. A new state is built line by line and replaces the old one only if the whole snapshot is
 * valid. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "common/base/mem.h"
#include "common/base/version.h"
#include "coordinator/control/state/snapshot.h"
#include "coordinator/control/state/snapshot_fields.h"
#include "coordinator/control/state/state_internal.h"

static int put_new(struct map *map, const char *key, void *value)
{
    if (key == NULL || map_get_cstr(map, key) != NULL) return ERR_CORRUPT;
    map_put_cstr(map, key, value);
    return 0;
}

/* ---- Plain objects ---- */

static int read_control(struct control *c, const struct json *line)
{
    fields_free(control_fields(), c); /* Avoids a leak if this line appears twice. */
    int rc = fields_read(line, control_fields(), c, NULL);
    return rc == 0 && c->raised_format > CONTROL_FORMAT ? ERR_CORRUPT : rc;
}

static int read_scaling(struct control *c, const struct json *line)
{
    fields_free(scaling_policy_fields(), &c->scaling);
    return fields_read(line, scaling_policy_fields(), &c->scaling, NULL);
}

static int read_retention(struct control *c, const struct json *line)
{
    c->retention = (struct retention){0};
    int rc = fields_read(line, retention_fields(), &c->retention, NULL);
    return rc == 0 && retention_is_valid(&c->retention) ? 0 : ERR_CORRUPT;
}

static int read_member(struct control *c, const struct json *line)
{
    if (c->members_count == LIMIT_RAFT_NODES_MAX) return ERR_CORRUPT;
    return fields_read(line, member_fields(), &c->members[c->members_count++], NULL);
}

static int read_worker(struct control *c, const struct json *line)
{
    struct worker *worker = mem_zalloc(sizeof *worker);
    list_init(&worker->assigned);
    list_init(&worker->incoming);
    list_init(&worker->standbys);
    int rc = fields_read(line, worker_fields(), worker, NULL);
    if (rc == 0) rc = put_new(&c->workers, worker->id, worker);
    if (rc != 0) worker_free(worker);
    return rc;
}

static int read_removed(struct control *c, const struct json *line)
{
    struct removed_worker *removed = mem_zalloc(sizeof *removed);
    int rc = fields_read(line, removed_worker_fields(), removed, NULL);
    if (rc == 0) rc = put_new(&c->removed_workers, removed->id, removed);
    if (rc != 0) removed_worker_free(removed);
    return rc;
}

static int read_connector(struct control *c, const struct json *line)
{
    struct connector *connector = mem_zalloc(sizeof *connector);
    int rc = fields_read(line, connector_fields(), connector, NULL);
    if (rc == 0 && connector->spec.type == NULL) rc = ERR_CORRUPT;
    if (rc == 0) rc = put_new(&c->connectors, connector->spec.name, connector);
    if (rc != 0) connector_free(connector);
    return rc;
}

static int read_migration(struct control *c, const struct json *line)
{
    struct migration *migration = mem_zalloc(sizeof *migration);
    int rc = fields_read(line, migration_fields(), migration, NULL);
    if (rc == 0) rc = put_new(&c->migrations, migration->id, migration);
    if (rc != 0)
        migration_free(migration);
    else
        c->migrations_open += migration->finished_at_ms == 0;
    return rc;
}

static int read_event(struct control *c, const struct json *line)
{
    return fields_read(line, history_event_fields(), history_append(c), NULL);
}

/* ---- Groups and instances ---- */

static int read_connector_names(struct text_list *uses, uint32_t count, const struct json *lists)
{
    uint32_t at = 0;
    if (json_count(lists) != count) return ERR_CORRUPT;
    for (const struct json *list = json_first(lists); list != NULL; list = json_next(list), at++) {
        struct text_list *names = &uses[at];
        names->items = mem_zalloc_array(json_count(list), sizeof *names->items);
        for (const struct json *item = json_first(list); item != NULL; item = json_next(item)) {
            struct text name;
            if (json_as_text(item, &name) != 0) return ERR_CORRUPT;
            names->items[names->count++] = mem_strndup(name.data, name.length);
        }
    }
    return 0;
}

static int read_spec(struct spec **spec, struct text_list **connectors, const struct json *object)
{
    int rc = spec_read_stored(spec, json_get(object, "spec"));
    if (rc == 0) rc = spec_read_reads(*spec, json_get(object, "reads"));
    if (rc != 0) return rc;
    *connectors = mem_zalloc_array((*spec)->pipelines.count, sizeof **connectors);
    return read_connector_names(*connectors, (*spec)->pipelines.count, json_get(object, "connectors"));
}

/* Each instance has its own line, so `lines_left` bounds the instance count that a corrupt group can claim. */
static int read_group_body(struct group *group, const struct json *line, uint32_t *lines_left)
{
    int rc = fields_read(line, group_fields(), group, NULL);
    if (rc == 0) rc = read_spec(&group->spec, &group->connectors, line);
    if (rc != 0) return rc;
    if (group->last_version == 0) group->last_version = group->version;
    uint32_t wanted = spec_instances(group->spec);
    uint64_t count = json_u64_or(line, "instances", wanted), carriers = json_u64_or(line, "carriers", 0);
    if (count < wanted || count > *lines_left || carriers > *lines_left - count) return ERR_CORRUPT;
    *lines_left -= (uint32_t)(count + carriers);
    group->carriers.count = (uint32_t)carriers;
    group->carriers.items = mem_zalloc_array(group->carriers.count, sizeof(struct instance *));
    group->instances.count = (uint32_t)count;
    group->instances.items = mem_zalloc_array(group->instances.count, sizeof(struct instance *));
    return group->name == NULL ? ERR_CORRUPT : 0;
}

static int read_group(struct control *c, const struct json *line, uint32_t *lines_left)
{
    struct group *group = mem_zalloc(sizeof *group);
    int rc = read_group_body(group, line, lines_left);
    if (rc == 0 && map_get_cstr(&c->groups_by_name, group->name) != NULL) rc = ERR_CORRUPT;
    if (rc == 0) rc = put_new(&c->groups, group->id, group);
    if (rc != 0) {
        group_free(group);
        return rc;
    }
    map_put_cstr(&c->groups_by_name, group->name, group);
    return 0;
}

static int link_instance(struct control *c, struct instance *instance, const struct json *line)
{
    struct group *group = map_get_cstr(&c->groups, json_text_or(line, "group", ""));
    uint64_t at = json_u64_or(line, "at", UINT64_MAX);
    bool is_carrier = instance_is_carrier(instance);
    if (group == NULL || at >= (is_carrier ? group->carriers.count : group->instances.count)) return ERR_CORRUPT;
    struct instance **slot = is_carrier ? &group->carriers.items[at] : &group->instances.items[at];
    if (*slot != NULL || (is_carrier && instance->pipeline != UINT32_MAX)) return ERR_CORRUPT;
    bool is_in_spec = instance->pipeline < group->spec->pipelines.count;
    bool is_being_removed =
        instance->roll == ROLL_LEAVING || instance->roll == ROLL_DRAINING || instance->is_unsubscribed;
    if (!is_in_spec && !is_carrier && (!is_being_removed || instance->program == NULL)) return ERR_CORRUPT;
    int rc = put_new(&c->instances, instance->pipeline_id, instance);
    if (rc != 0) return rc;
    *slot = instance;
    group->status_counts[instance->status]++;
    c->suspects += instance->oom_count > 0;
    if (instance->missing.count > 0) list_append(&c->missing_dependencies, &instance->missing_node);
    instance->group = group;
    instance_rename(instance);
    instance->current.worker = control_worker(c, json_text_or(line, "worker", NULL));
    instance->target.worker = control_worker(c, json_text_or(line, "target", NULL));
    instance->standby.worker = control_worker(c, json_text_or(line, "standby", NULL));
    standby_update_wanted(c, instance);
    instance->migration = control_migration(c, json_text_or(line, "migration", NULL));
    return 0;
}

static int check_program(const struct program_copy *program)
{
    return program->pipeline.name == NULL || program->pipeline.source == NULL ? ERR_CORRUPT : 0;
}

static int read_program(struct program_copy **out, const struct json *program, struct text_list files)
{
    if (program == NULL) return 0;
    *out = mem_zalloc(sizeof **out);
    int rc = fields_read(program, program_copy_fields(), *out, NULL);
    if (rc == 0 && (*out)->pipeline.files.count == 0)
        rc = spec_read_stored_files(&(*out)->pipeline.files, json_get(program, "shared_files"), files);
    return rc == 0 ? check_program(*out) : rc;
}

static int read_instance(struct control *c, const struct json *line, struct text_list files)
{
    struct instance *instance = mem_zalloc(sizeof *instance);
    list_init(&instance->current.node);
    list_init(&instance->target.node);
    list_init(&instance->standby.node);
    list_init(&instance->standby.wanted);
    list_init(&instance->missing_node);
    list_init(&instance->attention);
    int rc = fields_read(line, instance_fields(), instance, NULL);
    const struct program_list *crashed = &instance->quarantine.programs;
    for (uint32_t i = 0; rc == 0 && i < crashed->count; i++) rc = check_program(&crashed->items[i]);
    if (rc == 0) rc = read_program(&instance->program, json_get(line, "program"), files);
    if (rc == 0) rc = read_program(&instance->current.program, json_get(line, "source_program"), files);
    if (rc == 0) rc = read_program(&instance->sharing.program, json_get(line, "carrier_program"), files);
    if (rc == 0) rc = link_instance(c, instance, line);
    if (rc != 0) instance_delete(instance);
    return rc;
}

/* Returns the instance's node for one of the worker's lists, or NULL if the instance does not belong in that list. */
typedef struct list *(*node_fn)(struct instance *instance, const struct worker *worker);
static struct list *assigned_node(struct instance *instance, const struct worker *worker)
{
    return instance->current.worker == worker ? &instance->current.node : NULL;
}
static struct list *incoming_node(struct instance *instance, const struct worker *worker)
{
    return instance->target.worker == worker ? &instance->target.node : NULL;
}
static struct list *standby_node(struct instance *instance, const struct worker *worker)
{
    return instance->standby.worker == worker ? &instance->standby.node : NULL;
}

static int read_list(const struct control *c, const struct worker *worker, const struct json *ids, node_fn node_of,
                     struct list *list, uint32_t *count)
{
    struct text id;
    for (const struct json *item = json_first(ids); item != NULL; item = json_next(item)) {
        struct instance *instance = json_as_text(item, &id) == 0 ? map_get(&c->instances, id) : NULL;
        struct list *node = instance == NULL ? NULL : node_of(instance, worker);
        if (node == NULL || !list_is_empty(node)) return ERR_CORRUPT;
        list_append(list, node);
        (*count)++;
    }
    return 0;
}

static int read_lists(struct control *c, const struct json *line)
{
    struct worker *worker = control_worker(c, json_text_or(line, "worker", NULL));
    if (worker == NULL) return ERR_CORRUPT;
    int rc =
        read_list(c, worker, json_get(line, "assigned"), assigned_node, &worker->assigned, &worker->assigned_count);
    if (rc == 0)
        rc =
            read_list(c, worker, json_get(line, "incoming"), incoming_node, &worker->incoming, &worker->incoming_count);
    if (rc == 0)
        rc = read_list(c, worker, json_get(line, "standbys"), standby_node, &worker->standbys, &worker->standbys_count);
    return rc;
}

static int read_attention(struct control *c, const struct json *line)
{
    struct text id;
    for (const struct json *item = json_first(json_get(line, "instances")); item != NULL; item = json_next(item)) {
        struct instance *instance = json_as_text(item, &id) == 0 ? map_get(&c->instances, id) : NULL;
        if (instance == NULL || !list_is_empty(&instance->attention)) return ERR_CORRUPT;
        list_append(&c->attention, &instance->attention);
    }
    return 0;
}

/* ---- Reading and validating the whole snapshot ---- */

static const struct {
    const char *type;
    int (*read)(struct control *c, const struct json *line);
} readers[] = {
    {"control", read_control},
    {"scaling", read_scaling},
    {"member", read_member},
    {"worker", read_worker},
    {"removed", read_removed},
    {"connector", read_connector},
    {"migration", read_migration},
    {"lists", read_lists},
    {"event", read_event},
    {"attention", read_attention},
    {"request", idempotency_restore},
    {"retention", read_retention},
};

static int read_line(struct control *c, struct text source, uint32_t *lines_left, struct text_list *files)
{
    struct json *line;
    struct json_error why;
    if (json_parse_bounded(&line, source, UINT32_MAX, &why) != 0) return ERR_CORRUPT;
    const char *type = json_text_or(line, "t", "");
    int rc = strcmp(type, "group") == 0 ? read_group(c, line, lines_left) : ERR_CORRUPT;
    if (strcmp(type, "files") == 0 && files->items == NULL)
        rc = shared_texts_read(json_get(line, "shared_files"), files);
    if (strcmp(type, "instance") == 0) rc = read_instance(c, line, *files);
    for (size_t i = 0; i < ARRAY_COUNT(readers); i++)
        if (strcmp(readers[i].type, type) == 0) rc = readers[i].read(c, line);
    json_free(line);
    return rc == 0 ? 0 : ERR_CORRUPT;
}

/* A carrier's line can follow those of its members. */
static int link_members(struct control *c)
{
    MAP_EACH (entry, &c->instances) {
        struct instance *member = entry->value, *carrier = control_instance(c, member->sharing.feed_id);
        if (member->sharing.feed_id == NULL || instance_is_carrier(member)) continue;
        if (carrier == NULL || !instance_is_carrier(carrier) || carrier->group != member->group) return ERR_CORRUPT;
        member->sharing.carrier = carrier;
        standby_update_wanted(c, member);
    }
    return 0;
}

/* Checks that no instance is missing and that list memberships match the instances' fields. */
static int check_references(const struct control *c)
{
    MAP_EACH (entry, &c->groups) {
        const struct group *group = entry->value;
        for (uint32_t i = 0; i < group->instances.count; i++)
            if (group->instances.items[i] == NULL) return ERR_CORRUPT;
        for (uint32_t i = 0; i < group->carriers.count; i++)
            if (group->carriers.items[i] == NULL) return ERR_CORRUPT;
    }
    MAP_EACH (entry, &c->instances) {
        const struct instance *instance = entry->value;
        bool is_assigned = instance->current.worker != NULL && !instance_is_member(instance);
        if (is_assigned == list_is_empty(&instance->current.node)) return ERR_CORRUPT;
        if ((instance->target.worker != NULL) == list_is_empty(&instance->target.node)) return ERR_CORRUPT;
        if ((instance->standby.worker != NULL) == list_is_empty(&instance->standby.node)) return ERR_CORRUPT;
        bool is_settled = !status_needs_attention(instance->status);
        if (is_settled != list_is_empty(&instance->attention)) return ERR_CORRUPT;
    }
    return 0;
}

static uint64_t count_lines(struct text body)
{
    uint64_t lines = 0;
    for (size_t i = 0; i < body.length; i++) lines += body.data[i] == '\n';
    return lines;
}

static bool is_end(const struct json *line, struct text body)
{
    char hash[32];
    snprintf(hash, sizeof hash, "%016" PRIx64, bytes_hash(BYTES_HASH_SEED, body.data, body.length));
    return strcmp(json_text_or(line, "t", ""), "end") == 0 && strcmp(json_text_or(line, "hash", ""), hash) == 0 &&
           json_u64_or(line, "lines", UINT64_MAX) == count_lines(body);
}

/* Verifies the line count and hash in the last line, so that a truncated or modified snapshot is rejected before
 * parsing. */
static int check_end(struct text snapshot, struct text *body)
{
    if (snapshot.length == 0 || snapshot.data[snapshot.length - 1] != '\n') return ERR_CORRUPT;
    size_t start = snapshot.length - 1;
    while (start > 0 && snapshot.data[start - 1] != '\n') start--;
    *body = text_slice(snapshot.data, start);
    struct json *line;
    struct json_error why;
    if (json_parse(&line, text_slice(snapshot.data + start, snapshot.length - start), &why) != 0) return ERR_CORRUPT;
    bool is_intact = is_end(line, *body);
    json_free(line);
    return is_intact ? 0 : ERR_CORRUPT;
}

static int read_body(struct control *c, struct text body)
{
    struct text line;
    struct text_list files = {0};
    uint32_t lines_left = (uint32_t)count_lines(body);
    int rc = 0;
    while (rc == 0 && body.length > 0) {
        struct text rest = body;
        rc = text_cut(rest, '\n', &line, &body) ? read_line(c, line, &lines_left, &files) : ERR_CORRUPT;
    }
    shared_texts_free(&files);
    if (rc == 0) rc = link_members(c);
    return rc == 0 ? check_references(c) : rc;
}

/* Moves a circular list from `old_head` to `head`. */
static void relink(struct list *head, struct list *old_head)
{
    list_init(head);
    list_insert_before(old_head, head);
    list_remove(old_head);
}

/* Moves `fresh` into `c` and frees the old state. The embedded list heads change address and must be relinked. */
static void replace(struct control *c, struct control *fresh)
{
    struct control old = *c;
    *c = *fresh;
    relink(&c->attention, &fresh->attention);
    relink(&c->standbys_wanted, &fresh->standbys_wanted);
    relink(&c->missing_dependencies, &fresh->missing_dependencies);
    relink(&c->requests_by_age, &fresh->requests_by_age);
    relink(&c->requests_with_body, &fresh->requests_with_body);
    *fresh = old;
    control_free(fresh);
}

int control_restore(struct control *c, struct bytes snapshot)
{
    struct text body;
    int rc = check_end(text_slice((const char *)snapshot.data, snapshot.length), &body);
    if (rc != 0) return rc;
    struct control *fresh = control_new();
    rc = read_body(fresh, body);
    if (rc == 0)
        replace(c, fresh);
    else
        control_free(fresh);
    return rc;
}

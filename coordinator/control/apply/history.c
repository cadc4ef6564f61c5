/* The cluster's event history, stored in a ring buffer. Events are added only during apply, so all coordinators have
 * the same history. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "coordinator/control/apply/machine.h"
#include "coordinator/control/state/sharing.h"
#include "coordinator/control/state/snapshot_fields.h"

static struct history_event *next_slot(struct control *c)
{
    for (; c->history_count >= c->retention.events; c->history_count--) {
        fields_free(history_event_fields(), &c->history[c->history_first]);
        c->history_first = (c->history_first + 1) % c->history_capacity;
    }
    return history_append(c);
}

static char *copy_or_null(const char *text)
{
    return text == NULL ? NULL : mem_strdup(text);
}

void history_add(struct change *change, enum history_kind kind, enum subject_type type, const char *subject_id,
                 const char *why, const char *detail)
{
    const struct command *cmd = change->cmd;
    *next_slot(change->c) = (struct history_event){
        .index = change->index,
        .at_ms = cmd->at_ms,
        .kind = kind,
        .subject_type = type,
        .subject_id = mem_strdup(subject_id),
        .why = mem_strdup(why),
        .detail = mem_strdup(detail == NULL ? "{}" : detail),
        .actor = mem_strdup(cmd->actor == NULL ? "system" : cmd->actor),
        .node = cmd->node,
        .request_id = copy_or_null(cmd->request_id),
    };
}

/* `instance` is `pipeline` itself or its carrier, and supplies the placement. */
static void add_pipeline_event(struct change *change, enum history_kind kind, const struct instance *pipeline,
                               const struct instance *instance, const char *why)
{
    OWNED(text_builder) subject = {0}, detail = {0};
    struct json_writer w = json_writer_of(&detail);
    text_append_format(&subject, "%s/%s", pipeline->group->name, pipeline->name);
    json_begin_object(&w);
    json_field_cstr(&w, "group", pipeline->group->name);
    json_field_cstr(&w, "pipeline", pipeline->name);
    json_field_cstr(&w, "pipeline_id", pipeline->pipeline_id);
    json_field_cstr(&w, "worker_id", instance->current.worker == NULL ? "" : instance->current.worker->id);
    json_field_u64(&w, "epoch", instance->current.epoch);
    if (instance->target.worker != NULL) {
        json_field_cstr(&w, "target_worker_id", instance->target.worker->id);
        json_field_u64(&w, "target_epoch", instance->target.epoch);
    }
    if (instance->standby.worker != NULL) json_field_cstr(&w, "standby_worker_id", instance->standby.worker->id);
    json_field_u64(&w, "version", pipeline->version);
    json_end_object(&w);
    history_add(change, kind, SUBJECT_PIPELINE, text_builder_cstr(&subject), why, text_builder_cstr(&detail));
}

/* A member records its own errors, its first start, and its start after such an error. */
static bool is_recorded_by_member(enum history_kind kind, const struct instance *member, const char *why)
{
    if (kind == HISTORY_PLACEMENT_FAILED) return text_is(text_of(member->logged_error), why);
    bool is_start = kind == HISTORY_PLACEMENT_ASSIGNED || kind == HISTORY_PLACEMENT_RUNNING;
    return is_start && (!member->sharing.has_started || member->logged_error != NULL);
}

void history_add_instance(struct change *change, enum history_kind kind, const struct instance *instance,
                          const char *why)
{
    const struct instance *pipeline;
    for (uint32_t at = 0; (pipeline = sharing_next_pipeline(instance, &at)) != NULL;)
        if (pipeline == instance || !is_recorded_by_member(kind, pipeline, why))
            add_pipeline_event(change, kind, pipeline, instance, why);
}

void history_add_error(struct change *change, enum history_kind kind, struct instance *instance, const char *why)
{
    if (instance->logged_error != NULL && strcmp(instance->logged_error, why) == 0) return;
    bool is_recorded_by_carrier =
        kind == HISTORY_PLACEMENT_FAILED && text_is(text_of(instance_host(instance)->logged_error), why);
    if (!is_recorded_by_carrier) history_add_instance(change, kind, instance, why);
    mem_replace(&instance->logged_error, why);
}

/* ---- Failover statistics (sorted, because map order can differ between coordinators) ---- */
static int compare_ms(const void *a, const void *b)
{
    uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;
    return (x > y) - (x < y);
}

static int compare_instances(const void *a, const void *b)
{
    const struct instance *x = *(const struct instance *const *)a, *y = *(const struct instance *const *)b;
    int order = strcmp(x->group->name, y->group->name);
    return order != 0 ? order : strcmp(x->name, y->name);
}

static void put_waiting(struct json_writer *w, const struct instance **waiting, size_t count, uint32_t listed_max)
{
    OWNED(text_builder) path = {0};
    qsort((void *)waiting, count, sizeof(struct instance *), compare_instances);
    json_field_u64(w, "waiting_count", count);
    json_field_array(w, "waiting");
    for (size_t i = 0; i < count && i < listed_max; i++) {
        text_builder_clear(&path);
        text_append_format(&path, "%s/%s", waiting[i]->group->name, waiting[i]->name);
        json_put_cstr(w, text_builder_cstr(&path));
    }
    json_end_array(w);
}

void history_put_failover(struct json_writer *w, const struct control *c, const struct worker *lost)
{
    uint64_t start_ms = worker_outage_start_ms(lost);
    /* Maps each pipeline id to a finished migration off the lost worker, preferring a successful one. */
    struct map moves = {0};
    MAP_EACH (entry, &c->migrations) {
        struct migration *move = entry->value;
        if (move->finished_at_ms < start_ms || !text_is(text_of(move->source_worker), lost->id)) continue;
        const struct migration *other = map_get_cstr(&moves, move->pipeline_id);
        bool is_better = other == NULL || (move->error == NULL &&
                                           (other->error != NULL || move->finished_at_ms > other->finished_at_ms));
        if (is_better) (void)map_put_cstr(&moves, move->pipeline_id, move);
    }
    uint64_t *after_ms = mem_zalloc_array(c->instances.count + 1, sizeof *after_ms);
    const struct instance **waiting = mem_zalloc_array(c->instances.count + 1, sizeof(struct instance *));
    size_t moved = 0, waiting_count = 0;
    MAP_EACH (entry, &c->instances) {
        const struct instance *instance = entry->value;
        if (instance_is_carrier(instance)) continue;
        const struct instance *host = instance_host(instance);
        const struct migration *move = map_get_cstr(&moves, host->pipeline_id);
        if (move != NULL && move->error == NULL && host->current.waiting.error == NULL)
            after_ms[moved++] = move->finished_at_ms - start_ms;
        else if (move != NULL || (host->current.worker == NULL && text_is(text_of(host->last_worker), lost->id)))
            waiting[waiting_count++] = instance;
    }
    qsort(after_ms, moved, sizeof *after_ms, compare_ms);
    json_field_u64(w, "moved", moved);
    if (moved > 0) {
        json_field_u64(w, "first_ms", after_ms[0]);
        json_field_u64(w, "median_ms", after_ms[(moved - 1) / 2]);
        json_field_u64(w, "last_ms", after_ms[moved - 1]);
    }
    put_waiting(w, waiting, waiting_count, c->retention.waiting_listed);
    free((void *)waiting);
    free(after_ms);
    map_free(&moves);
}

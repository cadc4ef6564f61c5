/* User-visible migration records. An instance has at most one open record, which is closed exactly once.
 *
 * An instance that cannot reach a connector probes other workers repeatedly. The record of a failed probe is discarded,
 * except for the first probe of an outage that stopped the source. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "coordinator/control/apply/machine.h"
#include "coordinator/control/state/sharing.h"
#include "coordinator/control/state/snapshot_fields.h"

#define PRUNE_BATCH 1000u /* Records are evicted in batches because finding the oldest one scans deleted map slots. */

static void add_event(struct change *change, enum history_kind kind, const struct migration *migration, const char *why)
{
    struct text_builder detail = {0};
    struct json_writer w = json_writer_of(&detail);
    json_begin_object(&w);
    json_field_cstr(&w, "group", migration->group_name);
    json_field_cstr(&w, "pipeline", migration->pipeline_name);
    json_field_cstr(&w, "pipeline_id", migration->pipeline_id);
    sharing_put_members(&w, control_instance(change->c, migration->pipeline_id));
    json_field_cstr(&w, "source_worker", migration->source_worker);
    json_field_cstr(&w, "target_worker", migration->target_worker);
    json_field_u64(&w, "epoch", migration->epoch);
    json_field_cstr(&w, "reason", move_reason_name(migration->reason));
    if (migration->finished_at_ms != 0)
        json_field_u64(&w, "elapsed_ms", migration->finished_at_ms - migration->created_at_ms);
    json_end_object(&w);
    history_add(change, kind, SUBJECT_MIGRATION, migration->id, why, text_builder_cstr(&detail));
    text_builder_free(&detail);
}

static void remove_migration(struct control *c, struct migration *migration)
{
    map_remove_cstr(&c->migrations, migration->id);
    migration_free(migration);
}

static void evict_oldest(struct control *c, size_t keep)
{
    size_t position = 0;
    while (c->migrations.count > keep) {
        struct map_entry *entry = map_next(&c->migrations, &position);
        if (entry == NULL) return;
        struct migration *migration = entry->value;
        if (migration->finished_at_ms != 0) remove_migration(c, migration);
    }
}

void migration_open(struct change *change, struct instance *instance, const char *id, enum move_reason reason)
{
    struct control *c = change->c;
    INVARIANT(instance->migration == NULL && instance->target.worker != NULL);
    if (id == NULL || map_get_cstr(&c->migrations, id) != NULL) return; /* The move proceeds without a record. */
    const struct instance *first = sharing_next_pipeline(instance, &(uint32_t){0});
    struct migration *migration = mem_zalloc(sizeof *migration);
    *migration = (struct migration){
        .id = mem_strdup(id),
        .pipeline_name = mem_strdup(first == NULL ? "" : first->name),
        .group_id = mem_strdup(instance->group->id),
        .group_name = mem_strdup(instance->group->name),
        .pipeline_id = mem_strdup(instance->pipeline_id),
        .source_worker = mem_strdup(instance->current.worker == NULL ? "" : instance->current.worker->id),
        .target_worker = mem_strdup(instance->target.worker->id),
        .status = MIGRATION_DEPLOYING,
        .reason = reason,
        .epoch = instance->target.epoch,
        .created_at_ms = change->cmd->at_ms,
    };
    if (c->migrations.count >= (uint64_t)c->retention.migrations + PRUNE_BATCH)
        evict_oldest(c, c->retention.migrations);
    map_put_cstr(&c->migrations, id, migration);
    c->migrations_open++;
    instance->migration = migration;
    if (!migration_is_probe(migration))
        add_event(change, HISTORY_MIGRATION_STARTED, migration, move_reason_name(reason));
}

void migration_retarget(struct change *change, struct instance *instance)
{
    struct migration *migration = instance->migration;
    if (migration == NULL) return;
    mem_replace(&migration->target_worker, instance->target.worker->id);
    migration->epoch = instance->target.epoch;
    if (!migration_is_probe(migration))
        add_event(change, HISTORY_MIGRATION_STARTED, migration, "the target worker changed");
}

void migration_end(struct change *change, struct instance *instance, const char *error)
{
    struct migration *migration = instance->migration;
    if (migration == NULL) return;
    uint64_t now_ms = change->cmd->at_ms;
    instance->migration = NULL;
    change->c->migrations_open--;
    if (migration_is_probe(migration) && error != NULL) {
        if (migration->status != MIGRATION_SWITCHING || instance->current.waiting.is_probe_logged) {
            remove_migration(change->c, migration);
            return;
        }
        instance->current.waiting.is_probe_logged = true;
    }
    if (migration_is_probe(migration))
        add_event(change, HISTORY_MIGRATION_STARTED, migration, move_reason_name(migration->reason));
    migration->status = error == NULL ? MIGRATION_COMPLETED : MIGRATION_FAILED;
    migration->finished_at_ms = now_ms > migration->created_at_ms ? now_ms : migration->created_at_ms;
    if (migration->finished_at_ms == 0) migration->finished_at_ms = 1; /* 0 means open */
    mem_replace(&migration->error, error);
    add_event(change, error == NULL ? HISTORY_MIGRATION_COMPLETED : HISTORY_MIGRATION_FAILED, migration,
              error == NULL ? "" : error);
}

void migration_prune(struct control *c, uint64_t finished_before_ms)
{
    MAP_EACH (entry, &c->migrations) {
        struct migration *migration = entry->value;
        if (migration->finished_at_ms != 0 && migration->finished_at_ms < finished_before_ms)
            remove_migration(c, migration);
    }
}

/* The leader and apply share these functions, so that apply can reject an edit whose check is outdated. */
#include "coordinator/control/state/checkers.h"

static bool is_down(const struct instance *instance)
{
    return instance->status == INSTANCE_FAILED || instance->status == INSTANCE_WAITING_FOR_STATE ||
           instance_is_quarantined(instance);
}

static const struct worker *unless_lost(const struct worker *worker)
{
    return worker == NULL || worker_is_lost(worker) ? NULL : worker;
}

struct checkers instance_checkers(const struct instance *instance)
{
    const struct instance *host = instance_host(instance);
    if (is_down(instance) || is_down(host)) return (struct checkers){0};
    return (struct checkers){.primary = instance_is_source_gone(host) ? NULL : unless_lost(host->current.worker),
                             .target = unless_lost(host->target.worker)};
}

static uint64_t hash_number(uint64_t hash, uint64_t number)
{
    return bytes_hash(hash, &number, sizeof number);
}

static uint64_t hash_worker(uint64_t hash, const struct worker *worker)
{
    return worker == NULL ? hash_number(hash, 0)
                          : hash_number(text_hash(hash, text_of(worker->id)), worker->incarnation);
}

uint64_t checkers_hash(const struct control *c, const struct text_list *pipeline_ids)
{
    uint64_t hash = BYTES_HASH_SEED;
    if (pipeline_ids->count == 0) return 0;
    MAP_EACH (entry, &c->connectors) hash = hash_number(hash, ((const struct connector *)entry->value)->changed_index);
    for (uint32_t i = 0; i < pipeline_ids->count; i++) {
        const struct instance *instance = control_instance(c, pipeline_ids->items[i]);
        if (instance == NULL) continue;
        struct checkers checkers = instance_checkers(instance);
        hash = hash_number(hash_worker(hash_worker(hash, checkers.primary), checkers.target), instance->group->version);
    }
    return hash >> 12;
}

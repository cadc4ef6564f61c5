/* Stores the latest health conditions of the runners, and repeats them in heartbeats. Changed conditions go first. */
#include <inttypes.h>

#include "common/base/mem.h"
#include "worker/host/host_internal.h"

#define FINAL_REPEATS 30u /* Heartbeats that still list a loss after its runner has closed. */

struct host_condition {
    struct list node; /* In host->conditions_queue. */
    char *key, *pipeline_id;
    struct text_builder text; /* See REPORT_CONDITION. */
    enum condition_type type;
    uint64_t epoch, seq, count;
    struct drop_readings drops;
    bool is_active;
    uint32_t final_repeats;
};

static void condition_free(struct host *host, struct host_condition *condition)
{
    (void)map_remove_cstr(&host->conditions, condition->key);
    list_remove(&condition->node);
    text_builder_free(&condition->text);
    free(condition->key);
    free(condition->pipeline_id);
    free(condition);
}

void host_on_condition(struct host *host, const struct runner_report *report)
{
    const struct runner *runner = report->runner;
    OWNED(text_builder) key = {0};
    text_append_format(&key, "%s/%" PRIu64 "/%u", runner->pipeline_id, runner->epoch, report->condition);
    struct host_condition *condition = map_get_cstr(&host->conditions, text_builder_cstr(&key));
    bool is_active = report->kind == REPORT_CONDITION;
    if (condition == NULL) {
        condition = mem_zalloc(sizeof *condition);
        *condition = (struct host_condition){.key = text_builder_take(&key),
                                             .pipeline_id = mem_strdup(runner->pipeline_id),
                                             .type = report->condition,
                                             .epoch = runner->epoch};
        (void)map_put_cstr(&host->conditions, condition->key, condition);
        list_append(&host->conditions_queue, &condition->node);
    }
    if (condition->is_active != is_active) { /* Move the condition to the front of the queue. */
        list_remove(&condition->node);
        list_append(host->conditions_queue.next, &condition->node);
    }
    condition->is_active = is_active;
    condition->seq = ++host->conditions_seq;
    condition->count = report->number;
    condition->drops = report->drops;
    text_builder_clear(&condition->text);
    text_append(&condition->text, text_builder_view(&report->text));
}

static const char *copy(struct arena *arena, struct text text)
{
    return text.length == 0 ? NULL : arena_strndup(arena, text.data, text.length);
}

static bool has_expired(struct host *host, struct host_condition *condition)
{
    const struct pipeline_slot *slot = host_slot(host, condition->pipeline_id);
    if (slot != NULL && slot->runner != NULL && slot->runner->epoch == condition->epoch) return false;
    if (condition_def(condition->type).kind != CONDITION_KIND_LOSS) return true;
    return host->link == HOST_LINK_UP && ++condition->final_repeats >= FINAL_REPEATS;
}

uint32_t host_list_conditions(struct host *host, struct arena *arena, const struct condition_report **out)
{
    size_t count = host->conditions.count < CONDITION_REPORTS_MAX ? host->conditions.count : CONDITION_REPORTS_MAX;
    struct condition_report *reports = arena_alloc(arena, (count + 1) * sizeof *reports);
    for (size_t i = 0; i < count; i++) {
        struct host_condition *condition = container_of(host->conditions_queue.next, struct host_condition, node);
        struct text cause = {0}, fix = {0};
        if (condition->is_active) (void)text_cut(text_builder_view(&condition->text), '\n', &cause, &fix);
        reports[i] = (struct condition_report){.pipeline_id = copy(arena, text_of(condition->pipeline_id)),
                                               .type = condition_def(condition->type).key,
                                               .epoch = condition->epoch,
                                               .seq = condition->seq,
                                               .count = condition->count,
                                               .drops = condition->drops,
                                               .is_active = condition->is_active,
                                               .cause = copy(arena, cause),
                                               .fix = copy(arena, fix)};
        list_remove(&condition->node);
        list_append(&host->conditions_queue, &condition->node);
        if (has_expired(host, condition)) condition_free(host, condition);
    }
    *out = reports;
    return (uint32_t)count;
}

void host_free_conditions(struct host *host)
{
    MAP_EACH (entry, &host->conditions) condition_free(host, entry->value);
    map_free(&host->conditions);
}

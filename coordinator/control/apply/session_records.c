/* Stores the session records that workers report (common/catalog/session_list.h). A version subscribes only after its
 * record is committed, so the list covers every subscription that a broker may hold for the instance. */
#include "common/base/mem.h"
#include "common/catalog/session_list.h"
#include "coordinator/control/apply/machine.h"

void session_records_add(struct change *change, struct instance *instance, struct worker *worker,
                         const struct command_report *report)
{
    if (!instance_session_record_is_new(instance, worker, report->epoch, report->sessions)) return;
    if (!session_list_add(&instance->sessions, report->sessions, change->c->retention.previous_programs))
        history_add_instance(change, HISTORY_SESSION_LOST, instance,
                             "too many earlier versions have broker sessions that are not drained; the sessions of the "
                             "oldest version are left to expire");
    worker->desired_index = change->index;
}

void session_records_running(struct change *change, struct instance *instance, const struct command_report *report)
{
    uint64_t hash = text_hash(BYTES_HASH_SEED, text_of(instance->sessions));
    bool had_retired = session_list_has_retired(instance->sessions);
    /* The target of a move may subscribe at any time, and its source has no information about those sessions. */
    enum session_list_others others = report->epoch != instance_next(instance)->epoch ? SESSION_LIST_KEEP
                                      : report->has_retired_sessions                  ? SESSION_LIST_RETIRE
                                                                                      : SESSION_LIST_REMOVE;
    session_list_set_running(&instance->sessions, report->sessions, others);
    /* The standby was built with the earlier records, and would connect to their brokers after a takeover. */
    bool has_changed = text_hash(BYTES_HASH_SEED, text_of(instance->sessions)) != hash;
    bool is_settled = instance->target.worker == NULL && instance->current.program == NULL;
    if (!has_changed || !is_settled || instance_standby_is_outdated(instance)) return;
    if (instance->standby.is_in_sync)
        standby_renew(change, instance);
    else if (had_retired && others == SESSION_LIST_REMOVE)
        standby_end(change, instance, NULL, false);
}

/* The health of instances. It depends only on the replicated state and the time, so all coordinators agree on it.
 * Conditions of the placement are derived when they are read. The others are stored in instance.conditions. */
#pragma once

#include "coordinator/control/state/command.h"

struct health_condition { /* The strings are valid until the next apply. */
    bool is_present;
    uint64_t since_ms;
    uint64_t count; /* Unacknowledged occurrences, or 0 for an ongoing condition. */
    const char *cause; /* May be NULL. */
    const char *fix; /* NULL selects the fix in conditions.def. */
    bool is_minor; /* See condition_is_minor. */
    bool needs_action; /* The condition is degraded, although conditions.def lists it as information. */
};

struct instance_health {
    enum severity worst;
    struct health_condition conditions[CONDITION_TYPES];
    char ignored[256]; /* Storage for the cause of CONDITION_INPUTS_IGNORED. */
};

/* A condition of a broker that cannot be attributed to a pipeline. The pointers are valid until the next apply. */
struct connector_condition {
    enum condition_type type;
    struct text connector; /* The name. */
    struct health_condition condition; /* Has the highest count that any of the instances has observed. */
    const struct instance **instances; /* The instances that may be affected. There is at least one. */
    uint32_t instances_count;
};

struct connector_health {
    struct connector_condition *items;
    uint32_t count;
};

/* The caller frees the result. These conditions are not part of the health of any instance. */
struct connector_health health_of_connectors(const struct control *c, uint64_t wall_ms);
void connector_health_free(struct connector_health *health);

void health_of_instance(const struct control *c, const struct instance *instance, uint64_t wall_ms,
                        struct instance_health *out);
enum severity health_severity(enum condition_type type, const struct health_condition *condition);
/* Returns the reason why the instance is not running, or NULL if it is running or the reason is unknown. */
const char *health_placement_reason(const struct instance *instance);
/* True if `name` is NULL, or is the name of the instance or of its pipeline. */
bool health_selects(const struct instance *instance, const char *name);
/* True for the note about QoS 0 if it was acknowledged for any pipeline on the broker that `cause` names. */
bool health_is_acknowledged(const struct control *c, enum condition_type type, const char *cause);
/* Returns true if a worker's report should be committed now. */
bool health_report_is_due(const struct control *c, const struct worker *worker, const struct condition_report *report,
                          uint64_t wall_ms);

/* Returns NULL if the condition was never reported. */
struct condition_record *health_record(const struct instance *instance, enum condition_type type);
/* True if the stored condition applies to an instance that runs at `epoch`. */
bool health_is_present(const struct condition_record *record, uint64_t epoch, uint64_t wall_ms);
/* True if a report is newer than `record`, which may be NULL. */
bool health_is_newer(const struct condition_record *record, uint64_t epoch, uint64_t seq);

/* Field tables used to serialize, hash and free the state's structs. References between objects are written separately
 * by snapshot.c. */
#pragma once

#include "coordinator/control/state/state.h"

const struct fields *control_fields(void);
const struct fields *scaling_policy_fields(void);
const struct fields *retention_fields(void);
const struct fields *member_fields(void);
const struct fields *worker_fields(void);
const struct fields *removed_worker_fields(void);
const struct fields *connector_fields(void);
const struct fields *group_version_fields(void);
const struct fields *group_fields(void);
const struct fields *instance_fields(void);
const struct fields *migration_fields(void);
const struct fields *history_event_fields(void);

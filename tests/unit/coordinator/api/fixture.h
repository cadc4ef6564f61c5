/* A small replicated state for the API tests, built with real commands. Ids and times are fixed, so responses can be
 * compared as strings. */
#pragma once

#include "coordinator/control/apply/apply.h"
#include "coordinator/control/plan/plan.h"

#define FIXTURE_WALL_MS UINT64_C(1772359200000) /* 2026-03-01T10:00:00.000Z */

struct fixture {
    struct control *control;
    uint64_t index;
    uint64_t wall_ms;
    struct rng ids;
};

void fixture_init(struct fixture *f);
void fixture_free(struct fixture *f);
void fixture_join(struct fixture *f, const char *worker, const char *address);
void fixture_connector(struct fixture *f, const char *json);
/* Deploys a pipeline group on the workers that have capacity. Every pipeline is recorded as using `connector`, which
 * may be NULL. */
void fixture_group(struct fixture *f, const char *json, const char *connector);
void fixture_report(struct fixture *f, const char *pipeline_id, const char *worker, uint64_t epoch,
                    enum run_state state, const char *error);
/* Returns the instance `name` of the given pipeline group. */
const struct instance *fixture_instance(const struct fixture *f, const char *group, const char *name);

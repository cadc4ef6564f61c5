/* The replicated state as the API shows it (section 2 of docs/api.md): structs in, JSON out. Keys and secrets never pass. Pure. */
#pragma once

#include "common/json/value.h"
#include "coordinator/control/state.h"
#include "coordinator/sessions/telemetry.h"

void view_worker(struct json_writer *w, const struct worker *worker, const struct telemetry *telemetry);
/* Why it does not run; NULL: it does, or nothing is known. */
const char *view_reason(const struct instance *instance);
void view_group(struct json_writer *w, const struct control *control, const struct group *group);
/* Members only, of an object that the caller has begun. */
void view_placement(struct json_writer *w, const struct control *control, const struct instance *instance);
void view_migration(struct json_writer *w, const struct migration *migration, uint64_t wall_ms);
void view_event(struct json_writer *w, const struct history_event *event);
void view_topology(struct json_writer *w, const struct control *control);
void view_scaling_policy(struct json_writer *w, const struct scaling_policy *policy);
/* {"name":"grp","current":3,"versions":[…]}, newest first. */
void view_history(struct json_writer *w, const struct group *group);
/* One version with its spec. */
void view_version(struct json_writer *w, const struct group_version *version, bool with_spec);
/* Workers, groups and so on in the order of pages: by id or name. The caller frees the array. */
void **view_sorted(const struct map *map, size_t *count);

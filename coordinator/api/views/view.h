/* Renders the replicated state as JSON for API responses. API keys and secrets are never included. These functions only
 * borrow their arguments. Only view_host does I/O. */
#pragma once

#include "common/json/value.h"
#include "coordinator/control/state/health.h"
#include "coordinator/sessions/telemetry.h"

struct api;
struct backend;

void view_worker(struct json_writer *w, const struct worker *worker, const struct telemetry *telemetry);
/* Returns the reason why the instance is not running, or NULL if it is running or the reason is unknown. */
const char *view_reason(const struct instance *instance);
void view_group(struct json_writer *w, const struct control *control, const struct group *group);
/* Writes the group's fields into a JSON object that the caller has opened. */
void view_group_fields(struct json_writer *w, const struct control *control, const struct group *group);
/* Writes the placement's fields into a JSON object that the caller has opened. */
void view_placement(struct json_writer *w, const struct control *control, const struct instance *instance);
/* Writes the conditions, most severe first, into a JSON array that the caller has opened. */
void view_conditions(struct json_writer *w, const struct instance *instance, const struct instance_health *health);
/* Like view_conditions, for the conditions of all connectors. Returns the worst severity. */
enum severity view_connector_conditions(struct json_writer *w, const struct control *control);
/* Like view_connector_conditions, for files (file_conditions.h). */
enum severity view_file_conditions(struct json_writer *w, const struct api *api);
void view_migration(struct json_writer *w, const struct control *control, const struct migration *migration,
                    uint64_t wall_ms);
bool view_is_graceful_stop(const struct history_event *event); /* See WORKER_REASON_STOPPED. */
void view_event(struct json_writer *w, const struct control *control, uint32_t position); /* See control_history. */
/* Omits the conditions of files if `api` is NULL. */
void view_topology(struct json_writer *w, const struct control *control, const struct api *api);
/* Writes the "host" field of /health, with the clock, the certificates and the disk of this node. */
void view_host(struct json_writer *w, const struct api *api);
/* Writes the "pipelines" field with the counters of each pipeline that changed after telemetry revision `since`. */
void view_pipeline_counters(struct json_writer *w, const struct backend *backend, uint64_t since);
void view_scaling_policy(struct json_writer *w, const struct scaling_policy *policy);
/* Writes {"name":"grp","current":3,"versions":[...]}, with the newest version first. */
void view_history(struct json_writer *w, const struct group *group);
/* Writes one version of a group with its spec. */
void view_version(struct json_writer *w, const struct group_version *version);
/* Returns the map's values sorted by key, which gives pagination a stable order. The caller frees the array. */
void **view_sorted(const struct map *map, size_t *count);
/* Returns the source of a pipeline with its secrets masked. The result is cached in the group's spec. */
const char *view_masked_source(const struct group *group, uint32_t pipeline);

/* Reads the spec of a deployment or a dry run, and completes it from the stored group. */
#pragma once

#include "coordinator/api/request.h"

/* Parses `body` as a group spec, which the caller owns. On error, responds with 400 or 422 and returns NULL. */
struct spec *api_read_spec(struct request *req, const struct json *body, const char *path_name);
/* Replaces "***" in the spec's programs with the passwords stored in `group`, so that a client can send back a program
 * that it read from the API. Does nothing if `group` is NULL. */
void api_restore_secrets(struct spec *spec, const struct group *group);
/* A deployed pipeline keeps its number of Kafka shards unless the spec divides it. `group` may be NULL. */
void api_inherit_shards(struct spec *spec, const struct group *group);
/* Keeps the stored `rule` of each pipeline that omits it. A rollback always keeps it, because it renames no file. */
void api_inherit_rules(struct spec *spec, const struct group *group, bool is_rollback);

/* Parses, validates and writes connector definitions for the API, and masks their secrets. */
#pragma once

#include "common/base/arena.h"
#include "common/json/value.h"
#include "common/model/connector_def.h"
#include "coordinator/control/state/spec.h"

struct connector_spec { /* The user-supplied part of a connector. Free it with connector_spec_free. */
    char *name;
    char *type; /* A type in common/catalog. */
    struct label_list params; /* Sorted by key. All values are strings. */
    char *description; /* May be NULL. */
};

/* Parses a request body into *out, which the caller owns. `path_name` is the name from the URL of a PUT and overrides
 * the body. `stored` is the definition being replaced. Both may be NULL. A secret given as "***" keeps its stored
 * value, and is rejected if there is none.
 *
 * On failure, sets *why and returns ERR_TYPE (400 invalid_request), or ERR_INVALID or ERR_TOO_BIG (400
 * connector_validation). */
MUST_CHECK int connector_spec_parse(struct connector_spec *out, const struct json *body, const char *path_name,
                                    const struct connector_spec *stored, struct text_builder *why);
/* Like connector_spec_parse, without a cluster. A secret given as "***" is accepted, because it may be stored. */
MUST_CHECK int connector_spec_check(const struct json *body, struct text_builder *why);
/* Checks a definition that is used without being saved, and that is therefore not in the history. Returns ERR_INVALID
 * with a message in *why if it has an "env:" or "file:" reference that `stored` does not already send to the same
 * destination. `stored` may be NULL. */
MUST_CHECK int connector_spec_check_references(const struct connector_spec *spec, const struct connector_spec *stored,
                                               struct text_builder *why);
/* Writes the connector as a JSON object. Secrets appear as "***" unless `with_secrets` is set. Set it only when sending
 * to a worker that uses the connector. */
void connector_spec_write(struct json_writer *w, const struct connector_spec *spec, bool with_secrets);
/* Like connector_spec_write, for an object that is already open. */
void connector_spec_write_fields(struct json_writer *w, const struct connector_spec *spec, bool with_secrets);
bool connector_spec_equal(const struct connector_spec *a, const struct connector_spec *b);
/* Returns "connector_type" or the name of a parameter in which the settings differ, or NULL if they are the same. The
 * description is not compared. The result is borrowed from `a` or `b`. */
const char *connector_spec_difference(const struct connector_spec *a, const struct connector_spec *b);
/* True if both lead to the same server, with the same user and protocol version. */
bool connector_spec_has_same_peer(const struct connector_spec *a, const struct connector_spec *b);
/* The result borrows from `connector` and points into `arena`. */
struct connector_def connector_spec_def(const struct connector_spec *connector, struct arena *arena);
void connector_spec_free(struct connector_spec *spec);
const struct fields *connector_spec_fields(void);

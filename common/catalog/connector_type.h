/* Describes the connector types to the compiler, the coordinators and the workers. */
#pragma once

#include "common/base/text.h"
#include "common/catalog/topic_syntax.h"

/* Gives access to the parameters of one connector, regardless of how the caller stores them. */
struct connector_param_source {
    const void *self;
    /* Returns false if the parameter is not set. */
    bool (*get)(const void *self, const char *name, struct text *value);
};
/* Returns the name of a missing required parameter, or NULL. */
const char *connector_rules_missing(struct text type, const struct connector_param_source *params);
/* A conflict between parameters that are individually valid. It is reported as "`name` must be `expected`" instead of
 * letting one parameter silently win. */
struct connector_conflict {
    const char *name, *expected;
};
bool connector_rules_conflict(struct text type, const struct connector_param_source *params,
                              struct connector_conflict *out);

enum connector_capability {
    CONNECTOR_SOURCE = 1 << 0, /* Allowed in .from. Every type is allowed in .to. */
    CONNECTOR_LOCAL = 1 << 1, /* Not available in a deployed pipeline. */
    CONNECTOR_ACKS_EARLY = 1 << 2, /* Acknowledges inputs on receipt, so a crash can lose them. */
    CONNECTOR_NEEDS_IDS = 1 << 4, /* Its outputs need identities, so a .to requires a feed. */
    CONNECTOR_BATCHES = 1 << 5, /* Sends many outputs at once, so a direct pipeline needs a wide window. */
    /* A database. It stores each output exactly once as a row, and its queries can fill lookup tables. */
    CONNECTOR_TABLES = 1 << 6,
    CONNECTOR_QOS = 1 << 7, /* The `qos` argument of a .to selects its guarantee. */
    CONNECTOR_CLEAN_SESSION = 1 << 8, /* The peer discards queued and unacknowledged inputs on a reconnect. */
    CONNECTOR_LOG = 1 << 10, /* A replayable log. A source seeks to the positions in its state. */
    CONNECTOR_PARTITIONS = 1 << 11, /* The topics of this log have numbered partitions, and its records have keys. */
    CONNECTOR_DEDUPLICATES = 1 << 12, /* The peer discards an output whose identity it has recently stored. */
    /* Takes only the unchanged outputs of alarms. Active alarms are resent at the interval in `resend_ms`. */
    CONNECTOR_ALARMS = 1 << 13,
};

struct connector_type {
    const char *name;
    unsigned capabilities; /* Those that do not depend on parameters. */
    /* The remaining fields may be NULL. Lists end with NULL. */
    const char *const *required; /* At least one of these parameters must be set. */
    const char *const *endpoint; /* Parameters that determine where secrets are sent, and how they are protected. */
    /* Parameters that select the session or the consumer at the peer, or determine whether it can be resumed. */
    const char *const *session;
    const struct topic_syntax *topics; /* If set, each .from and .to needs a topic. */
    /* The arguments of .from and .to that apply to this type. An argument that no type lists applies to all. */
    const char *const *from_args, *const *to_args;
    unsigned (*param_capabilities)(const struct connector_param_source *params);
    bool (*has_conflict)(const struct connector_param_source *params, struct connector_conflict *out);
};

const struct connector_type *connector_type_find(struct text name); /* Returns NULL for an unknown type. */
const struct connector_type *connector_type_at(size_t index); /* Returns NULL after the last type. */
/* True if the argument of .from (`is_source`) or .to applies only to other types. False for an unknown type. */
bool connector_ignores_argument(struct text type, bool is_source, struct text name);
/* Returns the syntax of the first type whose topic argument has this name, or NULL. */
const struct topic_syntax *connector_syntax_of_argument(struct text name);
void connector_append_types(struct text_builder *out); /* Appends the type names, separated by commas. */
/* False for an unknown type. If `params` is NULL, only capabilities that do not depend on parameters are considered. */
bool connector_has_capability(struct text type, const struct connector_param_source *params,
                              enum connector_capability capability);

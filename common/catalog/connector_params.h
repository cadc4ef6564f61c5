/* Validates connector parameters and masks their secrets. The compiler, coordinators and workers all use the rules in
 * connector_params.def. The functions do no I/O and are thread-safe. */
#pragma once

#include "common/base/nearest.h"

#define CONNECTOR_MASK "***"
#define CONNECTOR_DUMMY "xxx" /* Replaces a mask in a program that must compile without its secrets. */

#define CONNECTOR_VARIABLE "PERUN_SECRET_" /* Parameters may reference only environment variables with this prefix. */

enum connector_value {
    CONNECTOR_TEXT,
    CONNECTOR_LIST, /* Comma-separated. VPL also accepts an array of strings. */
    CONNECTOR_SECRET,
    CONNECTOR_USER,
    CONNECTOR_FILE,
    CONNECTOR_NUMBER,
    CONNECTOR_CHOICE,
    CONNECTOR_PATH,
    CONNECTOR_RELATIVE,
    CONNECTOR_HOST,
    CONNECTOR_HOSTS, /* One host, or several that are separated by commas. */
    CONNECTOR_TOPIC,
    CONNECTOR_URL,
    CONNECTOR_BROKER
};

/* One row of connector_params.def. */
struct connector_rule {
    const char *type, *name;
    enum connector_value value;
    uint64_t min, max; /* The range of a CONNECTOR_NUMBER. */
    const char *const *choices; /* The values of a CONNECTOR_CHOICE, followed by NULL. Otherwise NULL. */
    const char *noun; /* Names a value in error messages. If NULL, the name follows from `value`. */
    bool is_multiline;
    const char *default_value; /* NULL unless the default is a constant. */
    const char *default_note; /* Describes a default that the connector computes. May be NULL. */
    const char *help;
};

/* Returns the rule for a parameter, or NULL if the connector type has no such parameter. */
const struct connector_rule *connector_rule_find(struct text type, struct text name);
const struct connector_rule *connector_rule_at(size_t index); /* Returns NULL after the last rule. */
/* Returns the constant default of a parameter, or NULL if there is none or the type has no such parameter. */
const char *connector_param_default(const char *type, const char *name);
/* Appends a description of the valid values that can follow "must be", such as "a port from 1 to 65535". */
void connector_rule_append_expected(struct text_builder *out, const struct connector_rule *rule);
/* Resolves an alias that VPL source may use for a parameter. Returns any other name unchanged. */
struct text connector_param_canonical(struct text type, struct text name);
bool connector_param_is_file(struct text name); /* True if this parameter holds a file name in any connector type. */
struct nearest connector_rule_nearest(struct text type, struct text name);
/* True if `value` satisfies the rule. References ("env:PERUN_SECRET_X", "file:NAME") always pass, because only the
 * worker can resolve them. */
bool connector_rule_allows(const struct connector_rule *rule, struct text value);
/* True if 5.0 means 5 in this parameter. In the others, a number is text and keeps its spelling. */
bool connector_param_is_numeric(struct text type, struct text name);
/* Applies the checks that only a new value must pass, because earlier versions may have stored it. Returns a
 * description of the expected value, or NULL if there is no problem. Parameters such as hosts, topics and client ids
 * cannot be references, because their values appear in errors, events and logs. */
const char *connector_value_problem(const struct connector_rule *rule, struct text value);

/* A reference names an environment variable or a file, and is resolved on the worker. */
bool connector_param_is_reference(struct text value);

struct connector_url {
    bool is_valid, is_tls;
};
/* `kind` is CONNECTOR_URL or CONNECTOR_BROKER. */
struct connector_url connector_url_inspect(struct text value, enum connector_value kind);

/* True if the whole value is a secret, which also applies to an unknown parameter. */
bool connector_param_is_secret(struct text type, struct text name);
/* Returns the next part of `value` that is masked, or an empty slice. `from` is 0 or the end of the previous part. */
struct text connector_param_next_secret(struct text type, struct text name, struct text value, size_t from);
/* Appends a value for display. Secrets, unknown parameters and credentials in URLs are replaced with "***". References
 * are not secret and are shown unchanged. */
void connector_param_append_masked(struct text_builder *out, struct text type, struct text name, struct text value);
/* True if `value` contains a mask in place of a stored secret. */
bool connector_param_is_masked(struct text value);

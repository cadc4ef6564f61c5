/* The common parts of the checks that refuse a rule until it states a choice which no default can make. The hint of
 * each error is the line for a new rule, and report_keeping() adds the text for a deployed one. */
#pragma once

#include "common/vpl/check/check_upstream.h"

struct insertion { /* The place of missing text. */
    uint32_t offset; /* In front.source. */
    struct position at; /* A position on the same line, for the diagnostic. */
};

bool intent_is_one_line(const struct front *front, uint32_t from, uint32_t to);
/* Returns the insertion at `offset`. Its position is `near` if that is on the same line. */
struct insertion intent_insertion(const struct front *front, uint32_t offset, struct position near);
/* Returns the end of the first line of `args`, which must not be empty. `call` is the position of their call. */
struct insertion intent_new_argument(const struct front *front, const struct arg_list *args, struct position call);
const char *intent_inserted(struct front *front, struct insertion where, const char *text); /* See front_corrected(). */
/* Calls report_keeping() for a further argument, such as "idle: null", of the operator or source `name`. */
void intent_keep_argument(struct front *front, struct insertion where, const char *name, const char *argument);
const char *intent_duration(struct front *front, int64_t ms); /* Returns a literal such as "90m". */
/* Returns `ms`, or the longest `keep` within the window's limit on results if that is shorter. */
int64_t intent_limit_keep(const struct program_window *window, int64_t ms);

/* True if `step` of `stream` receives the messages of the .from in `source` directly. */
bool intent_reads_source(const struct stream_decl *stream, const struct step *step, const struct stream_decl *source);
/* Returns the expression of a called function whose body is one expression. Returns NULL for anything else. */
struct expr *intent_function_result(const struct checker *c, const struct expr *call);
/* Replaces a name by the upstream item or the earlier item that defines it, repeatedly. `at` is the place of `expr`. */
struct expr *intent_definition(struct checker *c, struct place at, struct expr *expr);

/* Reports E136 and returns true for a name such as `True` or `None`, unless the program has a field of that name. */
bool check_foreign_literal(struct checker *c, const struct scope *scope, const struct expr *name);
/* The same for `none` or `nil` in a checked `==`, `!=` or `in`. Elsewhere, a lowercase word is a plausible field. */
void check_compared_literals(struct checker *c, const struct scope *scope, const struct expr *comparison);
void check_wildcard_keys(struct checker *c, struct stream_decl *stream);
void check_source_zones(struct checker *c, const struct stream_decl *stream); /* Checks the timer and the steps. */

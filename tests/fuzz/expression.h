/* Generates a VPL expression and an event from fuzzer input, both as text and in the oracle's representation. */
#pragma once

#include "tests/fuzz/oracle.h"

#define EXPRESSION_DEPTH_MAX 6u /* Depth of the root node. The root is never a leaf. */

/* A cursor over the fuzzer input. It yields zeros after the end of the input, which terminates the recursion. */
struct expression_source {
    const uint8_t *data;
    size_t size;
    size_t at;
    unsigned nodes_left;
};

enum expression_type { WANT_ANY, WANT_NUMBER, WANT_STRING, WANT_BOOL, WANT_ARRAY, WANT_MAP, WANT_TIME };

/* Consumes one input byte and returns a number less than `limit`. */
unsigned expression_byte(struct expression_source *source, unsigned limit);
/* Generates an expression of type `want` in the oracle's arena. */
struct oracle_node *expression_make(struct oracle *o, struct expression_source *source, enum expression_type want,
                                    unsigned depth);
/* Generates field-to-literal comparisons combined with `and`, `or` and `not`. */
struct oracle_node *expression_make_condition(struct oracle *o, struct expression_source *source, unsigned depth);
/* Appends the VPL source of an expression. It is fully parenthesized unless `is_minimal` is set. */
void expression_print(struct text_builder *out, const struct oracle_node *node, bool is_minimal);
/* Generates an event and stores it in o->event. Appends its JSON text, with random whitespace and escapes, to
 * `json`. */
void expression_make_event(struct oracle *o, struct expression_source *source, struct text_builder *json);

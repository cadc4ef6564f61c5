/* Gives every stateful operator the identity that decides whether it keeps its state across an update.
 *
 * By default, an operator is stateful and all of its arguments are part of its identity. A new operator or parameter
 * therefore resets state when it changes, until identity.c lists it as an exception. */
#pragma once

#include "common/vpl/syntax/ast.h"

/* Returns the manifest of a checked program, allocated in `arena`. Also sets the `identity` fields and expr.id in the
 * AST. Call it before the emitter, which rewrites expressions. */
struct state_manifest identity_run(struct front *front, const struct ast *ast, struct arena *arena);

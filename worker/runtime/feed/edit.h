/* The steps of replacing a runner that other files of the runtime take. feed.h has the functions for the host. Only the
 * feed's thread may call these functions. */
#pragma once

#include "worker/runtime/runner.h"

/* Applies INPUT_PROGRAM: builds a runner from the record, and replaces the member's runner with it. On error, *why may
 * contain a message. */
MUST_CHECK int member_apply_program(struct member *member, const struct input_record *record, struct text_builder *why);
/* Passes the state and the connections of `before` to its successor. Call when the only open connections are those
 * that the successor continues. */
void runner_complete_edit(struct runner *before);

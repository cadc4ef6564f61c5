/* Reads the shared feeds and the keys of release 0.3. That release turned a running pipeline into a carrier when a
 * second pipeline joined it. The rules continued in the feed's first member, which then logged their state. The outputs
 * that were queued at that moment stayed with the carrier (see output_queue_earlier). */
#pragma once

#include "worker/runtime/runner.h"

#define RELEASE_0_3_FIRST_MEMBER 1u /* The number of that member. The feed had no other at that time. */

/* Replays the program record that turned a pipeline into `carrier`. If that record kept the state, the first member
 * lacks its state until an INPUT_STATE record follows. */
void release_0_3_add_member(struct runner *carrier, struct bytes program, bool keeps_state);
/* Returns false, and appends the reason to *why, if the loaded feed has a member that never received its state. */
MUST_CHECK bool release_0_3_is_complete(const struct feed *feed, struct text_builder *why);
/* Returns false, and appends the reason to *why, if only one of the runner and the snapshot belongs to a
 * carrier. The backup and the snapshot are then from different sides of the change. */
MUST_CHECK bool release_0_3_has_same_role(const struct runner *runner, struct bytes snapshot, struct text_builder *why);
/* Appends a description to *loss if loading the feed has discarded state, because a key had two spellings. */
void release_0_3_describe_collisions(const struct feed *feed, struct text_builder *loss);

/* True if the result of feed_write_state has a program of release 0.3, whose source may contain secrets. */
bool release_0_3_may_have_secrets(struct bytes state);
/* Appends a copy of that state whose programs have passed through copy_program_append. Malformed parts are copied. */
void release_0_3_append_masked(struct bytes_buffer *out, struct runner_spec environment, struct bytes state);

/* Passes a feed's inputs to its members, and changes the members of a shared feed. Only the feed's thread may call
 * these functions. */
#pragma once

#include "worker/runtime/runner.h"

/* Applies an INPUT_MEMBER record. Returns false if it is invalid. */
bool feed_apply_change(struct feed *feed, const struct input_record *record);
void member_change(struct member *member, enum member_change change, struct bytes payload); /* Logs and applies it. */
void member_fall_behind(struct member *member, uint64_t time_ms); /* Does nothing if it already is behind. */
void member_change_at(struct member *member, enum member_change change, uint64_t time_ms); /* Logs and applies it. */
void member_set_missed_updates(struct member *member, bool has_missed); /* Logs the flag if it changes. */
struct member *feed_admit(struct feed *feed, struct text id, uint64_t time_ms); /* Finds the member, or adds it. */
void feed_set_members(struct feed *feed, struct text ids, uint64_t time_ms); /* See runner_handoff.members. */
void member_on_closed(struct member *member, uint64_t time_ms); /* Call when its runner ends without a successor. */
/* Passes a broadcast input to the pipelines that are not behind, and queues it for the others. */
void feed_apply_input(struct feed *feed, const struct input_record *record);
void feed_broadcast(struct feed *feed, struct input_record record); /* Logs and applies an input. Primary only. */

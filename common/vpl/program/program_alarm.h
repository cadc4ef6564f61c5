/* Finds the alarms of a program and the sinks that they feed. The functions only read the program and are thread-safe.
 */
#pragma once

#include "common/vpl/program/program.h"

/* Returns the .alarm of the stream, or NULL. A stream has at most one. */
const struct program_operator *program_stream_alarm(const struct program_stream *stream);
/* Finds the nearest alarms upstream of operator `at` of program->streams[stream], which is usually a .to. Sets their
 * entries in `is_source`, which is indexed by stream and must be zeroed. Returns true if all events of the operator are
 * outputs of these alarms, with nothing but `.to` and unconditional `merge` in between. */
bool program_alarms_before(const struct program *program, uint32_t stream, uint32_t at, bool *is_source);

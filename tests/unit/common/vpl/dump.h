/* Dumps a compiled program as text, for comparison in tests. */
#pragma once

#include "common/vpl/program/program.h"

void program_dump(const struct program *program, struct text_builder *out);

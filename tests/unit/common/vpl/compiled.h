/* Test helpers that compile VPL and return the diagnostics or the program as a string. */
#pragma once

#include "common/vpl/program/program.h"
#include "tests/unit/test.h"

/* Returns codes and positions, such as "E030 1:24|W013 2:5", or "" if there are no diagnostics. The result is valid
 * until the next call. */
const char *codes_of(const char *source);
const char *codes_of_text(struct text source, enum vpl_mode mode);
/* Returns the formatted diagnostics without source excerpts, such as "f:1:24: error E030: ... (hint)\n". */
const char *messages_of(const char *source);
/* Returns the dump of the compiled program, or "" if the source has errors. */
const char *dump_of(const char *source);
/* Like dump_of() for a program that is already deployed, so that a NEW_ERROR does not refuse it. */
const char *deployed_dump_of(const char *source);
/* Returns `count` copies of `piece` between `before` and `after`. The result is valid until the next call of
 * repeated(). */
struct text repeated(const char *before, const char *piece, unsigned count, const char *after);

#define CHECK_CODES(source, expected) CHECK_STR(codes_of(source), expected)
#define MQ "connector Mq = mqtt(host: \"h\")\n"

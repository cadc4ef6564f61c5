/* Describes the errors of a deployed program that keeps running, for the condition `program_outdated`. */
#pragma once

#include "common/vpl/syntax/report.h"

/* Returns the source with front.fixes applied, in front.arena. The result is empty if a fix is unknown. */
struct text report_fixed_source(struct front *front);
/* Sets program->new_error. `fixed` was compiled from report_fixed_source(), or is NULL if that was impossible. */
void report_outdated(struct front *front, struct program *program, const struct program *fixed);

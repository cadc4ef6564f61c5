/* The preprocessor. It expands declaration loops and imports as text, before parsing. A loop body is copied once per
 * value, with its placeholders filled in. An `import` is replaced by the contents of the file. */
#pragma once

#include "common/vpl/syntax/report.h"

/* Replaces front->source with the expanded text and records the original positions in front->source_map. Returns false
 * after reporting E092 or E093. */
MUST_CHECK bool expand_source(struct front *front);

/* Recognizes peers that run perun 0.2, which does not state its format. */
#pragma once

#include <stdint.h>

#include "common/json/value.h"

/* Returns the format of a worker whose `version` field has this value, or 0 if the worker does not run 0.2. */
uint32_t wire_0_2_format(const struct json *version);
/* Translates the error with which a coordinator of 0.2 rejects a later worker. Returns any other error unchanged. */
const char *wire_0_2_explain(const char *error);

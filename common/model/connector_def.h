/* A connector as it is passed to a worker. common/catalog defines the types and their parameters. */
#pragma once

#include <stdint.h>

struct named_text { /* A parameter or label. The strings are borrowed. */
    const char *name;
    const char *value;
};
/* A connector declaration with borrowed strings. References ("env:NAME", "file:NAME") are not yet resolved. */
struct connector_def {
    const char *name;
    const char *type;
    const struct named_text *params; /* Includes unmasked secrets. */
    uint32_t params_count;
};

/* The definition of a standalone pipeline, as it appears in requests and in the saved pipeline list. */
#pragma once

#include "common/base/file_bundle.h"
#include "common/json/value.h"

struct definition { /* The arena owns all fields. */
    const char *source;
    struct file_bundle files;
    const char *state_budget; /* A size such as "512MiB", or NULL for the default. */
    struct arena arena;
};

/* Reads `source`, `files` and `state.budget` into a zeroed *out, which the caller frees even after a failure. Returns
 * ERR_TYPE or ERR_INVALID with a message in *why. */
MUST_CHECK int definition_read(struct definition *out, const struct json *object, struct text_builder *why);
void definition_write(struct json_writer *w, const struct definition *definition); /* Adds fields to an open object. */
bool definition_equal(const struct definition *a, const struct definition *b);
struct definition definition_take(struct definition *definition); /* Moves the content out, leaving it zeroed. */
void definition_free(struct definition *definition);

/* The health conditions of files. They are not replicated.
 * - `perun run` records those of its rules in a file (cli/site/file_record.h), which is read for each request.
 * - Each coordinator reports those of its key file and data directory (coordinator/node_conditions.c).
 *
 * A coordinator sends both kinds to the others, so that all of them report the same health. A difference between
 * their keys is not sent, because each coordinator detects it. */
#pragma once

#include "common/base/arena.h"
#include "common/model/condition.h"
#include "common/base/text.h"

struct api;

struct file_conditions {
    struct file_condition {
        enum condition_type type;
        const char *file, *cause, *fix;
        uint64_t since_ms;
    } * items;
    uint32_t count;
    struct arena arena; /* Owns the strings. */
};

struct file_conditions file_conditions_read(const struct api *api); /* The caller frees the result. */
/* Replaces `out` with a JSON array of this coordinator's conditions, which has only the first few of each type. */
void file_conditions_share(const struct api *api, struct text_builder *out);
/* Appends a sentence that names the coordinators if their API keys differ now. Otherwise appends nothing. */
void file_conditions_compare_keys(const struct api *api, struct text_builder *out);
void file_conditions_free(struct file_conditions *conditions);

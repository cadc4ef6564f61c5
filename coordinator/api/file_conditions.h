/* The health conditions of the files of `perun run`. That command records them in a file (cli/local/file_record.h),
 * which its coordinator reads for each request. They are not replicated, because a site has only one coordinator. */
#pragma once

#include "common/base/condition.h"
#include "common/json/value.h"

struct file_conditions {
    struct file_condition {
        enum condition_type type;
        const char *file, *cause, *fix;
        uint64_t since_ms;
    } * items;
    uint32_t count;
    struct json *record; /* Owns the strings. */
};

/* The result is empty if `path` is NULL or has no record yet. The caller frees it. */
struct file_conditions file_conditions_read(const char *path);
void file_conditions_free(struct file_conditions *conditions);

/* Decides which deployed pipeline belongs to each rule file, so that a renamed or moved file keeps its pipeline and
 * state. It reads no files and sends no requests. */
#pragma once

#include "cli/client/deployed.h"

struct rule_file {
    struct part part;
    /* The caller owns these strings. */
    char *group; /* With part.name, the pipeline that the file becomes if it is new. */
    char *root; /* The name of the folder argument if the file is in a subfolder of it. Otherwise NULL. */
    char *source; /* The program with masked secrets, or NULL if the file cannot be read. */
    bool is_in_folder;
    const struct deployed_pipeline *pipeline; /* The result of renames_match. NULL if the rule is new. */
};

/* Assigns each pipeline that is not claimed yet to at most one file, and marks it as claimed. */
void renames_match(struct rule_file *files, size_t count, struct deployed *deployed);
/* Renames the part after its pipeline, and sets part.rule if the cluster must record the file. A new rule gets a name
 * such as "hot-2" if a renamed rule still has the pipeline "hot". */
void renames_name_pipeline(struct rule_file *files, size_t count, size_t at, const struct deployed *deployed);

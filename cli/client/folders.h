/* Reads the files and folders on the command line. A .vpl file is a rule, unless a spec file lists it or a program
 * imports it. A new rule becomes a pipeline with the name of its file, and the rules of a folder form one group. A rule
 * whose file is renamed or moved keeps its pipeline (renames.h). */
#pragma once

#include "cli/client/spec_file.h"

struct folders_options {
    const struct option_list *paths;
    const char *group; /* The group for all rules, or NULL. */
    bool prunes; /* Orphans are pending instead of skipped. */
    /* Set by `perun run` only. Maps "GROUP/PIPELINE" to its struct rule_hashes (deployed.h). All pipelines then
     * belong to the paths, and each spec file is treated like one in a folder. */
    const struct map *known;
};

/* Adds the path to *out or, if it is a folder, the .vpl files in it and its subfolders. Prints any error. */
MUST_CHECK int folders_list_programs(const char *path, struct option_list *out);
/* Adds the JSON and YAML files in a folder and its subfolders to *out or, if the path is a file, those next to it.
 * Prints any error. */
MUST_CHECK int folders_list_specs(const char *path, struct option_list *out);
/* Adds the connectors, groups and rules in the paths to *items. The cluster is consulted for the pipelines of rules.
 * If `client` is NULL, all rules count as new.
 *
 * Returns an exit code. Nothing may be applied after an error. A rule or a file in a folder that cannot be used is not
 * such an error. It is reported, and becomes a failed part. */
int folders_read(struct spec_items *items, struct client *client, struct folders_options options);

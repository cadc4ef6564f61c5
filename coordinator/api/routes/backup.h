/* Removes secrets from a backup, and names the files of a restored one. A backup without a passphrase has "***" in
 * place of each secret in connectors and programs, as API responses do. These functions do no I/O. */
#pragma once

#include "coordinator/control/state/state.h"

/* Masks all secrets in place. Use it only on a copy of the state, because pipelines cannot run with masked secrets. */
void backup_hide_secrets(struct control *c);
/* Writes one JSON array element for each object whose secrets must be entered again after a restore, for example
 * "connector mq: password" or "program grp/px". */
void backup_put_missing(struct json_writer *w, const struct control *c);
/* Like backup_put_missing, for the programs whose state can contain a secret that workers cannot replace. `names` is
 * the set of those that workers have reported, as "group/pipeline". Adds the programs with warning W049 to it. */
void backup_put_exposed(struct json_writer *w, const struct control *c, struct map *names);

/* The folder of a data directory that has the state in a restored backup. */
#define BACKUP_PARTS_DIRECTORY "restored"
/* Returns the path of a file in that folder, which is borrowed from *out. */
const char *backup_part_path(struct text_builder *out, const char *data_dir, const char *pipeline_id, uint64_t part);

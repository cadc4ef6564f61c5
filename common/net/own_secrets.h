/* The keys and key files of this process and its site. An operator can make a connector send a secret file to any
 * server, so connectors must not use these. Add them before any thread starts. Forked children inherit them. */
#pragma once

#include "common/base/text.h"

/* Both functions copy their argument, and ignore NULL and "". A file may be created or replaced later. */
void own_secrets_add_key(const char *key);
void own_secrets_add_file(const char *path);
/* True if `path` is another name for one of the files, or if its `content` contains one of the keys or files, or an
 * admin or worker key of such a file. Blocks while it reads the files. Thread-safe. */
bool own_secrets_match(const char *path, struct text content);

/* The join file, which holds the identity of an invited machine. It is a PEM block (RFC 7468) with a SHA-256 hash,
 * followed by the JSON of machine_write. The hash detects damage, not forgery. These functions do no I/O. */
#pragma once

#include "cli/client/machine.h"

#define JOIN_FILE_LABEL "PERUN JOIN FILE" /* An incompatible format needs another label. */

void join_file_write(struct text_builder *out, const struct machine *machine);
/* Returns NULL, or the problem as a static phrase such as "is damaged". The caller frees *out in either case. */
const char *join_file_parse(struct machine *out, struct text file);

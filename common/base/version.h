/* The version of this build, taken from project() in CMakeLists.txt. The returned strings are static. */
#pragma once

/* The format of commands, control snapshots and all messages between nodes. Nodes work together only if their formats
 * are equal. Increment it for any change that a released version would apply or read differently. See
 * docs/internals/saved-state.md. */
#define CONTROL_FORMAT 10u
#define VERSION_MISMATCH_ADVICE "Run the same version on all coordinators and workers. See docs/operations/upgrade.md"

const char *version_text(void); /* In the form "MAJOR.MINOR.PATCH". */
const char *version_commit(void); /* The short Git hash, or "unknown". */

/* The version of this build, taken from project() in CMakeLists.txt, and the formats of each release. The returned
 * strings are static. See docs/internals/saved-state.md. */
#pragma once

#include <stdint.h>

/* The newest format of commands, control snapshots and messages between nodes. Increment it for any change that a
 * released version would apply or read differently. A cluster keeps its active format until all nodes support this
 * one. */
#define CONTROL_FORMAT 11u
#define CONTROL_FORMAT_OLDEST 10u /* Every release supports all formats from this one on. */
/* The format of the state that workers send to each other. A worker reads all earlier ones, and writes only this one.
 */
#define STANDBY_PROTOCOL 11u
/* A worker that downloads the state of a replaced shard sends its STANDBY_PROTOCOL in this header. */
#define STANDBY_PROTOCOL_HEADER "x-perun-standby-protocol"
#define VERSION_MISMATCH_ADVICE "Run the same version on all coordinators and workers. See docs/operations/upgrade.md"

const char *version_text(void); /* In the form "MAJOR.MINOR.PATCH". */
const char *version_commit(void); /* The short Git hash, or "unknown". */

struct version_formats {
    uint32_t control, standby; /* The CONTROL_FORMAT and the STANDBY_PROTOCOL of a release. */
};
/* Returns the formats of the release with this version_text. For a later release, an unknown string or NULL, returns
 * those of this build. */
struct version_formats version_formats(const char *version);

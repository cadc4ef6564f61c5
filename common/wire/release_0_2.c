/* In 0.2, `version` was the name of the release. It now is the format number, so that a coordinator of 0.2 rejects a
 * later worker before it assigns anything. */
#include "common/wire/release_0_2.h"

#include "common/base/version.h"

uint32_t wire_0_2_format(const struct json *version)
{
    return json_is(version, JSON_STRING) ? 8 : 0;
}

const char *wire_0_2_explain(const char *error)
{
    if (strstr(error, "version must be a string") == NULL) return error;
    return "the coordinator runs perun 0.2, which is older than this worker. " VERSION_MISMATCH_ADVICE;
}

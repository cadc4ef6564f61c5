/* Exposes the version and commit that the build system defines, and the formats of each release. */
#include "common/base/version.h"

#include <stdbool.h>
#include <string.h>

const char *version_text(void)
{
    return PERUN_VERSION;
}

const char *version_commit(void)
{
    return PERUN_COMMIT;
}

static bool is_between(const char *version, const char *first, const char *end)
{
    return version != NULL && strverscmp(version, first) >= 0 && strverscmp(version, end) < 0;
}

/* A release that increments a format adds a line for its predecessors. */
struct version_formats version_formats(const char *version)
{
    if (is_between(version, "0.3", "0.7")) return (struct version_formats){.control = 10, .standby = 10};
    return (struct version_formats){.control = CONTROL_FORMAT, .standby = STANDBY_PROTOCOL};
}

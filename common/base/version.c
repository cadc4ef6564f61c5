/* Exposes the version and commit that the build system defines. */
#include "common/base/version.h"

const char *version_text(void)
{
    return PERUN_VERSION;
}

const char *version_commit(void)
{
    return PERUN_COMMIT;
}

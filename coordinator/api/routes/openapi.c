/* Serves the OpenAPI description, which docs/tools/generate produces and the build embeds in the binary. */
#include "common/base/embed.h"
#include "coordinator/api/handler.h"

EMBED(coordinator_openapi, PERUN_OPENAPI);

void api_openapi(struct request *req)
{
    request_respond_as(req, 200, API_JSON, EMBEDDED(coordinator_openapi));
}

/* Reads the programs of a trial or a backtest from a request. */
#pragma once

#include "coordinator/api/request.h"

/* Copies the program of `deployed`, without its secrets, to out->previous and out->previous_files. */
void api_copy_deployed(struct request *req, const struct spec_pipeline *deployed, struct backend_programs *out);
/* Copies the program in the body fields "source" and "files", and that of `deployed` unless it is NULL. On error,
 * responds with 400 and returns false. */
bool api_read_programs(struct request *req, const struct spec_pipeline *deployed, struct backend_programs *out);

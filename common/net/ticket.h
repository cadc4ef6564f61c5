/* Tickets authorize a specific state transfer between workers. A ticket is an HMAC made with the token of the worker
 * that verifies it. A coordinator can therefore grant another worker access without revealing that token.
 *
 * A token is a random secret of one worker process, which only the coordinators receive. The worker's API key cannot
 * serve this purpose, because workers may share it. Thread-safe. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/text.h"

#define TICKET_BYTES 65 /* HMAC-SHA256 in hexadecimal, plus the terminator. */

#define TOKEN_HEADER "x-perun-token" /* Proves to a worker that a request comes from a coordinator. */

/* Creates the ticket to pass the state of `pipeline_id` from `epoch` to `for_epoch`. A NULL token is treated as "". */
void ticket_for_state(char out[TICKET_BYTES], const char *token, const char *pipeline_id, uint64_t epoch,
                      uint64_t for_epoch);
bool ticket_matches(const char *ticket, struct text presented); /* Compares in constant time. */

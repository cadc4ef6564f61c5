/* Tickets authorize a specific state transfer between workers. A ticket is an HMAC made with the key of the worker that
 * verifies it. A coordinator can therefore grant another worker access without revealing that key. Thread-safe. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/text.h"

#define TICKET_BYTES 65 /* HMAC-SHA256 in hexadecimal, plus the terminator. */

/* Creates the ticket to pass the state of `pipeline_id` from `epoch` to `for_epoch`. A NULL key is
 * treated as "". */
void ticket_for_state(char out[TICKET_BYTES], const char *key, const char *pipeline_id, uint64_t epoch,
                      uint64_t for_epoch);
bool ticket_matches(const char *ticket, struct text presented); /* Compares in constant time. */

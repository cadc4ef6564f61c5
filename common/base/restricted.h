/* Keeps event data in error messages away from API keys with the viewer role. */
#pragma once

#include "common/base/text.h"

/* Precedes the part of a message that can contain event data, such as a sink's response. That part extends to the end
 * of the string, so it stays restricted if the message is truncated or embedded in another message. */
#define RESTRICTED_DETAIL "; restricted detail: "

/* Replaces the restricted part of each string in serialized JSON. The result borrows from `json` or `buffer`. */
struct text restricted_hide(struct text json, struct text_builder *buffer);

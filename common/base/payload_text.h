/* The notation for binary payloads in event files, traces and trials: "hex:00ff" or "base64:AP8=". */
#pragma once

#include "common/base/arena.h"
#include "common/base/bytes.h"

#define PAYLOAD_TEXT_USAGE "expected pairs of hexadecimal digits after `hex:`, or padded base64 after `base64:`"

/* True for UTF-8 without control characters other than whitespace. */
bool payload_is_text(struct text payload);
/* Appends a payload so that payload_text_decode() restores it. Ordinary text is appended unchanged. */
void payload_text_append(struct text_builder *out, struct text payload);
/* Replaces *payload with its bytes in `arena` if it uses the notation. Returns false if the encoding is invalid. */
MUST_CHECK bool payload_text_decode(struct text *payload, struct arena *arena);

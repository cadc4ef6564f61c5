/* Base64 (RFC 4648, section 4), used to embed binary data in JSON. */
#pragma once

#include "common/base/bytes.h"
#include "common/base/err.h"
#include "common/base/text.h"

void base64_append(struct text_builder *out, struct bytes bytes);
/* Decodes `source` and appends the result. Returns ERR_PARSE and appends nothing if `source` is not valid base64. */
MUST_CHECK int base64_read(struct text source, struct bytes_buffer *out);

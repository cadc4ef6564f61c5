/* Names and descriptions of error codes. */
#include "common/base/err.h"

static const char *const err_texts[ERR_POSITION_COUNT] = {
    [0] = "ok",
#define X(name, text) [name##_POSITION] = text,
#include "common/base/err.def"
#undef X
};

static const char *const err_names[ERR_POSITION_COUNT] = {
    [0] = "ERR_OK",
#define X(name, text) [name##_POSITION] = #name,
#include "common/base/err.def"
#undef X
};

const char *err_text(int code)
{
    return code <= 0 && code > -ERR_POSITION_COUNT ? err_texts[-code] : "unknown error";
}

const char *err_name(int code)
{
    return code <= 0 && code > -ERR_POSITION_COUNT ? err_names[-code] : "ERR_UNKNOWN";
}

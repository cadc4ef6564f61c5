/* Error codes. Functions return 0 on success or a negative enum err. The codes are listed in err.def. */
#pragma once

#include "common/base/macros.h"

enum err_position {
    ERR_POSITION_NONE = 0,
#define X(name, text) name##_POSITION,
#include "common/base/err.def"
#undef X
    ERR_POSITION_COUNT
};

enum err {
    ERR_OK = 0,
#define X(name, text) name = -name##_POSITION,
#include "common/base/err.def"
#undef X
};

/* Returns a short, static description of an error code. Unknown codes are accepted. */
const char *err_text(int code);
/* Returns the name of an error code, such as "ERR_TIMEOUT", as a static string. */
const char *err_name(int code);

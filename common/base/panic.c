/* Reports a fatal error and aborts the process. */
#include "common/base/panic.h"

#include <stdio.h>
#include <stdlib.h>

#include "common/base/console.h"

void panic_at(const char *file, int line, const char *message)
{
    fprintf(stderr, "perun: broken invariant at %s:%d: %s\n", file, line, message);
    fflush(stderr);
    console_flush();
    abort();
}

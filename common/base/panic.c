/* Reports a fatal error and aborts the process. */
#include "common/base/panic.h"

#include <stdio.h>
#include <stdlib.h>

void panic_at(const char *file, int line, const char *what)
{
    fprintf(stderr, "perun: broken invariant at %s:%d: %s\n", file, line, what);
    fflush(stderr);
    abort();
}

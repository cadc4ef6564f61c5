/* Loads a shared library on first use. A client library such as libcurl depends on some 30 others. Linking it would add
 * several milliseconds to every command and 4 MB to every process.
 *
 *     #define ZIP_FUNCTIONS(X) X(zip_open) X(zip_close)
 *     static struct { ZIP_FUNCTIONS(SHARED_LIBRARY_FIELD) } zip;
 *
 *     if (shared_library_load("libzip.so.4", ZIP_FUNCTIONS(SHARED_LIBRARY_NAME), &zip, why) == 0) zip.zip_open(...);
 */
#pragma once

#include "common/base/err.h"
#include "common/base/text.h"

#define SHARED_LIBRARY_FIELD(name) __typeof__(name) *(name);
#define SHARED_LIBRARY_NAME(name) #name "\0"

/* Fills `functions`, a zeroed struct with one pointer for each of `names`. Does nothing if the struct is already
 * filled. The library is never unloaded. Returns ERR_NOT_FOUND with a message in *why. Thread-safe. */
MUST_CHECK int shared_library_load(const char *soname, const char *names, void *functions, struct text_builder *why);

/* Resolves the functions of a shared library at run time. */
#include "common/base/shared_library.h"

#include <dlfcn.h>
#include <pthread.h>

static bool resolve(void *library, const char *names, void **functions)
{
    if (library == NULL) return false;
    for (const char *name = names; *name != '\0'; name += strlen(name) + 1, functions++) {
        *functions = dlsym(library, name);
        if (*functions == NULL) return false;
    }
    return true;
}

int shared_library_load(const char *soname, const char *names, void *functions, struct text_builder *why)
{
    static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
    void **first = functions;
    (void)pthread_mutex_lock(&mutex);
    bool is_loaded = *first != NULL || resolve(dlopen(soname, RTLD_NOW | RTLD_LOCAL), names, first);
    if (!is_loaded) {
        *first = NULL;
        text_append_format(why, "cannot load %s (%s); install it on every worker", soname, dlerror());
    }
    (void)pthread_mutex_unlock(&mutex);
    return is_loaded ? 0 : ERR_NOT_FOUND;
}

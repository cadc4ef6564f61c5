/* A file is protected by its suffix, or because it or a directory above it is in a set that is rebuilt from the site's
 * files. The set holds inode numbers instead of paths, because a mount can give a directory a second path. Names are
 * compared without case, as some file systems do. */
#include "cli/site/site_guard.h"

#include <ctype.h>
#include <stdlib.h>
#include <strings.h>
#include <sys/stat.h>
#include <unistd.h>

#include "cli/client/spec_file.h"
#include "cli/core/input.h"
#include "cli/site/site_files.h"
#include "common/base/clock.h"
#include "common/base/mem.h"

#define VALID_MS_MIN 100u
#define VALID_PER_SCAN_TIME 50u /* Limits the share of a data thread that scanning a large site takes. */
#define FIX "; choose another path, or use a separate directory as --workdir"

static const char loaded_reason[] = "the site loads this file" FIX;
static const char state_reason[] = "it is in the site's state directory" FIX;
static const char setting_reason[] = "it belongs to the site's keys, secrets, settings or log" FIX;
static const char spec_reason[] = "the site would load it as a spec file; use the suffix .ndjson, or another folder";
static const char suffix_reason[] = "its suffix is that of a rule, a test or a key; use a suffix such as .ndjson";

/* ---- The set of protected files ---- */

/* Appends the key of `name` in a directory, or of the existing file `path` itself if `name` is empty. */
static bool append_key(struct text_builder *key, const char *path, const char *name)
{
    struct stat status;
    if (stat(path, &status) != 0) return false;
    text_append_format(key, "%llx:%llx/", (unsigned long long)status.st_dev, (unsigned long long)status.st_ino);
    for (; *name != '\0'; name++) text_append_char(key, (char)tolower((unsigned char)*name));
    return true;
}

/* The key of a name also covers a file that is missing, or that an editor replaces. `path` is resolved. */
static bool append_name_key(struct text_builder *key, const char *path)
{
    char *folder = input_folder_of(path);
    bool has_key = append_key(key, folder, strrchr(path, '/') + 1);
    free(folder);
    return has_key;
}

static void protect(struct site_guard *guard, const char *path, const char *reason)
{
    OWNED(text_builder) own = {0}, name = {0};
    char *resolved = workdir_resolve(path);
    if (append_key(&own, path, "")) map_put_cstr(&guard->reasons, own.data, (void *)(uintptr_t)reason);
    if (resolved != NULL && append_name_key(&name, resolved))
        map_put_cstr(&guard->reasons, name.data, (void *)(uintptr_t)reason);
    else if (resolved != NULL) /* The folder is missing, and a sink could create it. */
        map_put_cstr(&guard->reasons, resolved, (void *)(uintptr_t)reason);
    free(resolved);
}

static bool is_directory(const char *path)
{
    struct stat status;
    return stat(path, &status) == 0 && S_ISDIR(status.st_mode);
}

static void scan(struct site_guard *guard)
{
    OWNED(site_files) files = {.lists_paths = true};
    uint64_t started_ms = clock_monotonic_ms();
    if (guard->path != NULL)
        site_files_add(&files, guard->path);
    else
        site_files_add_source(&files, guard->text, "-");
    /* A broken file, or a lack of file descriptors, must not lift a protection. */
    if (!files.is_incomplete) map_free(&guard->reasons);
    if (guard->path != NULL && is_directory(guard->path)) protect(guard, guard->path, spec_reason);
    MAP_EACH (entry, &files.paths)
        if (!is_directory(entry->key)) protect(guard, entry->key, loaded_reason);
    for (size_t i = 0; i < guard->state.count; i++) protect(guard, guard->state.items[i], state_reason);
    for (size_t i = 0; i < guard->settings.count; i++) protect(guard, guard->settings.items[i], setting_reason);
    uint64_t now_ms = clock_monotonic_ms();
    guard->expires_ms = now_ms + VALID_MS_MIN + VALID_PER_SCAN_TIME * (now_ms - started_ms);
}

static const char *find_reason(const struct site_guard *guard, const char *path)
{
    OWNED(text_builder) own = {0}, name = {0};
    const char *reason = append_key(&own, path, "") ? map_get_cstr(&guard->reasons, own.data) : NULL;
    if (reason == NULL) reason = map_get_cstr(&guard->reasons, path);
    return reason == NULL && append_name_key(&name, path) ? map_get_cstr(&guard->reasons, name.data) : reason;
}

/* ---- Deciding ---- */

static bool has_reserved_suffix(const char *path)
{
    static const char *const reserved[] = {".vpl", ".evt", ".pem", ".crt", ".key", ".creds"};
    const char *suffix = strrchr(path, '.');
    if (suffix == NULL) return false;
    for (size_t i = 0; i < ARRAY_COUNT(reserved); i++)
        if (input_has_extension(path, reserved[i])) return true;
    if (!input_has_extension(path, ".out")) return false;
    char *events = input_with_extension(text_slice(path, (size_t)(suffix - path)), ".evt");
    bool is_expected_output = access(events, F_OK) == 0;
    free(events);
    return is_expected_output;
}

static const char *protection(void *self, const char *path)
{
    struct site_guard *guard = self;
    const char *reason = NULL;
    if (has_reserved_suffix(path)) return suffix_reason;
    char *prefix = mem_strdup(path);
    (void)pthread_mutex_lock(&guard->lock);
    if (clock_monotonic_ms() >= guard->expires_ms) scan(guard);
    for (char *slash; reason == NULL && (slash = strrchr(prefix, '/')) != NULL; *slash = '\0') {
        reason = find_reason(guard, prefix);
        if (reason == spec_reason && !spec_file_has_suffix(path)) reason = NULL;
    }
    (void)pthread_mutex_unlock(&guard->lock);
    free(prefix);
    return reason;
}

/* ---- Lifecycle ---- */

/* If --workdir is inside the state directory, only the folders of the daemons and the audit log are protected. */
static void add_state(struct site_guard *guard)
{
    static const char *const names[] = {"worker", "coordinator", "audit.log", "audit.log.1"};
    OWNED(text_builder) prefix = {0}, workdir = {0};
    char *state = workdir_resolve(guard->state_dir);
    char *root = guard->workdir.path == NULL ? NULL : workdir_resolve(guard->workdir.path);
    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        OWNED(text_builder) path = {0};
        text_append_format(&path, "%s/%s", guard->state_dir, names[i]);
        option_list_add(&guard->state, text_builder_view(&path));
    }
    text_append_format(&prefix, "%s/", state == NULL ? "" : state);
    text_append_format(&workdir, "%s/", root == NULL ? "" : root);
    if (!text_starts_with(text_builder_view(&workdir), prefix.data))
        option_list_add(&guard->state, text_of(guard->state_dir));
    free(root);
    free(state);
}

void site_guard_init(struct site_guard *guard)
{
    OWNED(text_builder) log = {0};
    guard->workdir.protection = protection;
    guard->workdir.self = guard;
    (void)pthread_mutex_init(&guard->lock, NULL);
    add_state(guard);
    guard->workdir.state_dir = guard->state.items[0]; /* The worker's folder, which add_state lists first. */
    text_append_format(&log, "/proc/%d/fd/%d", (int)getpid(), STDERR_FILENO);
    site_guard_add(guard, log.data);
    if (guard->workdir.path != NULL) scan(guard);
}

void site_guard_add(struct site_guard *guard, const char *path)
{
    if (path != NULL && path[0] != '\0') option_list_add(&guard->settings, text_of(path));
    guard->expires_ms = 0;
}

void site_guard_free(struct site_guard *guard)
{
    option_list_free(&guard->state);
    option_list_free(&guard->settings);
    map_free(&guard->reasons);
}

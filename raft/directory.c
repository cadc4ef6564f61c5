#include "raft/directory.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <raft.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/base/clock.h"
#include "common/base/err.h"
#include "common/base/file.h"
#include "common/base/mem.h"
#include "common/base/rng.h"
#include "common/base/version.h"
#include "raft/log_store.h"
#include "raft/message_codec.h"
#include "raft/transport.h"

/* ---- Rewriting a log ---- */
/* Used to recover from the loss of a majority and to restore a backup. Both run once per process, so the loaded log is
 * not freed. */

/* Writes the entries that follow the snapshot. Followers that need earlier entries receive the snapshot instead. */
static int write_entries(struct log_store *store, const struct log_loaded *old, struct text_builder *why)
{
    struct log_position before = {0};
    if (old->snapshot != NULL)
        before = (struct log_position){.term = old->snapshot->term, .index = old->snapshot->index};
    size_t known = before.index > old->log.before.index ? before.index - old->log.before.index : 0;
    struct log_position last = before;
    if (known < old->log.count) {
        last = log_content_at(&old->log, old->log.before.index + old->log.count);
        log_files_add(&store->log, before, old->log.entries + known, (unsigned)(old->log.count - known));
    }
    int rc = log_files_flush(&store->log, why);
    return rc == 0 ? vote_file_raise_mark(&store->vote, last, why) : rc;
}

static int write_new_log(const char *to, uint64_t node, const struct log_loaded *old, struct text_builder *why)
{
    struct disk disk;
    struct log_store store;
    int rc = disk_open(&disk, to, why);
    if (rc != 0) return rc;
    rc = log_store_open(&store, &disk, node, rng_seed_from_system(), LOG_STORE_NEW, why);
    if (rc == 0 && old->snapshot != NULL) rc = snapshot_files_write(&disk, old->snapshot, why);
    if (rc == 0) rc = write_entries(&store, old, why);
    if (rc == 0) rc = vote_file_set(&store.vote, old->term, old->vote, why);
    log_store_close(&store);
    disk_close(&disk);
    return rc;
}

/* ---- Recovery from quorum loss ---- */

static int load_read_only(const char *from, struct log_loaded *out, struct log_position *last,
                          struct text_builder *damage, struct text_builder *why)
{
    struct disk disk;
    struct log_store store;
    int rc = disk_open_read_only(&disk, from, why);
    if (rc != 0) return rc;
    rc = log_store_open(&store, &disk, 0, 0, LOG_STORE_READ_ONLY, why);
    if (rc == 0) rc = log_store_load(&store, out, why);
    if (rc == 0 && log_store_has_lost_entries(&store)) log_store_explain(&store, damage);
    out->vote = 0; /* The vote was cast under the node's previous id. */
    *last = store.last;
    log_store_close(&store);
    disk_close(&disk);
    return rc;
}

/* Appends a configuration entry that makes this node the only member. */
static void append_sole_member(struct log_loaded *old, uint64_t node, const char *address)
{
    struct raft_configuration alone = configuration_of_one(node, address);
    OWNED(bytes_buffer) encoded = {0};
    configuration_encode(&encoded, &alone);
    raft_configuration_close(&alone);
    log_content_add(&old->log, old->term, RAFT_CHANGE, bytes_buffer_view(&encoded));
}

/* Copies the log in `from` to a new single-member log for `node` in `to`. If `to` is NULL, only reads the log. Sets
 * *last to the last entry and describes any lost acknowledged entries in *damage. Returns 0, ERR_CORRUPT or ERR_IO. */
static int recover_log(const char *from, const char *to, uint64_t node, const char *address, struct log_position *last,
                       struct text_builder *damage, struct text_builder *why)
{
    struct log_loaded old = {0};
    int rc = load_read_only(from, &old, last, damage, why);
    if (rc != 0 || to == NULL) return rc;
    append_sole_member(&old, node, address);
    if (mkdir(to, 0700) != 0) return disk_error(why, "create", to, -errno);
    return write_new_log(to, node, &old, why);
}

/* Creates a single-member log for `node` in the empty directory `to`, with `state` as the snapshot at `index`. Returns
 * 0 or ERR_IO. */
static int create_log(const char *to, uint64_t node, struct bytes state, uint64_t index, struct text_builder *why)
{
    struct raft_buffer data = {.base = (void *)(uintptr_t)state.data, .len = state.length};
    struct raft_snapshot snapshot = {.index = index,
                                     .term = 1,
                                     .configuration = configuration_of_one(node, ""),
                                     .configuration_index = index,
                                     .bufs = &data,
                                     .n_bufs = 1};
    int rc = write_new_log(to, node, &(struct log_loaded){.term = 1, .snapshot = &snapshot}, why);
    raft_configuration_close(&snapshot.configuration);
    return rc;
}

/* ---- Data directory ---- */

/* The marker file contains one line, "perun raft node <id> <new|used> <CONTROL_FORMAT>". Up to 0.3.0, it had no
 * format. It is replaced atomically by rename. */
#define MARKER_PREFIX "perun raft node "
#define MARKER_BYTES_MAX 64

static char *path_join(const char *directory, const char *name)
{
    struct text_builder path = {0};
    text_append_format(&path, "%s/%s", directory, name);
    return text_builder_take(&path);
}

static int make_directory(const char *path, struct text_builder *why)
{
    return mkdir(path, 0700) == 0 || errno == EEXIST ? 0 : disk_error(why, "create the directory", path, -errno);
}

/* Counts directory entries, ignoring the lock file and the temporary marker. With `remove_files`, first tries to delete
 * each entry and counts those that remain. */
static unsigned count_entries(const char *path, bool remove_files)
{
    DIR *dir = opendir(path);
    unsigned count = 0;
    if (dir == NULL) return 0;
    for (struct dirent *entry; (entry = readdir(dir)) != NULL;) {
        struct text name = text_of(entry->d_name);
        if (text_is(name, ".") || text_is(name, "..") || (remove_files && unlinkat(dirfd(dir), entry->d_name, 0) == 0))
            continue;
        count += !text_is(name, "lock") && !text_is(name, "node.new");
    }
    closedir(dir);
    return count;
}

static int lock(struct directory *d, struct text_builder *why)
{
    char *path = path_join(d->path, "lock");
    int rc = 0;
    d->lock_fd = open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (d->lock_fd < 0) {
        rc = disk_error(why, "open the lock file", path, -errno);
    } else if (flock(d->lock_fd, LOCK_EX | LOCK_NB) != 0) {
        text_append_format(why, "the data directory %s is in use by another process", d->path);
        rc = ERR_BUSY;
    }
    free(path);
    return rc;
}

static int write_marker(struct directory *d, const char *state, struct text_builder *why)
{
    char line[MARKER_BYTES_MAX];
    int length = snprintf(line, sizeof line, MARKER_PREFIX "%" PRIu64 " %s %u\n", d->node, state, CONTROL_FORMAT);
    char *path = path_join(d->path, "node");
    int rc = file_replace(path, text_slice(line, (size_t)length)) == 0 ? 0 : disk_error(why, "write", path, -errno);
    free(path);
    return rc;
}

static int parse_marker(struct text line, struct directory *d)
{
    struct text number, state, format;
    if (!text_starts_with(line, MARKER_PREFIX) || !text_ends_with(line, "\n")) return ERR_CORRUPT;
    line = text_slice(line.data + strlen(MARKER_PREFIX), line.length - strlen(MARKER_PREFIX) - 1);
    if (!text_cut(line, ' ', &number, &line) || text_parse_u64(number, UINT64_MAX, &d->node) != 0) return ERR_CORRUPT;
    if (text_cut(line, ' ', &state, &format) && text_parse_u64(format, UINT32_MAX, &d->format) != 0) return ERR_CORRUPT;
    if (!text_is(state, "new") && !text_is(state, "used")) return ERR_CORRUPT;
    d->is_new = text_is(state, "new");
    return 0;
}

/* Returns ERR_NOT_FOUND if the marker file does not exist. */
static int read_marker(struct directory *d, struct text_builder *why)
{
    OWNED(text_builder) line = {0}, cause = {0};
    char *path = path_join(d->path, "node");
    int rc = file_read(open(path, O_RDONLY | O_CLOEXEC), MARKER_BYTES_MAX, &line, &cause);
    if (rc == ERR_TOO_BIG) rc = ERR_CORRUPT;
    if (rc == 0) rc = parse_marker(text_builder_view(&line), d);
    if (rc == ERR_CORRUPT)
        text_append_format(why, "the node marker %s is damaged", path);
    else if (rc != 0 && rc != ERR_NOT_FOUND)
        text_append_format(why, "cannot read %s: %s", path, text_builder_cstr(&cause));
    free(path);
    return rc;
}

/* Call after read_marker. A log that was never used has no entries, so its format does not matter. */
static int check_format(const struct directory *d, struct text_builder *why)
{
    if (d->is_new || d->format == CONTROL_FORMAT) return 0;
    bool is_older = d->format < CONTROL_FORMAT;
    text_append_format(why, "the data directory %s was written by %s version of perun, and was not changed", d->path,
                       is_older ? "an older" : "a newer");
    if (!is_older) text_append_cstr(why, ". Run that version");
    return is_older ? ERR_OBSOLETE : ERR_UNSUPPORTED;
}

/* Returns a new Raft id for node number `id`. The random part has 44 bits because ids in messages must be below
 * 2^62. */
static uint64_t new_raft_id(uint32_t id)
{
    return rng_seed_from_system() >> 20 << 16 | id;
}

/* Returns the Raft id stored in the vote file, which differs from the marker after a recovery. Returns 0 if the file is
 * unreadable. That error is reported when the log is opened. */
static uint64_t owner_of_log(const struct directory *d)
{
    OWNED(text_builder) ignored = {0};
    struct disk disk = {0};
    struct vote_file votes = {0};
    int rc = disk_open(&disk, d->log_path, &ignored);
    if (rc == 0) rc = vote_file_open(&votes, &disk, 0, true, &ignored);
    uint64_t owner = rc == 0 ? votes.vote.node : 0;
    vote_file_close(&votes);
    disk_close(&disk);
    return owner;
}

static int claim(struct directory *d, uint32_t id, struct text_builder *why)
{
    int rc = read_marker(d, why);
    if (rc == 0) rc = check_format(d, why);
    uint64_t owner = rc == 0 && !d->is_new ? owner_of_log(d) : 0;
    if (transport_number(owner) == transport_number(d->node) && owner != 0) d->node = owner;
    if (rc == 0 && transport_number(d->node) != id) {
        text_append_format(why, "the data directory %s belongs to node %u, but this is node %u", d->path,
                           transport_number(d->node), id);
        return ERR_CONFLICT;
    }
    if (rc != ERR_NOT_FOUND) return rc;
    if (count_entries(d->path, false) > 0) {
        text_append_format(why, "the directory %s is not empty and is not a perun data directory", d->path);
        return ERR_CONFLICT;
    }
    d->is_new = true;
    d->node = new_raft_id(id);
    return write_marker(d, "new", why);
}

/* Creates the log directory, and empties it if the log was never marked as used. Such a log may be left over from a
 * crash during bootstrap. Deleting it is safe because the node has not voted yet. */
static int check_log(struct directory *d, struct text_builder *why)
{
    int rc = make_directory(d->log_path, why);
    if (rc != 0 || !d->is_new || count_entries(d->log_path, true) == 0) return rc;
    text_append_format(why, "cannot empty the directory %s", d->log_path);
    return ERR_IO;
}

static void remove_directory(const char *path)
{
    (void)count_entries(path, true);
    (void)rmdir(path);
}

/* An interrupted replog_recover leaves this directory behind. */
static void remove_unfinished_recovery(const struct directory *d)
{
    char *staging_path = path_join(d->path, "raft.new");
    remove_directory(staging_path);
    free(staging_path);
}

static int make_ephemeral(struct directory *d, struct text_builder *why)
{
    static const char *const roots[] = {"/dev/shm", "/tmp"};
    for (size_t i = 0; i < ARRAY_COUNT(roots); i++) {
        char *path = path_join(roots[i], "perun-raft-XXXXXX");
        if (mkdtemp(path) != NULL) {
            d->path = path;
            d->is_ephemeral = true;
            return 0;
        }
        free(path);
    }
    return disk_error(why, "create a temporary log directory in", "/dev/shm or /tmp", -errno);
}

int directory_open(struct directory *d, const char *path, uint32_t id, struct text_builder *why)
{
    *d = (struct directory){.lock_fd = -1, .is_open = true};
    mem_replace(&d->path, path);
    int rc = path == NULL ? make_ephemeral(d, why) : make_directory(path, why);
    if (rc == 0) d->log_path = path_join(d->path, "raft");
    if (rc == 0) rc = lock(d, why);
    if (rc == 0) rc = claim(d, id, why);
    if (rc == 0) remove_unfinished_recovery(d);
    if (rc == 0) rc = check_log(d, why);
    if (rc != 0) directory_close(d);
    return rc;
}

/* Renames a log directory to raft.old-TIMESTAMP. It is never deleted because it may be the only copy. */
static int archive_log(struct directory *d, const char *log_path, struct text_builder *why)
{
    OWNED(text_builder) old = {0};
    if (access(log_path, F_OK) != 0) return 0;
    text_append_format(&old, "%s/raft.old-%" PRIu64, d->path, clock_wall_ms());
    return rename(log_path, text_builder_cstr(&old)) == 0 ? 0 : disk_error(why, "rename", log_path, -errno);
}

/* Swaps the old and new logs atomically, so that a crash always leaves a log that can be started or recovered again. */
static int exchange(struct directory *d, const char *staging_path, struct text_builder *why)
{
    int rc = renameat2(AT_FDCWD, staging_path, AT_FDCWD, d->log_path, RENAME_EXCHANGE) == 0
                 ? 0
                 : disk_error(why, "replace", d->log_path, -errno);
    if (rc == 0 && !file_sync_parent_directory(d->log_path)) rc = disk_error(why, "sync", d->path, -errno);
    return rc == 0 ? archive_log(d, staging_path, why) : rc;
}

int replog_recover(const char *path, const char *address, uint64_t *index, uint64_t *term, struct text_builder *damage,
                   struct text_builder *why)
{
    struct directory d = {
        .lock_fd = -1, .is_open = true, .path = mem_strdup(path), .log_path = path_join(path, "raft")};
    struct log_position last = {0};
    char *staging_path = path_join(path, "raft.new");
    int rc = read_marker(&d, why);
    if (rc == ERR_NOT_FOUND) text_append_format(why, "%s is not the data directory of a coordinator", path);
    if (rc == 0) rc = check_format(&d, why);
    if (rc == 0) rc = lock(&d, why);
    if (rc == 0 && address != NULL) rc = archive_log(&d, staging_path, why);
    if (rc == 0)
        rc = recover_log(d.log_path, address == NULL ? NULL : staging_path, new_raft_id(transport_number(d.node)),
                         address, &last, damage, why);
    if (rc == 0 && address != NULL) rc = exchange(&d, staging_path, why);
    *index = last.index;
    *term = last.term;
    free(staging_path);
    directory_close(&d);
    return rc;
}

int replog_create(const char *path, uint32_t id, struct bytes state, uint64_t index, struct text_builder *why)
{
    struct directory d = {0};
    uint32_t owner = replog_stored_id(path);
    if (owner != 0) {
        text_append_format(why, "%s already contains the log of coordinator %u; specify a new or empty directory", path,
                           owner);
        return ERR_CONFLICT;
    }
    int rc = directory_open(&d, path, id, why);
    if (rc == 0) rc = create_log(d.log_path, d.node, state, index, why);
    if (rc == 0) rc = directory_mark_used(&d, why);
    directory_close(&d);
    return rc;
}

uint32_t replog_stored_id(const char *path)
{
    struct directory d = {.path = (char *)(uintptr_t)path};
    OWNED(text_builder) ignored = {0};
    return read_marker(&d, &ignored) == 0 && !d.is_new ? transport_number(d.node) : 0;
}

int replog_check_format(const char *path, struct text_builder *why)
{
    struct directory d = {.path = (char *)(uintptr_t)path};
    OWNED(text_builder) ignored = {0};
    return read_marker(&d, &ignored) == 0 ? check_format(&d, why) : 0;
}

int directory_mark_used(struct directory *d, struct text_builder *why)
{
    int rc = write_marker(d, "used", why);
    if (rc == 0) d->is_new = false;
    return rc;
}

static void remove_ephemeral(struct directory *d)
{
    if (d->log_path != NULL) remove_directory(d->log_path);
    remove_directory(d->path);
}

void directory_close(struct directory *d)
{
    if (!d->is_open) return;
    if (d->is_ephemeral) remove_ephemeral(d);
    if (d->lock_fd >= 0) close(d->lock_fd);
    free(d->path);
    free(d->log_path);
    *d = (struct directory){0};
}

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
#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/base/rng.h"
#include "common/base/version.h"
#include "raft/log_copy.h"
#include "raft/message_codec.h"
#include "raft/mirror.h"
#include "raft/replog_internal.h"
#include "raft/transport.h"

/* ---- Data directory ---- */

/* The marker file contains one line, "perun raft node <id> <new|used> <format> <checksum>". A marker
 * without the last two fields has format 0. The file is replaced atomically by rename. */
#define MARKER_PREFIX "perun raft node "
#define MARKER_BYTES_MAX 80
#define LOG "raft"
#define MIRROR "mirror"
#define STAGING "raft.new"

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
    int length = snprintf(line, sizeof line, MARKER_PREFIX "%" PRIu64 " %s %" PRIu64 " ", d->node, state, d->format);
    length += snprintf(line + length, sizeof line - (size_t)length, "%u\n", bytes_crc32c(0, line, (size_t)length));
    char *path = path_join(d->path, "node");
    int rc = file_replace(path, text_slice(line, (size_t)length)) == 0 ? 0 : disk_error(why, "write", path, -errno);
    free(path);
    return rc;
}

static int parse_marker(struct text line, struct directory *d)
{
    struct text number, state, rest, format, checksum;
    uint64_t sum;
    if (!text_starts_with(line, MARKER_PREFIX) || !text_ends_with(line, "\n")) return ERR_CORRUPT;
    rest = text_slice(line.data + strlen(MARKER_PREFIX), line.length - strlen(MARKER_PREFIX) - 1);
    if (!text_cut(rest, ' ', &number, &rest) || text_parse_u64(number, UINT64_MAX, &d->node) != 0) return ERR_CORRUPT;
    if (text_cut(rest, ' ', &state, &rest) &&
        (!text_cut(rest, ' ', &format, &checksum) || text_parse_u64(format, UINT32_MAX, &d->format) != 0 ||
         text_parse_u64(checksum, UINT32_MAX, &sum) != 0 ||
         sum != bytes_crc32c(0, line.data, (size_t)(checksum.data - line.data))))
        return ERR_CORRUPT;
    if (!text_is(state, "new") && !text_is(state, "used")) return ERR_CORRUPT;
    d->is_new = text_is(state, "new");
    return 0;
}

static bool has_file(const struct directory *d, const char *name)
{
    char *path = path_join(d->path, name);
    bool exists = access(path, F_OK) == 0;
    free(path);
    return exists;
}

/* Returns ERR_NOT_FOUND if there is neither a marker file nor a log. */
static int read_marker(struct directory *d, struct text_builder *why)
{
    OWNED(text_builder) line = {0}, cause = {0};
    char *path = path_join(d->path, "node");
    int rc = file_read(open(path, O_RDONLY | O_CLOEXEC), MARKER_BYTES_MAX, &line, &cause);
    if (rc == ERR_TOO_BIG || (rc == ERR_NOT_FOUND && has_file(d, LOG "/" VOTE_FILE_NAME))) rc = ERR_CORRUPT;
    if (rc == 0) rc = parse_marker(text_builder_view(&line), d);
    if (rc == ERR_CORRUPT)
        text_append_format(why, "the node marker %s is damaged or missing", path);
    else if (rc != 0 && rc != ERR_NOT_FOUND)
        text_append_format(why, "cannot read %s: %s", path, text_builder_cstr(&cause));
    free(path);
    return rc;
}

/* Call after read_marker. A log that was never used has no entries, so its format does not matter. */
static int check_format(const struct directory *d, struct text_builder *why)
{
    bool is_older = d->format < CONTROL_FORMAT_OLDEST;
    if (d->is_new || (!is_older && d->format <= CONTROL_FORMAT)) return 0;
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

struct log_identity {
    uint64_t owner; /* The Raft id in the vote file, which differs from the marker after a recovery. */
    bool is_copy;
};

/* Returns zeros if the vote file is unreadable. That error is reported when the log is opened. */
static struct log_identity identify_log(const struct directory *d)
{
    OWNED(text_builder) ignored = {0};
    struct disk disk = {0};
    struct vote_file votes = {0};
    int rc = disk_open(&disk, d->log_path, &ignored);
    if (rc == 0) rc = vote_file_open(&votes, &disk, 0, true, &ignored);
    struct log_identity identity = {votes.vote.node, votes.is_copy};
    vote_file_close(&votes);
    disk_close(&disk);
    return identity;
}

static int claim(struct directory *d, uint32_t id, struct text_builder *why)
{
    int rc = read_marker(d, why);
    if (rc == 0) rc = check_format(d, why);
    if (rc == ERR_NOT_FOUND || d->is_new) d->format = CONTROL_FORMAT_OLDEST;
    uint64_t owner = rc == 0 && !d->is_new ? identify_log(d).owner : 0;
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

static void remove_subdirectory(const struct directory *d, const char *name)
{
    char *path = path_join(d->path, name);
    remove_directory(path);
    free(path);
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
    if (rc == 0) d->log_path = path_join(d->path, LOG);
    if (rc == 0) rc = lock(d, why);
    if (rc == 0) rc = claim(d, id, why);
    if (rc == 0) rc = check_log(d, why);
    if (rc != 0) directory_close(d);
    return rc;
}

/* ---- The log and its mirror ---- */

struct copies {
    struct log_copy log, mirror;
    struct log_copy *best;
    struct entry_position acknowledged; /* The highest position that either copy has recorded. */
    bool has_mirror;
    struct text_builder damage;
};

static void copies_free(struct copies *c)
{
    log_copy_free(&c->log);
    log_copy_free(&c->mirror);
    text_builder_free(&c->damage);
}

static bool is_complete(const struct copies *c, const struct log_copy *copy)
{
    return copy->has_vote && !log_position_is_before(copy->last, c->acknowledged);
}

static bool is_intact(const struct copies *c, const struct log_copy *copy)
{
    return is_complete(c, copy) && copy->problems.length == 0;
}

static bool is_mirror_better(const struct copies *c)
{
    if (is_complete(c, &c->log)) return !is_intact(c, &c->log) && is_intact(c, &c->mirror);
    return is_complete(c, &c->mirror) || log_position_is_before(c->log.last, c->mirror.last);
}

static void describe_damage(struct copies *c, const struct log_copy *copy, const char *folder)
{
    if (is_intact(c, copy)) return;
    text_append_format(&c->damage, "%sin %s/, %s", c->damage.length == 0 ? "" : "; ", folder,
                       copy->problems.length > 0 ? copy->problems.data : "the latest entries are missing");
}

/* A mirror without a vote file was still being created. */
static void read_copies(struct copies *c, const struct directory *d)
{
    char *mirror_path = path_join(d->path, MIRROR);
    c->has_mirror = has_file(d, MIRROR "/" VOTE_FILE_NAME);
    log_copy_read(&c->log, d->log_path, d->node);
    if (c->has_mirror) log_copy_read(&c->mirror, mirror_path, d->node);
    free(mirror_path);
    /* An interrupted recovery leaves the mirror of the previous log. */
    if (c->log.has_vote && c->mirror.has_vote && c->mirror.node != c->log.node) {
        log_copy_free(&c->mirror);
        c->mirror = (struct log_copy){0};
    }
    bool is_mirror_ahead = log_position_is_before(c->log.acknowledged, c->mirror.acknowledged);
    c->acknowledged = is_mirror_ahead ? c->mirror.acknowledged : c->log.acknowledged;
    c->best = is_mirror_better(c) ? &c->mirror : &c->log;
    describe_damage(c, &c->log, LOG);
    if (c->has_mirror) describe_damage(c, &c->mirror, MIRROR);
}

/* Renames the folder `name` to PREFIX.old-TIME. It is never deleted, because it may have the only copy of an entry. */
static int archive(const struct directory *d, const char *name, const char *prefix, struct text_builder *why)
{
    OWNED(text_builder) path = {0}, old = {0};
    text_append_format(&path, "%s/%s", d->path, name);
    text_append_format(&old, "%s/%s.old-%" PRIu64, d->path, prefix, clock_wall_ms());
    if (rename(path.data, old.data) != 0) return errno == ENOENT ? 0 : disk_error(why, "rename", path.data, -errno);
    return file_sync_parent_directory(path.data) ? 0 : disk_error(why, "sync", d->path, -errno);
}

/* Writes the log that swap_logs installs. After a crash in swap_logs, the staging folder has the previous log. */
static int stage_log(const struct directory *d, const struct log_loaded *loaded, struct text_builder *why)
{
    char *path = path_join(d->path, STAGING);
    int rc = archive(d, STAGING, STAGING, why);
    if (rc == 0) rc = make_directory(path, why);
    if (rc == 0) rc = log_copy_write(path, d->node, loaded, why);
    if (rc != 0) remove_directory(path);
    free(path);
    return rc;
}

/* The swap is atomic, so a crash always leaves a log that can be started or recovered again. */
static int swap_logs(const struct directory *d, struct text_builder *why)
{
    char *path = path_join(d->path, STAGING);
    int rc = renameat2(AT_FDCWD, path, AT_FDCWD, d->log_path, RENAME_EXCHANGE) == 0
                 ? archive(d, STAGING, LOG, why)
                 : disk_error(why, "replace", d->log_path, -errno);
    free(path);
    return rc;
}

/* Leaves a complete log. The caller then creates or updates the mirror. */
static int repair(struct directory *d, const struct copies *c, struct text_builder *why)
{
    int rc = 0;
    if (!c->has_mirror || c->damage.length == 0) return 0;
    log_event(EVENT_LOG_DAMAGED, "directory=%s damage=%s votes=true fix=%s", log_quote(d->path),
              log_quote(c->damage.data), log_quote("check the disk; the other copy is complete, so nothing is lost"));
    if (!is_intact(c, &c->log)) {
        d->node = c->best->node;
        rc = stage_log(d, &c->best->loaded, why);
        if (rc == 0) rc = swap_logs(d, why);
    }
    if (rc == 0 && !is_intact(c, &c->mirror)) rc = archive(d, MIRROR, MIRROR, why);
    if (rc == 0) log_event(EVENT_LOG_REPAIRED, "directory=%s", log_quote(d->path));
    return rc;
}

static int prepare_mirror(struct directory *d, bool is_wanted, struct text_builder *why)
{
    if (!is_wanted || d->is_new) remove_subdirectory(d, MIRROR);
    if (!is_wanted) return 0;
    d->mirror_path = path_join(d->path, MIRROR);
    int rc = make_directory(d->mirror_path, why);
    if (rc == 0 && !file_sync_parent_directory(d->mirror_path)) rc = disk_error(why, "sync", d->path, -errno);
    return rc == 0 ? mirror_update(d->log_path, d->mirror_path, why) : rc;
}

int directory_check(struct directory *d, bool has_others, struct text_builder *why)
{
    OWNED(copies) c = {0};
    if (d->is_new) return prepare_mirror(d, !has_others && !d->is_ephemeral, why);
    read_copies(&c, d);
    if (is_complete(&c, c.best)) {
        int rc = repair(d, &c, why);
        return rc == 0 ? prepare_mirror(d, c.best->members == 1 || (c.best->members == 0 && !has_others), why) : rc;
    }
    bool has_io_error = c.log.has_io_error || c.mirror.has_io_error;
    /* Lost entries may have added the peers, so only a mirror proves that the cluster has a single node. */
    if (!has_io_error && (c.best->members > 1 || (has_others && !c.has_mirror))) return archive(d, MIRROR, MIRROR, why);
    text_append_format(why, "the log in %s %s: %s", d->path,
                       has_io_error ? "cannot be read" : "is damaged and cannot be used", c.damage.data);
    return has_io_error ? ERR_IO : ERR_CORRUPT;
}

/* ---- The directory of a stopped node ---- */

/* Accepts a damaged marker, because the vote file also names the node. */
static int open_stopped(struct directory *d, struct copies *c, const char *path, struct text_builder *why)
{
    OWNED(text_builder) problem = {0};
    *d = (struct directory){.lock_fd = -1, .is_open = true, .path = mem_strdup(path), .log_path = path_join(path, LOG)};
    int rc = read_marker(d, &problem);
    if (rc == ERR_NOT_FOUND) text_append_format(why, "%s is not the data directory of a coordinator", path);
    if (rc == ERR_CORRUPT) d->node = 1;
    if (rc == ERR_CORRUPT || d->is_new) d->format = CONTROL_FORMAT; /* The log may have any supported format. */
    text_append(rc == ERR_CORRUPT ? &c->damage : why, text_builder_view(&problem));
    rc = rc == 0 ? check_format(d, why) : rc == ERR_CORRUPT ? 0 : rc;
    if (rc == 0) rc = lock(d, why);
    if (rc == 0) rc = make_directory(d->log_path, why);
    if (rc != 0) return rc;
    read_copies(c, d);
    if (!c->best->has_io_error) return 0;
    text_append(why, text_builder_view(&c->damage));
    return ERR_IO;
}

/* In a larger cluster, an entry after a gap may have been replaced by one that is lost. */
static void salvage(const struct directory *d, struct copies *c, struct replog_inspection *found)
{
    const struct log_content *log = &c->best->loaded.log;
    char *mirror_path = path_join(d->path, MIRROR);
    if (found->members == 1) log_copy_salvage(c->best, d->log_path);
    if (found->members == 1) log_copy_salvage(c->best, mirror_path);
    free(mirror_path);
    uint64_t last = log->before.index + log->count;
    found->later_count = (last > c->acknowledged.index ? last : c->acknowledged.index) - found->index;
    for (uint64_t i = 1; i <= found->later_count; i++)
        found->lost_count += log_content_at(log, found->index + i).term == 0;
}

int replog_inspect(const char *path, const struct replog_machine *machine, struct replog_inspection *out,
                   struct text_builder *why)
{
    struct directory d;
    OWNED(copies) c = {0};
    *out = (struct replog_inspection){0};
    int rc = open_stopped(&d, &c, path, why);
    if (rc == 0) {
        bool is_whole = is_complete(&c, c.best);
        *out = (struct replog_inspection){.id = transport_number(c.best->node),
                                          .members = is_whole || c.best->members > 1 ? c.best->members : c.has_mirror,
                                          .index = c.best->last.index,
                                          .term = c.best->last.term,
                                          .is_complete = is_whole};
        text_append(&out->damage, text_builder_view(&c.damage));
        if (!is_whole) salvage(&d, &c, out);
    }
    directory_close(&d);
    return rc != 0 || machine == NULL ? rc : replog_machine_replay(machine, &c.best->loaded, why);
}

/* Replaces the log with a snapshot whose only member is `node`. */
static void set_state(struct log_loaded *loaded, uint64_t node, const char *address, struct bytes state, uint64_t index)
{
    struct raft_buffer data = {.base = memcpy(mem_alloc(state.length + 1), state.data, state.length),
                               .len = state.length};
    snapshot_files_free(loaded->snapshot);
    log_content_free(&loaded->log);
    loaded->term++;
    loaded->snapshot = snapshot_files_new(
        (struct raft_snapshot_metadata){index, loaded->term, configuration_of_one(node, address), index}, data);
}

/* Appends a configuration entry that makes this node the only member. */
static void append_sole_member(struct log_loaded *loaded, uint64_t node, const char *address)
{
    struct raft_configuration alone = configuration_of_one(node, address);
    OWNED(bytes_buffer) encoded = {0};
    configuration_encode(&encoded, &alone);
    raft_configuration_close(&alone);
    log_content_add(&loaded->log, loaded->term, RAFT_CHANGE, bytes_buffer_view(&encoded));
}

int replog_recover(const char *path, const char *address, struct bytes state, uint64_t index, struct text_builder *why)
{
    struct directory d;
    OWNED(copies) c = {0};
    int rc = open_stopped(&d, &c, path, why);
    if (rc == 0) {
        struct log_loaded *loaded = &c.best->loaded;
        d.node = new_raft_id(transport_number(c.best->node));
        loaded->vote = 0; /* The vote was cast under the node's previous id. */
        if (state.length > 0)
            set_state(loaded, d.node, address, state, index);
        else
            append_sole_member(loaded, d.node, address);
        rc = stage_log(&d, loaded, why);
    }
    if (rc == 0) rc = swap_logs(&d, why);
    if (rc == 0) rc = archive(&d, MIRROR, MIRROR, why);
    if (rc == 0) rc = directory_mark_used(&d, why);
    if (rc == 0) rc = prepare_mirror(&d, true, why);
    directory_close(&d);
    return rc;
}

int replog_create(const char *path, uint32_t id, uint32_t format, struct bytes state, uint64_t index,
                  struct text_builder *why)
{
    struct directory d = {0};
    OWNED(log_copy) copy = {0};
    uint32_t owner = replog_stored_id(path);
    if (owner != 0) {
        text_append_format(why, "%s already contains the log of coordinator %u; specify a new or empty directory", path,
                           owner);
        return ERR_CONFLICT;
    }
    int rc = directory_open(&d, path, id, why);
    d.format = format;
    if (rc == 0) set_state(&copy.loaded, d.node, "", state, index);
    if (rc == 0) rc = log_copy_write(d.log_path, d.node, &copy.loaded, why);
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

bool replog_needs_recovery(const char *path)
{
    struct directory d = {.path = (char *)(uintptr_t)path, .log_path = path_join(path, LOG)};
    OWNED(text_builder) ignored = {0};
    bool is_used = read_marker(&d, &ignored) == 0 && !d.is_new;
    bool needs_recovery = is_used && identify_log(&d).is_copy;
    free(d.log_path);
    return needs_recovery;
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
    free(d->mirror_path);
    *d = (struct directory){0};
}

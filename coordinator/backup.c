/* Creates, verifies and restores backup files. */
#include "coordinator/backup.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <libgen.h>
#include <openssl/evp.h>
#include <openssl/rand.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/base/clock.h"
#include "common/base/file.h"
#include "common/base/mem.h"
#include "common/base/forked_child.h"
#include "common/base/rng.h"
#include "common/base/version.h"
#include "coordinator/api/routes/backup.h"
#include "coordinator/api/views/view.h"
#include "coordinator/control/apply/apply.h"
#include "coordinator/control/apply/new_cluster.h"
#include "coordinator/control/state/copies.h"
#include "coordinator/control/state/formats.h"
#include "coordinator/control/state/sharing.h"
#include "coordinator/control/state/snapshot.h"
#include "coordinator/node.h"
#include "raft/replog.h"

#define FILE_BEGIN "{\"t\":\"backup\","
#define HASH_BYTES 32u
/* Length of the last line, which holds the checksum in hexadecimal. */
#define CHECKSUM_LINE_BYTES (2 * HASH_BYTES + 1)
#define FRAME_BYTES_MAX 4096u /* Space reserved for the header and the checksum. */
#define SALT_BYTES 16u
#define TRUNCATED "the backup is truncated. Use another copy"
#define DAMAGED "the backup is damaged (checksum mismatch). Use another copy"
#define NEW_NODE 1u /* Node id of the first coordinator of a restored cluster. */

struct header { /* The first line of a backup file. */
    uint32_t format; /* The format that a version needs to restore the backup. See required_format. */
    char *version; /* The perun version that created the backup. */
    char *cluster_id;
    uint64_t index; /* Index of the last log entry that the snapshot includes. */
    uint64_t made_at_ms;
    uint64_t bytes; /* Number of bytes between the header line and the checksum line. */
    char *salt; /* Salt for key derivation. NULL if the backup is unencrypted. */
};

static const struct fields *header_fields(void)
{
    typedef struct header self;
    static const struct field list[] = {
        {"format", FIELD_U32, offsetof(self, format), NULL, NULL},
        {"version", FIELD_TEXT, offsetof(self, version), NULL, NULL},
        {"cluster_id", FIELD_TEXT, offsetof(self, cluster_id), NULL, NULL},
        {"index", FIELD_U64, offsetof(self, index), NULL, NULL},
        {"made_at_ms", FIELD_U64, offsetof(self, made_at_ms), NULL, NULL},
        {"bytes", FIELD_U64, offsetof(self, bytes), NULL, NULL},
        {"salt", FIELD_TEXT, offsetof(self, salt), NULL, NULL},
    };
    static const struct fields table = {list, ARRAY_COUNT(list), sizeof(self)};
    return &table;
}

/* Computes the checksum line for the file content that precedes it. */
static void checksum_line(struct bytes before, char out[CHECKSUM_LINE_BYTES + 1])
{
    uint8_t hash[HASH_BYTES];
    INVARIANT(EVP_Digest(before.data, before.length, hash, NULL, EVP_sha256(), NULL) == 1);
    bytes_hex(out, hash, sizeof hash);
    out[CHECKSUM_LINE_BYTES - 1] = '\n';
}

/* ---- Creating a backup ---- */
struct backup_task {
    uv_work_t work;
    struct control *control;
    struct forked_child copy;
    struct header header;
    char *passphrase; /* NULL for an unencrypted backup. */
    struct bytes_buffer file;
    void (*done)(void *arg, struct bytes file);
    void *arg;
};

/* Runs in the forked child, so masking secrets does not affect the coordinator's state. */
static int write_state(void *self, struct bytes_buffer *out)
{
    const struct backup_task *backup_task = self;
    if (backup_task->passphrase == NULL) backup_hide_secrets(backup_task->control);
    control_snapshot(backup_task->control, out);
    return 0;
}

static void write_file(struct backup_task *backup_task, struct bytes state)
{
    struct bytes_buffer *file = &backup_task->file;
    struct header *header = &backup_task->header;
    uint8_t salt[SALT_BYTES];
    char end[CHECKSUM_LINE_BYTES + 1];
    OWNED(text_builder) line = {0};
    struct json_writer w = json_writer_of(&line);
    header->bytes = state.length + (backup_task->passphrase == NULL ? 0 : ARCHIVE_TAG_BYTES);
    if (backup_task->passphrase != NULL) {
        INVARIANT(RAND_bytes(salt, sizeof salt) == 1);
        header->salt = mem_zalloc(2 * sizeof salt + 1);
        bytes_hex(header->salt, salt, sizeof salt);
    }
    json_begin_object(&w);
    json_field_cstr(&w, "t", "backup");
    fields_write(&w, header_fields(), header);
    json_end_object(&w);
    bytes_buffer_append(file, line.data, line.length);
    bytes_buffer_append(file, "\n", 1);
    if (backup_task->passphrase == NULL)
        bytes_buffer_append(file, state.data, state.length);
    else /* Each backup has a random salt, so a key is never reused. */
        archive_encrypt(archive_derive_key(backup_task->passphrase, header->salt), bytes_of(line.data, line.length),
                        state, file);
    checksum_line(bytes_buffer_view(file), end);
    bytes_buffer_append(file, end, CHECKSUM_LINE_BYTES);
}

static void on_work(uv_work_t *work)
{
    struct backup_task *backup_task = container_of(work, struct backup_task, work);
    struct bytes_buffer state = {0};
    if (forked_child_finish(&backup_task->copy, &state) == 0 && state.length < LIMIT_BACKUP_BYTES_MAX - FRAME_BYTES_MAX)
        write_file(backup_task, bytes_buffer_view(&state));
    bytes_buffer_free(&state);
}

static void on_work_done(uv_work_t *work, int status)
{
    struct backup_task *backup_task = container_of(work, struct backup_task, work);
    (void)status;
    backup_task->done(backup_task->arg, bytes_buffer_view(&backup_task->file));
    fields_free(header_fields(), &backup_task->header);
    bytes_buffer_free(&backup_task->file);
    if (backup_task->passphrase != NULL) explicit_bzero(backup_task->passphrase, strlen(backup_task->passphrase));
    free(backup_task->passphrase);
    free(backup_task);
}

/* During an upgrade, the pipelines' state from a newer worker is ahead of the active format. */
static uint32_t required_format(const struct control *control)
{
    MAP_EACH (entry, &control->workers)
        if (worker_supports_format(entry->value, CONTROL_FORMAT)) return CONTROL_FORMAT;
    return control_format(control);
}

int backup_create(uv_loop_t *loop, struct control *control, const char *passphrase,
                  void (*done)(void *arg, struct bytes file), void *arg)
{
    struct backup_task *backup_task = mem_zalloc(sizeof *backup_task);
    *backup_task = (struct backup_task){.control = control, .done = done, .arg = arg};
    backup_task->header = (struct header){
        .format = required_format(control), .index = control->applied_index, .made_at_ms = clock_wall_ms()};
    mem_replace(&backup_task->passphrase, passphrase);
    if (forked_child_start(&backup_task->copy, write_state, backup_task) != 0) {
        free(backup_task->passphrase);
        free(backup_task);
        return ERR_FULL;
    }
    mem_replace(&backup_task->header.version, version_text());
    mem_replace(&backup_task->header.cluster_id, control->cluster_id);
    INVARIANT(uv_queue_work(loop, &backup_task->work, on_work, on_work_done) == 0);
    return 0;
}

/* ---- Reading the configuration ---- */
struct archived_state {
    struct backup_copy copy;
    uint32_t parts_found; /* Fewer than copy.parts if the export failed. */
    uint64_t bytes;
};

struct backup { /* A backup that is being read. */
    struct header header;
    struct control *control; /* NULL if the backup is encrypted and no passphrase was given. */
    struct archive_key key; /* Valid if the backup is encrypted and `control` is set. */
    struct map states; /* Maps pipeline ids to struct archived_state. */
    struct map exposed; /* The set of the programs whose secrets the workers have found in the states. */
};

static void backup_free(struct backup *backup)
{
    fields_free(header_fields(), &backup->header);
    control_free(backup->control);
    MAP_EACH (entry, &backup->states) free(entry->value);
    map_free(&backup->states);
    map_free(&backup->exposed);
}

static int refuse(int rc, struct text_builder *why, const char *message)
{
    text_append_cstr(why, message);
    return rc;
}

/* Verifies the checksum, parses the header line and locates the body. */
static int read_header(struct header *header, struct text *line, struct bytes *body, struct bytes file,
                       struct text_builder *why)
{
    struct text rest;
    struct json *json = NULL;
    struct json_error error;
    char end[CHECKSUM_LINE_BYTES + 1];
    if (file.length == 0) return refuse(ERR_CORRUPT, why, "the file is empty");
    if (!text_starts_with(text_slice((const char *)file.data, file.length), FILE_BEGIN))
        return refuse(ERR_CORRUPT, why, "the file is not a perun backup");
    if (!text_cut(text_slice((const char *)file.data, file.length), '\n', line, &rest))
        return refuse(ERR_CORRUPT, why, TRUNCATED);
    int rc = json_parse(&json, *line, &error) == 0 ? fields_read(json, header_fields(), header, NULL) : ERR_CORRUPT;
    json_free(json);
    if (rc == 0 && (rest.length < CHECKSUM_LINE_BYTES || rest.length - CHECKSUM_LINE_BYTES < header->bytes))
        return refuse(ERR_CORRUPT, why, TRUNCATED);
    if (rc == 0 && rest.length - CHECKSUM_LINE_BYTES == header->bytes)
        checksum_line(bytes_of(file.data, file.length - CHECKSUM_LINE_BYTES), end);
    else
        rc = ERR_CORRUPT;
    if (rc != 0 || memcmp(end, file.data + file.length - CHECKSUM_LINE_BYTES, CHECKSUM_LINE_BYTES) != 0)
        return refuse(ERR_CORRUPT, why, DAMAGED);
    *body = bytes_of(rest.data, header->bytes);
    return 0;
}

static int refuse_obsolete(uint32_t format, struct text_builder *why)
{
    text_append_format(why,
                       "the backup was written by an older perun (format %u, oldest supported: %u). "
                       "See \"Earlier development versions\" in CHANGELOG.md",
                       format, CONTROL_FORMAT_OLDEST);
    return ERR_OBSOLETE;
}

static int read_state(const struct backup *backup, struct bytes state, struct text_builder *why)
{
    if (control_restore(backup->control, state) != 0)
        return refuse(
            ERR_CORRUPT, why,
            "the checksum is valid, but the state cannot be read. This is a bug. Keep the file for the report");
    return 0;
}

/* Sets backup->key. `typed` is the first line of a passphrase file. A byte order mark and surrounding whitespace are
 * not part of the passphrase, but version 0.6.0 encrypted with the line as it was, so those forms are tried too. */
static bool decrypt(struct backup *backup, const char *typed, struct text line, struct bytes body,
                    struct bytes_buffer *plain)
{
    OWNED(text_builder) marked = {0};
    text_append_format(&marked, "\xef\xbb\xbf%.*s", TEXT_ARGS(text_trim(text_without_mark(text_of(typed)))));
    const char *const forms[] = {text_without_mark(text_builder_view(&marked)).data, typed, marked.data};
    for (size_t i = 0; i < ARRAY_COUNT(forms); i++) {
        if (i > 0 && strcmp(forms[i], forms[i - 1]) == 0) continue;
        plain->length = 0;
        backup->key = archive_derive_key(forms[i], backup->header.salt);
        if (archive_decrypt(backup->key, bytes_of(line.data, line.length), body, plain)) return true;
    }
    return false;
}

static int read_configuration(struct backup *backup, struct bytes file, const char *passphrase,
                              struct text_builder *why)
{
    struct header *header = &backup->header;
    struct text line;
    struct bytes body;
    struct bytes_buffer plain = {0};
    int rc = read_header(header, &line, &body, file, why);
    if (rc != 0) return rc;
    if (header->format > CONTROL_FORMAT) {
        text_append_format(
            why, "the backup was created by perun %s, which is newer than this version (%s). Use the newer version",
            header->version, version_text());
        return ERR_UNSUPPORTED;
    }
    if (header->format < CONTROL_FORMAT_OLDEST) return refuse_obsolete(header->format, why);
    if (header->salt != NULL && passphrase == NULL) return 0;
    bool is_readable = header->salt == NULL || decrypt(backup, passphrase, line, body, &plain);
    backup->control = control_new();
    if (!is_readable)
        rc = refuse(ERR_REFUSED, why, "the backup was encrypted with a different passphrase");
    else
        rc = read_state(backup, header->salt == NULL ? body : bytes_buffer_view(&plain), why);
    bytes_buffer_free(&plain);
    return rc;
}

/* ---- Reading the state of the pipelines ---- */
static void use_key(struct archive *archive, const struct backup *backup)
{
    archive->has_key = backup->header.salt != NULL && backup->control != NULL;
    archive->key = backup->key;
}

static int refuse_errno(struct text_builder *why, const char *action)
{
    text_append_format(why, "%s: %s", action, strerror(errno));
    return ERR_IO;
}

static int read_frame(struct archive *archive, enum archive_frame *kind, struct bytes_buffer *out,
                      struct text_builder *why)
{
    int rc = archive_read(archive, kind, out);
    if (rc == ERR_IO) return refuse_errno(why, "cannot read the file");
    return rc == 0 ? 0 : refuse(ERR_CORRUPT, why, rc == ERR_CLOSED ? TRUNCATED : DAMAGED);
}

/* Returns NULL if the description is invalid. Sets *id, which is used in file names. */
static struct archived_state *add_state(struct backup *backup, struct bytes description, struct text_builder *id)
{
    struct json *json = NULL;
    if (json_parse(&json, text_slice((const char *)description.data, description.length), NULL) != 0) return NULL;
    struct archived_state *state = mem_zalloc(sizeof *state);
    state->copy = (struct backup_copy){.parts = (uint32_t)json_u64_or(json, "parts", 0),
                                       .epoch = json_u64_or(json, "epoch", 0),
                                       .index = json_u64_or(json, "index", 0),
                                       .taken_at_ms = json_u64_or(json, "taken_at_ms", 0)};
    struct text name;
    for (const struct json *item = json_first(json_get(json, "exposed")); item != NULL; item = json_next(item))
        if (json_as_text(item, &name) == 0) (void)map_put(&backup->exposed, name, backup);
    text_builder_clear(id);
    text_append_cstr(id, json_text_or(json, "pipeline_id", ""));
    json_free(json);
    free(map_put_cstr(&backup->states, text_builder_cstr(id), state));
    return text_is_name(text_builder_view(id), LIMIT_NAME_BYTES_MAX) ? state : NULL;
}

/* The caller syncs the file system once, after the last part. */
static bool write_part(const char *data_dir, const char *pipeline_id, uint32_t part, struct bytes content)
{
    OWNED(text_builder) path = {0};
    int fd = open(backup_part_path(&path, data_dir, pipeline_id, part), O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    if (fd < 0) return false;
    bool is_written = file_write(fd, content.data, content.length) && fsync(fd) == 0;
    return close(fd) == 0 && is_written;
}

/* Reads the frames after the configuration. Also stores the parts if `data_dir` is not NULL. */
static int read_states(struct backup *backup, struct archive archive, const char *data_dir, struct text_builder *why)
{
    OWNED(bytes_buffer) frame = {0};
    OWNED(text_builder) id = {0};
    struct archived_state *state = NULL;
    enum archive_frame kind;
    int rc;
    while ((rc = read_frame(&archive, &kind, &frame, why)) == 0 && kind != ARCHIVE_END) {
        if (backup->control == NULL) continue;
        if (kind == ARCHIVE_STATE) state = add_state(backup, bytes_buffer_view(&frame), &id);
        if (state == NULL || (kind != ARCHIVE_STATE && kind != ARCHIVE_PART)) return refuse(ERR_CORRUPT, why, DAMAGED);
        if (kind == ARCHIVE_STATE) continue;
        if (data_dir != NULL && !write_part(data_dir, id.data, state->parts_found, bytes_buffer_view(&frame)))
            return refuse_errno(why, "cannot write to the data directory");
        state->parts_found++;
        state->bytes += frame.length;
    }
    return rc == 0 && fgetc(archive.file) != EOF ? refuse(ERR_CORRUPT, why, DAMAGED) : rc;
}

/* Returns NULL unless the backup has the complete state of the instance. */
static const struct archived_state *find_state(const struct backup *backup, const struct instance *instance)
{
    const struct archived_state *state = map_get_cstr(&backup->states, instance->pipeline_id);
    return state != NULL && state->parts_found == state->copy.parts ? state : NULL;
}

/* ---- Describing a backup ---- */
static void put_names(struct json_writer *w, const char *key, const struct map *map)
{
    json_field_array(w, key);
    MAP_EACH (entry, map) json_put_cstr(w, entry->key);
    json_end_array(w);
}

static void put_configuration(struct json_writer *w, const struct control *c)
{
    put_names(w, "groups", &c->groups_by_name);
    put_names(w, "connectors", &c->connectors);
    json_put_key(w, "scaling_policy");
    view_scaling_policy(w, &c->scaling);
    json_field_array(w, "missing");
    backup_put_missing(w, c);
    json_end_array(w);
}

/* The state of a shared feed's members is in that of their carrier. */
static bool has_own_state(const struct instance *instance)
{
    if (instance->reshard != RESHARD_NONE) return instance->has_feed;
    return !instance_is_member(instance) && (copies_are_needed(instance) || instance->copies.backup.is_chosen);
}

static void put_state(struct json_writer *w, const struct instance *instance, const struct archived_state *state)
{
    OWNED(text_builder) names = {0};
    const struct instance *pipeline;
    for (uint32_t at = 0; (pipeline = sharing_next_pipeline(instance, &at)) != NULL;)
        text_append_format(&names, "%s%s/%s", names.length == 0 ? "" : ", ", pipeline->group->name, pipeline->name);
    json_begin_object(w);
    json_field_cstr(w, "pipeline_id", instance->pipeline_id);
    json_field_cstr(w, "pipelines", text_builder_cstr(&names));
    json_field_bool(w, "included", state != NULL);
    if (state != NULL) json_field_time(w, "taken_at", state->copy.taken_at_ms);
    if (state != NULL) json_field_u64(w, "bytes", state->bytes);
    json_end_object(w);
}

static void put_states(struct json_writer *w, const struct backup *backup)
{
    json_field_array(w, "states");
    MAP_EACH (entry, &backup->control->instances)
        if (has_own_state(entry->value)) put_state(w, entry->value, find_state(backup, entry->value));
    json_end_array(w);
}

static void describe(struct backup *backup, struct text_builder *out)
{
    const struct header *header = &backup->header;
    struct json_writer w = json_writer_of(out);
    json_begin_object(&w);
    json_field_time(&w, "created_at", header->made_at_ms);
    json_field_cstr(&w, "version", header->version);
    json_field_u64(&w, "format", header->format);
    json_field_cstr(&w, "cluster_id", header->cluster_id);
    json_field_u64(&w, "index", header->index);
    json_field_bool(&w, "encrypted", header->salt != NULL);
    if (backup->control != NULL) put_configuration(&w, backup->control);
    if (backup->control != NULL) put_states(&w, backup);
    if (header->salt == NULL) {
        json_field_array(&w, "exposed");
        backup_put_exposed(&w, backup->control, &backup->exposed);
        json_end_array(&w);
    }
    json_end_object(&w);
}

int coordinator_begin_backup(struct archive *archive, struct bytes configuration, const char *passphrase,
                             struct text_builder *about, struct text_builder *why)
{
    OWNED(backup) backup = {0};
    int rc = read_configuration(&backup, configuration, passphrase, why);
    if (rc != 0) return rc;
    if (fputs(ARCHIVE_MAGIC, archive->file) == EOF || !archive_write(archive, ARCHIVE_CONFIGURATION, configuration))
        return refuse_errno(why, "cannot write the file");
    use_key(archive, &backup);
    describe(&backup, about);
    return 0;
}

/* ---- Restoring a backup ---- */
/* The data directory of `perun run` is inside a folder that does not exist before its first start. */
static void make_parent_directory(const char *data_dir)
{
    char *path = mem_strdup(data_dir);
    (void)mkdir(dirname(path), 0700);
    free(path);
}

static int restore_configuration(const struct backup *backup, const char *data_dir, struct text_builder *why)
{
    OWNED(bytes_buffer) snapshot = {0};
    struct control *control = backup->control;
    struct rng rng;
    char id[RNG_UUID_BYTES];
    rng_init(&rng, rng_seed_from_system());
    rng_uuid(&rng, id);
    control_move_to_new_cluster(control, id, clock_wall_ms());
    /* The higher format keeps out the workers that could not read the state in the backup. */
    struct command raise = {
        .kind = COMMAND_FORMAT_RAISED, .at_ms = control->applied_at_ms, .format_raised.format = backup->header.format};
    if (backup->header.format > control_format(control))
        INVARIANT(control_apply(control, control->applied_index + 1, &raise) == 0);
    MAP_EACH (entry, &control->instances) {
        struct instance *instance = entry->value;
        const struct archived_state *state = find_state(backup, instance);
        if (state != NULL) instance->copies.backup = state->copy;
    }
    control_snapshot(control, &snapshot);
    make_parent_directory(data_dir);
    return replog_create(data_dir, NEW_NODE, control_format(control), bytes_buffer_view(&snapshot),
                         control->applied_index, why);
}

/* Reads the archive a second time, from the offset of its first state. */
static int restore_states(struct backup *backup, struct archive archive, off_t offset, const char *data_dir,
                          struct text_builder *why)
{
    OWNED(text_builder) path = {0};
    text_append_format(&path, "%s/" BACKUP_PARTS_DIRECTORY, data_dir);
    int fd = mkdir(path.data, 0700) == 0 ? open(path.data, O_RDONLY | O_DIRECTORY | O_CLOEXEC) : -1;
    int rc = fd >= 0 && fseeko(archive.file, offset, SEEK_SET) == 0 ? read_states(backup, archive, data_dir, why)
                                                                    : refuse_errno(why, "cannot restore the state");
    /* syncfs would also fail for the write errors of unrelated files. */
    if (rc == 0 && (fsync(fd) != 0 || !file_sync_parent_directory(path.data)))
        rc = refuse_errno(why, "cannot sync the data directory");
    if (fd >= 0) (void)close(fd);
    if (rc != 0) text_append_format(why, ". Delete %s before the next attempt", data_dir);
    return rc;
}

/* Leaves archive->frames at 0 if the file is only a configuration, as written by GET /backup. */
static int read_start(struct archive *archive, struct bytes_buffer *configuration, struct text_builder *why)
{
    enum archive_frame kind;
    size_t wanted = strlen(ARCHIVE_MAGIC);
    configuration->length = fread(bytes_buffer_reserve(configuration, wanted), 1, wanted, archive->file);
    if (configuration->length > 0 && memcmp(configuration->data, ARCHIVE_MAGIC, configuration->length) == 0)
        return read_frame(archive, &kind, configuration, why);
    bool is_configuration =
        text_starts_with(text_slice((char *)configuration->data, configuration->length), FILE_BEGIN);
    while (is_configuration && !feof(archive->file) && !ferror(archive->file) &&
           configuration->length < LIMIT_BACKUP_BYTES_MAX)
        configuration->length += fread(bytes_buffer_reserve(configuration, BUFSIZ), 1, BUFSIZ, archive->file);
    return ferror(archive->file) ? refuse_errno(why, "cannot read the file") : 0;
}

int coordinator_backup(FILE *file, const char *passphrase, const char *data_dir, struct text_builder *about,
                       struct text_builder *why)
{
    OWNED(backup) backup = {0};
    OWNED(bytes_buffer) configuration = {0};
    struct archive archive = {.file = file};
    int rc = read_start(&archive, &configuration, why);
    if (rc == 0) rc = read_configuration(&backup, bytes_buffer_view(&configuration), passphrase, why);
    use_key(&archive, &backup);
    off_t states_offset = ftello(file);
    if (rc == 0 && archive.frames > 0) rc = read_states(&backup, archive, NULL, why);
    if (rc == 0) describe(&backup, about);
    if (rc != 0 || data_dir == NULL) return rc;
    if (backup.control == NULL)
        return refuse(ERR_REFUSED, why, "the backup is encrypted. Provide its passphrase with --passphrase-file");
    rc = restore_configuration(&backup, data_dir, why);
    return rc == 0 && backup.states.count > 0 ? restore_states(&backup, archive, states_offset, data_dir, why) : rc;
}

/* ---- Deleting the restored state ---- */
struct discard_job {
    uv_work_t work;
    struct text_builder path;
};

static void on_discard(uv_work_t *work)
{
    const char *path = container_of(work, struct discard_job, work)->path.data;
    DIR *directory = opendir(path);
    if (directory == NULL) return;
    for (const struct dirent *entry; (entry = readdir(directory)) != NULL;)
        (void)unlinkat(dirfd(directory), entry->d_name, 0);
    (void)closedir(directory);
    (void)rmdir(path);
}

static void on_discarded(uv_work_t *work, int status UNUSED)
{
    struct discard_job *job = container_of(work, struct discard_job, work);
    text_builder_free(&job->path);
    free(job);
}

bool backup_discard_parts(uv_loop_t *loop, const struct control *control, const char *data_dir)
{
    MAP_EACH (entry, &control->instances)
        if (((const struct instance *)entry->value)->copies.backup.parts > 0) return false;
    struct discard_job *job = mem_zalloc(sizeof *job);
    text_append_format(&job->path, "%s/" BACKUP_PARTS_DIRECTORY, data_dir);
    if (access(job->path.data, F_OK) == 0)
        INVARIANT(uv_queue_work(loop, &job->work, on_discard, on_discarded) == 0);
    else
        on_discarded(&job->work, 0);
    return true;
}

bool coordinator_has_restored_state(const char *data_dir)
{
    OWNED(text_builder) path = {0};
    text_append_format(&path, "%s/" BACKUP_PARTS_DIRECTORY, data_dir);
    return access(text_builder_cstr(&path), F_OK) == 0;
}

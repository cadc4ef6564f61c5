/* Creates, verifies and restores backup files. */
#include "coordinator/backup.h"

#include <inttypes.h>
#include <openssl/evp.h>
#include <openssl/rand.h>
#include <stdlib.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/base/forked_child.h"
#include "common/base/rng.h"
#include "common/base/version.h"
#include "coordinator/api/api_backup.h"
#include "coordinator/api/view.h"
#include "coordinator/control/apply/new_cluster.h"
#include "coordinator/control/state/snapshot.h"
#include "coordinator/node.h"
#include "raft/replog.h"

#define FILE_BEGIN "{\"t\":\"backup\","
#define HASH_BYTES 32u
/* Length of the last line, which holds the checksum in hexadecimal. */
#define CHECKSUM_LINE_BYTES (2 * HASH_BYTES + 1)
#define FRAME_BYTES_MAX 4096u /* Space reserved for the header and the checksum. */
#define SALT_BYTES 16u
#define TAG_BYTES 16u
#define NEW_NODE 1u /* Node id of the first coordinator of a restored cluster. */

struct header { /* The first line of a backup file. */
    uint32_t format; /* CONTROL_FORMAT of the state */
    char *version; /* The perun version that created the backup. */
    char *cluster_id;
    uint64_t index; /* Index of the last log entry that the snapshot includes. */
    uint64_t made_at_ms;
    uint64_t bytes; /* Number of bytes between the header line and the checksum line. */
    char *salt; /* Salt for key derivation. NULL if the backup is unencrypted and therefore has no secrets. */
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

struct key {
    uint8_t key[32], nonce[12];
};

static struct key derive_key(const char *passphrase, const char *salt)
{
    struct key key;
    INVARIANT(EVP_PBE_scrypt(passphrase, strlen(passphrase), (const uint8_t *)salt, strlen(salt), 1u << 15, 8, 3,
                             64u << 20, (uint8_t *)&key, sizeof key) == 1);
    return key;
}

/* Encrypts or decrypts `in` with AES-256-GCM and appends the result to `out`. The header `line` is authenticated as
 * additional data. Each file has a random salt, so a key and nonce are never reused. Returns false if the passphrase or
 * the tag is wrong. */
static bool cipher(struct bytes_buffer *out, bool is_encrypting, struct key key, struct text line, struct bytes in,
                   uint8_t tag[TAG_BYTES])
{
    int length;
    uint8_t unused[1];
    EVP_CIPHER_CTX *context = EVP_CIPHER_CTX_new();
    INVARIANT(context != NULL &&
              EVP_CipherInit_ex(context, EVP_aes_256_gcm(), NULL, key.key, key.nonce, is_encrypting) == 1);
    INVARIANT(is_encrypting || EVP_CIPHER_CTX_ctrl(context, EVP_CTRL_GCM_SET_TAG, TAG_BYTES, tag) == 1);
    INVARIANT(EVP_CipherUpdate(context, NULL, &length, (const uint8_t *)line.data, (int)line.length) == 1);
    INVARIANT(EVP_CipherUpdate(context, bytes_buffer_reserve(out, in.length), &length, in.data, (int)in.length) == 1);
    out->length += in.length;
    bool is_ok = EVP_CipherFinal_ex(context, unused, &length) == 1;
    INVARIANT(!is_encrypting || EVP_CIPHER_CTX_ctrl(context, EVP_CTRL_GCM_GET_TAG, TAG_BYTES, tag) == 1);
    EVP_CIPHER_CTX_free(context);
    return is_ok;
}

/* ---- Creating a backup ---- */
struct backup_task {
    uv_work_t work;
    struct control *control;
    struct forked_child copy;
    struct header header;
    char *passphrase; /* NULL for a backup without secrets. */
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
    uint8_t salt[SALT_BYTES], tag[TAG_BYTES];
    char end[CHECKSUM_LINE_BYTES + 1];
    OWNED(text_builder) line = {0};
    struct json_writer w = json_writer_of(&line);
    header->bytes = state.length + (backup_task->passphrase == NULL ? 0 : TAG_BYTES);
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
    if (backup_task->passphrase == NULL) {
        bytes_buffer_append(file, state.data, state.length);
    } else {
        INVARIANT(cipher(file, true, derive_key(backup_task->passphrase, header->salt), text_builder_view(&line), state,
                         tag));
        bytes_buffer_append(file, tag, sizeof tag);
    }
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

int backup_create(uv_loop_t *loop, struct control *control, const char *passphrase,
                  void (*done)(void *arg, struct bytes file), void *arg)
{
    struct backup_task *backup_task = mem_zalloc(sizeof *backup_task);
    *backup_task = (struct backup_task){.control = control, .done = done, .arg = arg};
    backup_task->header =
        (struct header){.format = control->format, .index = control->applied_index, .made_at_ms = clock_wall_ms()};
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

/* ---- Reading a backup ---- */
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
        return refuse(ERR_CORRUPT, why, "the backup is truncated. Use another copy");
    int rc = json_parse(&json, *line, &error) == 0 ? fields_read(json, header_fields(), header, NULL) : ERR_CORRUPT;
    json_free(json);
    if (rc == 0 && (rest.length < CHECKSUM_LINE_BYTES || rest.length - CHECKSUM_LINE_BYTES < header->bytes))
        return refuse(ERR_CORRUPT, why, "the backup is truncated. Use another copy");
    if (rc == 0 && rest.length - CHECKSUM_LINE_BYTES == header->bytes)
        checksum_line(bytes_of(file.data, file.length - CHECKSUM_LINE_BYTES), end);
    else
        rc = ERR_CORRUPT;
    if (rc != 0 || memcmp(end, file.data + file.length - CHECKSUM_LINE_BYTES, CHECKSUM_LINE_BYTES) != 0)
        return refuse(ERR_CORRUPT, why, "the backup is damaged (checksum mismatch). Use another copy");
    *body = bytes_of(rest.data, header->bytes);
    return 0;
}

static bool decrypt(struct bytes_buffer *out, const struct header *header, struct text line, struct bytes body,
                    const char *passphrase)
{
    uint8_t tag[TAG_BYTES];
    if (body.length < sizeof tag) return false;
    memcpy(tag, body.data + body.length - sizeof tag, sizeof tag);
    return cipher(out, false, derive_key(passphrase, header->salt), line, bytes_of(body.data, body.length - sizeof tag),
                  tag);
}

static int refuse_obsolete(uint32_t format, struct text_builder *why)
{
    text_append_format(why,
                       "the backup was written by an older perun (format %u, oldest supported: %u). "
                       "Restore it with the version that wrote it",
                       format, CONTROL_FORMAT_MIN);
    return ERR_OBSOLETE;
}

static int read_state(struct control *control, struct bytes state, struct text_builder *why)
{
    if (control_restore(control, state) == 0) return 0;
    return refuse(ERR_CORRUPT, why,
                  "the checksum is valid, but the state cannot be read. This is a bug. Keep the file for the report");
}

/* Parses a backup. Leaves *control NULL if the backup is encrypted and `passphrase` is NULL. */
static int read_file(struct header *header, struct control **control, struct bytes file, const char *passphrase,
                     struct text_builder *why)
{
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
    if (control_format_is_obsolete(header->format)) return refuse_obsolete(header->format, why);
    if (header->salt != NULL && passphrase == NULL) return 0;
    bool is_readable = header->salt == NULL || decrypt(&plain, header, line, body, passphrase);
    *control = control_new();
    if (!is_readable)
        rc = refuse(ERR_REFUSED, why, "the backup was encrypted with a different passphrase");
    else
        rc = read_state(*control, header->salt == NULL ? body : bytes_buffer_view(&plain), why);
    bytes_buffer_free(&plain);
    return rc;
}

/* ---- Describing and restoring a backup ---- */
static void put_names(struct json_writer *w, const char *key, const struct map *map)
{
    json_field_array(w, key);
    MAP_EACH (entry, map) json_put_cstr(w, entry->key);
    json_end_array(w);
}

static void put_state(struct json_writer *w, const struct control *c)
{
    put_names(w, "groups", &c->groups_by_name);
    put_names(w, "connectors", &c->connectors);
    json_put_key(w, "scaling_policy");
    view_scaling_policy(w, &c->scaling);
    json_field_array(w, "missing");
    backup_put_missing(w, c);
    json_end_array(w);
}

static void describe(const struct header *header, const struct control *control, struct text_builder *out)
{
    struct json_writer w = json_writer_of(out);
    json_begin_object(&w);
    json_field_time(&w, "created_at", header->made_at_ms);
    json_field_cstr(&w, "version", header->version);
    json_field_u64(&w, "format", header->format);
    json_field_cstr(&w, "cluster_id", header->cluster_id);
    json_field_u64(&w, "index", header->index);
    json_field_bool(&w, "encrypted", header->salt != NULL);
    if (control != NULL) put_state(&w, control);
    json_end_object(&w);
}

static int restore(struct control *control, const char *data_dir, struct text_builder *why)
{
    struct bytes_buffer state = {0};
    struct rng rng;
    char id[RNG_UUID_BYTES];
    rng_init(&rng, rng_seed_from_system());
    rng_uuid(&rng, id);
    control_move_to_new_cluster(control, id, clock_wall_ms());
    control_snapshot(control, &state);
    int rc = replog_create(data_dir, NEW_NODE, bytes_buffer_view(&state), control->applied_index, why);
    bytes_buffer_free(&state);
    return rc;
}

int coordinator_backup(struct text file, const char *passphrase, const char *data_dir, struct text_builder *about,
                       struct text_builder *why)
{
    struct header header = {0};
    struct control *control = NULL;
    int rc = read_file(&header, &control, bytes_of(file.data, file.length), passphrase, why);
    if (rc == 0 && data_dir != NULL)
        rc = control == NULL
                 ? refuse(ERR_REFUSED, why, "the backup is encrypted. Provide its passphrase with --passphrase-file")
                 : restore(control, data_dir, why);
    if (rc == 0) describe(&header, control, about);
    control_free(control);
    fields_free(header_fields(), &header);
    return rc;
}

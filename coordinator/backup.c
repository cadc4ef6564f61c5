/* Creates, verifies and restores backup files. */
#include "coordinator/backup.h"

#include <inttypes.h>
#include <openssl/evp.h>
#include <openssl/rand.h>
#include <stdlib.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/base/process_copy.h"
#include "common/base/rng.h"
#include "common/base/version.h"
#include "coordinator/api/api_backup.h"
#include "coordinator/api/view.h"
#include "coordinator/control/new_cluster.h"
#include "coordinator/control/snapshot.h"
#include "coordinator/node.h"
#include "raft/replog.h"

#define FILE_BEGIN "{\"t\":\"backup\","
#define HASH_BYTES 32u
#define END_BYTES (2 * HASH_BYTES + 1) /* Length of the last line, which holds the checksum in hexadecimal. */
#define FRAME_BYTES_MAX 4096u /* Space reserved for the header and the checksum. */
#define SALT_BYTES 16u
#define TAG_BYTES 16u
#define NEW_NODE 1u /* Node id of the first coordinator of a restored cluster. */

struct head { /* The first line of a backup file. */
    uint32_t format;                     /* CONTROL_FORMAT of the state */
    char *version; /* The perun version that created the backup. */
    char *cluster_id;
    uint64_t index; /* Index of the last log entry that the snapshot includes. */
    uint64_t made_at_ms;
    uint64_t bytes; /* Number of bytes between the header line and the checksum line. */
    char *salt; /* Salt for key derivation. NULL if the backup is unencrypted and therefore has no secrets. */
};

static const struct fields *head_fields(void)
{
    typedef struct head self;
    static const struct field list[] = {
        { "format", FIELD_U32, offsetof(self, format), NULL, NULL },       { "version", FIELD_TEXT, offsetof(self, version), NULL, NULL },
        { "cluster_id", FIELD_TEXT, offsetof(self, cluster_id), NULL, NULL }, { "index", FIELD_U64, offsetof(self, index), NULL, NULL },
        { "made_at_ms", FIELD_U64, offsetof(self, made_at_ms), NULL, NULL }, { "bytes", FIELD_U64, offsetof(self, bytes), NULL, NULL },
        { "salt", FIELD_TEXT, offsetof(self, salt), NULL, NULL },
    };
    static const struct fields table = { list, ARRAY_COUNT(list), sizeof(self) };
    return &table;
}

/* Computes the checksum line for the file content that precedes it. */
static void end_of(struct bytes before, char out[END_BYTES + 1])
{
    uint8_t hash[HASH_BYTES];
    INVARIANT(EVP_Digest(before.data, before.length, hash, NULL, EVP_sha256(), NULL) == 1);
    bytes_hex(out, hash, sizeof hash);
    out[END_BYTES - 1] = '\n';
}

struct key {
    uint8_t key[32], nonce[12];
};

static struct key key_of(const char *passphrase, const char *salt)
{
    struct key key;
    INVARIANT(EVP_PBE_scrypt(passphrase, strlen(passphrase), (const uint8_t *)salt, strlen(salt), 1u << 15, 8, 3, 64u << 20, (uint8_t *)&key, sizeof key) == 1);
    return key;
}

/* Encrypts or decrypts `in` with AES-256-GCM and appends the result to `out`. The header `line` is authenticated as
 * additional data. Each file has a random salt, so a key and nonce are never reused. Returns false if the passphrase or
 * the tag is wrong. */
static bool cipher(struct bytes_buffer *out, bool is_encrypting, struct key key, struct text line, struct bytes in, uint8_t tag[TAG_BYTES])
{
    int length;
    uint8_t nothing[1];
    EVP_CIPHER_CTX *context = EVP_CIPHER_CTX_new();
    INVARIANT(context != NULL && EVP_CipherInit_ex(context, EVP_aes_256_gcm(), NULL, key.key, key.nonce, is_encrypting) == 1);
    INVARIANT(is_encrypting || EVP_CIPHER_CTX_ctrl(context, EVP_CTRL_GCM_SET_TAG, TAG_BYTES, tag) == 1);
    INVARIANT(EVP_CipherUpdate(context, NULL, &length, (const uint8_t *)line.data, (int)line.length) == 1);
    INVARIANT(EVP_CipherUpdate(context, bytes_buffer_reserve(out, in.length), &length, in.data, (int)in.length) == 1);
    out->length += in.length;
    bool is_good = EVP_CipherFinal_ex(context, nothing, &length) == 1;
    INVARIANT(!is_encrypting || EVP_CIPHER_CTX_ctrl(context, EVP_CTRL_GCM_GET_TAG, TAG_BYTES, tag) == 1);
    EVP_CIPHER_CTX_free(context);
    return is_good;
}

/* ---- Creating a backup ---- */
struct making {
    uv_work_t work;
    struct control *control;
    struct process_copy copy;
    struct head head;
    char *passphrase; /* NULL for a backup without secrets. */
    struct bytes_buffer file;
    void (*done)(void *arg, struct bytes file);
    void *arg;
};

/* Runs in the forked child, so masking secrets does not affect the coordinator's state. */
static int write_state(void *self, struct bytes_buffer *out)
{
    const struct making *making = self;
    if (making->passphrase == NULL) backup_hide_secrets(making->control);
    control_snapshot(making->control, out);
    return 0;
}

static void write_file(struct making *making, struct bytes state)
{
    struct bytes_buffer *file = &making->file;
    struct head *head = &making->head;
    uint8_t salt[SALT_BYTES], tag[TAG_BYTES];
    char end[END_BYTES + 1];
    OWNED(text_builder) line = { 0 };
    struct json_writer w = json_writer_of(&line);
    head->bytes = state.length + (making->passphrase == NULL ? 0 : TAG_BYTES);
    if (making->passphrase != NULL) {
        INVARIANT(RAND_bytes(salt, sizeof salt) == 1);
        head->salt = mem_zalloc(2 * sizeof salt + 1);
        bytes_hex(head->salt, salt, sizeof salt);
    }
    json_begin_object(&w);
    json_field_cstr(&w, "t", "backup");
    fields_write(&w, head_fields(), head);
    json_end_object(&w);
    bytes_buffer_append(file, line.data, line.length);
    bytes_buffer_append(file, "\n", 1);
    if (making->passphrase == NULL) {
        bytes_buffer_append(file, state.data, state.length);
    } else {
        INVARIANT(cipher(file, true, key_of(making->passphrase, head->salt), text_builder_view(&line), state, tag));
        bytes_buffer_append(file, tag, sizeof tag);
    }
    end_of(bytes_buffer_view(file), end);
    bytes_buffer_append(file, end, END_BYTES);
}

static void on_work(uv_work_t *work)
{
    struct making *making = container_of(work, struct making, work);
    struct bytes_buffer state = { 0 };
    if (process_copy_finish(&making->copy, &state) == 0 && state.length < LIMIT_BACKUP_BYTES_MAX - FRAME_BYTES_MAX)
        write_file(making, bytes_buffer_view(&state));
    bytes_buffer_free(&state);
}

static void on_made(uv_work_t *work, int status)
{
    struct making *making = container_of(work, struct making, work);
    (void)status;
    making->done(making->arg, bytes_buffer_view(&making->file));
    fields_free(head_fields(), &making->head);
    bytes_buffer_free(&making->file);
    if (making->passphrase != NULL) explicit_bzero(making->passphrase, strlen(making->passphrase));
    free(making->passphrase);
    free(making);
}

int backup_make(uv_loop_t *loop, struct control *control, const char *passphrase, void (*done)(void *arg, struct bytes file), void *arg)
{
    struct making *making = mem_zalloc(sizeof *making);
    *making = (struct making){ .control = control, .done = done, .arg = arg };
    making->head = (struct head){ .format = control->format, .index = control->applied_index, .made_at_ms = clock_wall_ms() };
    mem_replace(&making->passphrase, passphrase);
    if (process_copy_begin(&making->copy, write_state, making) != 0) {
        free(making->passphrase);
        free(making);
        return ERR_FULL;
    }
    mem_replace(&making->head.version, version_text());
    mem_replace(&making->head.cluster_id, control->cluster_id);
    INVARIANT(uv_queue_work(loop, &making->work, on_work, on_made) == 0);
    return 0;
}

/* ---- Reading a backup ---- */
static int refuse(int rc, struct text_builder *why, const char *what)
{
    text_append_cstr(why, what);
    return rc;
}

/* Verifies the checksum, parses the header line and locates the body. */
static int read_head(struct head *head, struct text *line, struct bytes *body, struct bytes file, struct text_builder *why)
{
    struct text rest;
    struct json *json = NULL;
    struct json_error error;
    char end[END_BYTES + 1];
    if (file.length == 0) return refuse(ERR_CORRUPT, why, "the file is empty");
    if (!text_starts_with(text_slice((const char *)file.data, file.length), FILE_BEGIN)) return refuse(ERR_CORRUPT, why, "the file is not a perun backup");
    if (!text_cut(text_slice((const char *)file.data, file.length), '\n', line, &rest)) return refuse(ERR_CORRUPT, why, "the backup is truncated. Use another copy");
    int rc = json_parse(&json, *line, &error) == 0 ? fields_read(json, head_fields(), head, NULL) : ERR_CORRUPT;
    json_free(json);
    if (rc == 0 && (rest.length < END_BYTES || rest.length - END_BYTES < head->bytes)) return refuse(ERR_CORRUPT, why, "the backup is truncated. Use another copy");
    if (rc == 0 && rest.length - END_BYTES == head->bytes) end_of(bytes_of(file.data, file.length - END_BYTES), end);
    else rc = ERR_CORRUPT;
    if (rc != 0 || memcmp(end, file.data + file.length - END_BYTES, END_BYTES) != 0)
        return refuse(ERR_CORRUPT, why, "the backup is damaged (checksum mismatch). Use another copy");
    *body = bytes_of(rest.data, head->bytes);
    return 0;
}

static bool decrypt(struct bytes_buffer *out, const struct head *head, struct text line, struct bytes body, const char *passphrase)
{
    uint8_t tag[TAG_BYTES];
    if (body.length < sizeof tag) return false;
    memcpy(tag, body.data + body.length - sizeof tag, sizeof tag);
    return cipher(out, false, key_of(passphrase, head->salt), line, bytes_of(body.data, body.length - sizeof tag), tag);
}

static int refuse_obsolete(uint32_t format, struct text_builder *why)
{
    text_append_format(why, "the backup was written by an older perun (format %u, oldest supported: %u). "
                            "Restore it with the version that wrote it", format, CONTROL_FORMAT_MIN);
    return ERR_OBSOLETE;
}

static int read_state(struct control *control, struct bytes state, struct text_builder *why)
{
    struct format_scan scan = { 0 };
    format_scan_snapshot(&scan, state);
    if (scan.is_obsolete) return refuse_obsolete(scan.format, why);
    if (control_restore(control, state) == 0) return 0;
    return refuse(ERR_CORRUPT, why,
                  "the checksum is valid, but the state cannot be read. This is a bug. Keep the file for the report");
}

/* Parses a backup. Leaves *control NULL if the backup is encrypted and `passphrase` is NULL. */
static int read_file(struct head *head, struct control **control, struct bytes file, const char *passphrase, struct text_builder *why)
{
    struct text line;
    struct bytes body;
    struct bytes_buffer plain = { 0 };
    int rc = read_head(head, &line, &body, file, why);
    if (rc != 0) return rc;
    if (head->format > CONTROL_FORMAT) {
        text_append_format(why, "the backup was created by perun %s, which is newer than this version (%s). Use the newer version", head->version, version_text());
        return ERR_UNSUPPORTED;
    }
    if (control_format_is_obsolete(head->format)) return refuse_obsolete(head->format, why);
    if (head->salt != NULL && passphrase == NULL) return 0;
    bool is_open = head->salt == NULL || decrypt(&plain, head, line, body, passphrase);
    *control = control_new();
    if (!is_open) rc = refuse(ERR_REFUSED, why, "the backup was encrypted with a different passphrase");
    else rc = read_state(*control, head->salt == NULL ? body : bytes_buffer_view(&plain), why);
    bytes_buffer_free(&plain);
    return rc;
}

/* ---- Describing and restoring a backup ---- */
static void put_names(struct json_writer *w, const char *key, const struct map *map)
{
    json_field_array(w, key);
    MAP_EACH(entry, map) json_put_cstr(w, entry->key);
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

static void describe(const struct head *head, const struct control *control, struct text_builder *out)
{
    struct json_writer w = json_writer_of(out);
    json_begin_object(&w);
    json_field_time(&w, "made_at", head->made_at_ms);
    json_field_cstr(&w, "version", head->version);
    json_field_u64(&w, "format", head->format);
    json_field_cstr(&w, "cluster_id", head->cluster_id);
    json_field_u64(&w, "index", head->index);
    json_field_bool(&w, "encrypted", head->salt != NULL);
    if (control != NULL) put_state(&w, control);
    json_end_object(&w);
}

static int restore(struct control *control, const char *data_dir, struct text_builder *why)
{
    struct bytes_buffer state = { 0 };
    struct rng rng;
    char id[RNG_UUID_BYTES];
    rng_init(&rng, rng_seed_from_system());
    rng_uuid(&rng, id);
    control_move_to_new_cluster(control, id, clock_wall_ms());
    control_snapshot(control, &state);
    int rc = replog_begin(data_dir, NEW_NODE, bytes_buffer_view(&state), control->applied_index, why);
    bytes_buffer_free(&state);
    return rc;
}

int coordinator_backup(struct text file, const char *passphrase, const char *data_dir, struct text_builder *about, struct text_builder *why)
{
    struct head head = { 0 };
    struct control *control = NULL;
    int rc = read_file(&head, &control, bytes_of(file.data, file.length), passphrase, why);
    if (rc == 0 && data_dir != NULL)
        rc = control == NULL ? refuse(ERR_REFUSED, why, "the backup is encrypted. Provide its passphrase with --passphrase-file") : restore(control, data_dir, why);
    if (rc == 0) describe(&head, control, about);
    control_free(control);
    fields_free(head_fields(), &head);
    return rc;
}

/* Loads the cluster secret and derives the Raft and HTTP keys from it. */
#include "coordinator/cluster_secret.h"

#include <errno.h>
#include <fcntl.h>
#include <openssl/rand.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "common/base/bytes.h"
#include "common/base/err.h"
#include "common/base/file.h"

#define FILE_BYTES_MAX 4096u
#define RANDOM_BYTES 32u

/* ---- Key derivation ---- */

static void add_secret(struct cluster_secret *out, struct text secret)
{
    if (out->raft.count == TLS_KEYS_MAX) return;
    tls_keys_add(&out->raft, secret, "perun raft");
    tls_keys_add(&out->http, secret, "perun coordinator");
}

static void make_secret(char out[2 * RANDOM_BYTES + 1])
{
    uint8_t random[RANDOM_BYTES];
    INVARIANT(RAND_bytes(random, sizeof random) == 1);
    bytes_hex(out, random, sizeof random);
    explicit_bzero(random, sizeof random);
}

static void from_api_keys(struct cluster_secret *out, const struct auth_keys *keys)
{
    for (size_t i = 0; i < keys->count - keys->internal_count; i++) {
        const struct api_key *key = &keys->items[i];
        if (key->role != API_ROLE_ADMIN) continue;
        if (key->key != NULL && key->expires_ms == 0)
            add_secret(out, text_of(key->key));
        else
            out->omits_admin_key = true;
    }
    out->is_public = keys->count == 0;
    out->is_random = !out->is_public && out->raft.count == 0;
    if (out->is_public) add_secret(out, TEXT("no secret was set"));
    if (!out->is_random) return;
    char random_secret[2 * RANDOM_BYTES + 1];
    make_secret(random_secret);
    add_secret(out, text_of(random_secret));
    explicit_bzero(random_secret, sizeof random_secret);
}

/* ---- The secret file ---- */

/* Creates the secret file atomically by linking a temporary file. If several processes start at once, one of them
 * creates the file and the others read its complete content. */
static int make_file(const char *path, struct text_builder *why)
{
    char text[2 * RANDOM_BYTES + 2];
    struct text_builder temp_path = {0};
    make_secret(text);
    text[2 * RANDOM_BYTES] = '\n';
    text_append_format(&temp_path, "%s.%ld", path, (long)getpid());
    int file = open(text_builder_cstr(&temp_path), O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    bool is_written = file >= 0 && write(file, text, sizeof text - 1) == (ssize_t)(sizeof text - 1) && fsync(file) == 0;
    int rc = is_written && (link(text_builder_cstr(&temp_path), path) == 0 || errno == EEXIST) ? 0 : ERR_IO;
    if (rc != 0) text_append_format(why, "cannot write the cluster secret to %s: %s", path, strerror(errno));
    if (file >= 0) (void)close(file);
    if (file >= 0) (void)unlink(text_builder_cstr(&temp_path));
    text_builder_free(&temp_path);
    explicit_bzero(text, sizeof text);
    return rc;
}

static int parse(struct cluster_secret *out, struct text content, const char *path, struct text_builder *why)
{
    struct text line;
    for (bool has_more = true; has_more;) {
        has_more = text_cut(content, '\n', &line, &content);
        line = text_trim(line);
        if (line.length == 0) continue;
        if (line.length < CLUSTER_SECRET_BYTES_MIN || out->raft.count == 2) {
            text_append_format(why,
                               "%s must contain one secret of at least %u characters, or two such secrets on separate "
                               "lines during a rotation",
                               path, CLUSTER_SECRET_BYTES_MIN);
            return ERR_INVALID;
        }
        add_secret(out, line);
    }
    if (out->raft.count > 0) return 0;
    text_append_format(why, "%s is empty. Delete the file to generate a new secret", path);
    return ERR_INVALID;
}

static int read_file(struct cluster_secret *out, const char *path, struct text_builder *why)
{
    OWNED(text_builder) content = {0}, cause = {0};
    int rc = file_load(path, FILE_BYTES_MAX, &content, &cause);
    if (rc != 0)
        text_append_format(why, "--cluster-secret-file: cannot read the cluster secret from %s: %s", path,
                           text_builder_cstr(&cause));
    else
        rc = parse(out, text_builder_view(&content), path, why);
    if (content.data != NULL) explicit_bzero(content.data, content.length);
    return rc;
}

int cluster_secret_read(struct cluster_secret *out, const char *path, const struct auth_keys *keys,
                        struct text_builder *why)
{
    struct cluster_secret secret = {.is_new = path != NULL && access(path, F_OK) != 0};
    int rc = 0;
    if (path == NULL)
        from_api_keys(&secret, keys);
    else if (secret.is_new)
        rc = make_file(path, why);
    if (rc == 0 && path != NULL) rc = read_file(&secret, path, why);
    if (rc == 0) *out = secret;
    cluster_secret_wipe(&secret);
    return rc;
}

void cluster_secret_wipe(struct cluster_secret *secret)
{
    explicit_bzero(secret, sizeof *secret);
}

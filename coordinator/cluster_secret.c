/* Loads the cluster secret and derives the Raft and HTTP keys from it. */
#include "coordinator/cluster_secret.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "common/base/err.h"
#include "common/base/file.h"

#define FILE_BYTES_MAX 4096u

/* ---- Key derivation ---- */

static void add_secret(struct cluster_secret *out, struct text secret)
{
    if (out->raft.count == TLS_KEYS_MAX) return;
    tls_keys_add(&out->raft, secret, "perun raft");
    tls_keys_add(&out->http, secret, "perun coordinator");
}

void cluster_secret_derive(struct cluster_secret *out, const struct auth_keys *keys)
{
    *out = (struct cluster_secret){0};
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
    char random_secret[API_SECRET_BYTES];
    api_generate_secret(random_secret);
    add_secret(out, text_of(random_secret));
    explicit_bzero(random_secret, sizeof random_secret);
}

bool cluster_secret_can_be_shared(const struct cluster_secret *secret)
{
    return !secret->is_random && !secret->omits_admin_key;
}

int cluster_secret_check_shared(const struct cluster_secret *secret, struct text_builder *why)
{
    if (cluster_secret_can_be_shared(secret)) return 0;
    text_append_cstr(
        why, secret->omits_admin_key
                 ? "with several coordinators, hashed or expiring admin keys require --cluster-secret-file"
                 : "the key file has no admin key to derive the cluster secret from. Set --cluster-secret-file");
    text_append_cstr(why,
                     ". Give all coordinators the same file, with a line from 'openssl rand -hex 32'. If others are "
                     "running without that flag, add an admin key that they started with as a second line, and "
                     "remove it after restarting them one at a time");
    return ERR_INVALID;
}

bool cluster_secret_includes(const struct cluster_secret *all, const struct cluster_secret *part)
{
    for (unsigned i = 0; i < part->raft.count; i++) {
        bool is_found = false;
        for (unsigned j = 0; j < all->raft.count; j++)
            is_found |= memcmp(&part->raft.items[i], &all->raft.items[j], sizeof(struct tls_key)) == 0;
        if (!is_found) return false;
    }
    return true;
}

/* ---- The secret file ---- */

/* Creates the secret file atomically by linking a temporary file. If several processes start at once, one of them
 * creates the file and the others read its complete content. */
static int make_file(const char *path, struct text_builder *why)
{
    char text[API_SECRET_BYTES + 1];
    struct text_builder temp_path = {0};
    api_generate_secret(text);
    text[API_SECRET_BYTES - 1] = '\n';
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
    struct text line, first, rest;
    (void)text_cut(content, '\n', &first, &rest);
    if (text_accept_file(&content) != 0) {
        text_append_format(why, "--cluster-secret-file: %s: " TEXT_ENCODING_ERROR, path);
        return ERR_INVALID;
    }
    for (bool has_more = true; has_more;) {
        has_more = text_cut(content, '\n', &line, &content);
        line = text_trim(line);
        if (line.length == 0) continue;
        /* The previous secret may be an admin key of any length. */
        if ((out->raft.count == 0 && line.length < CLUSTER_SECRET_BYTES_MIN) || out->raft.count == 2) {
            text_append_format(why,
                               "%s must contain one secret of at least %u characters. During a rotation, a second line "
                               "holds the previous secret",
                               path, CLUSTER_SECRET_BYTES_MIN);
            return ERR_INVALID;
        }
        add_secret(out, line);
    }
    /* In a rolling upgrade, peers of version 0.6.0 use the byte order mark as part of the secret. */
    first = text_trim(first);
    if (text_without_mark(first).length < first.length && first.length >= CLUSTER_SECRET_BYTES_MIN)
        add_secret(out, first);
    if (out->raft.count > 0) return 0;
    text_append_format(
        why, "%s is empty. Copy the secret from another coordinator, or delete the file if there is none", path);
    return ERR_INVALID;
}

int cluster_secret_read(struct cluster_secret *out, const char *path, struct text_builder *why)
{
    struct cluster_secret secret = {0};
    OWNED(text_builder) content = {0}, cause = {0};
    int rc = file_load(path, FILE_BYTES_MAX, &content, &cause);
    if (rc != 0)
        text_append_format(why, "--cluster-secret-file: cannot read the cluster secret from %s: %s", path,
                           text_builder_cstr(&cause));
    else
        rc = parse(&secret, text_builder_view(&content), path, why);
    if (rc == 0) *out = secret;
    if (content.data != NULL) explicit_bzero(content.data, content.length);
    cluster_secret_wipe(&secret);
    return rc;
}

int cluster_secret_read_or_create(struct cluster_secret *out, const char *path, struct text_builder *why)
{
    bool is_new = access(path, F_OK) != 0;
    int rc = is_new ? make_file(path, why) : 0;
    if (rc == 0) rc = cluster_secret_read(out, path, why);
    if (rc == 0) out->is_new = is_new;
    return rc;
}

void cluster_secret_wipe(struct cluster_secret *secret)
{
    explicit_bzero(secret, sizeof *secret);
}

/* Fuzzes `perun backup inspect` and `perun backup restore`. A backup is either refused with a reason, or has a valid
 * summary.
 *
 * The first input byte is an enum mode. The rest consists of parts that end with a zero byte: the end of the header
 * line, the lines of the snapshot, and one part for each frame, which starts with its kind. The target adds all
 * lengths, checksums and the encryption, because they would hide the parsers behind them. */
#include <ftw.h>
#include <inttypes.h>
#include <openssl/evp.h>
#include <stdlib.h>

#include "common/base/log.h"
#include "common/json/value.h"
#include "coordinator/node.h"

#define PASSPHRASE "passphrase"

enum mode {
    MODE_ENCRYPTED = 1,
    MODE_HAS_PASSPHRASE = 2,
    MODE_RESTORES = 4,
    MODE_ONLY_CONFIGURATION = 8, /* As written by GET /backup. */
    MODE_RAW = 16, /* The rest of the input is the file. */
};

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

/* Replaces the key derivation, which is slow by design. */
int __wrap_EVP_PBE_scrypt(const char *passphrase, size_t passphrase_bytes, const uint8_t *salt, size_t salt_bytes,
                          uint64_t n, uint64_t r, uint64_t p, uint64_t memory_bytes, uint8_t *key, size_t key_bytes);
int __wrap_EVP_PBE_scrypt(const char *passphrase UNUSED, size_t passphrase_bytes UNUSED, const uint8_t *salt UNUSED,
                          size_t salt_bytes UNUSED, uint64_t n UNUSED, uint64_t r UNUSED, uint64_t p UNUSED,
                          uint64_t memory_bytes UNUSED, uint8_t *key, size_t key_bytes)
{
    memset(key, 1, key_bytes);
    return 1;
}

static struct text next_part(struct text *in)
{
    struct text part;
    (void)text_cut(*in, '\0', &part, in);
    return part;
}

static void append_snapshot(struct text_builder *out, struct text lines)
{
    uint64_t count = 0;
    for (size_t i = 0; i < lines.length; i++) count += lines.data[i] == '\n';
    text_append(out, lines);
    text_append_format(out, "{\"t\":\"end\",\"lines\":%" PRIu64 ",\"hash\":\"%016" PRIx64 "\"}\n", count,
                       bytes_hash(BYTES_HASH_SEED, lines.data, lines.length));
}

static void append_configuration(struct bytes_buffer *out, struct text *in, bool is_encrypted)
{
    OWNED(text_builder) header = {0}, snapshot = {0};
    uint8_t hash[32];
    char hex[2 * sizeof hash + 1];
    struct text header_end = next_part(in);
    append_snapshot(&snapshot, next_part(in));
    text_append_format(&header, "{\"t\":\"backup\",\"bytes\":%zu,%s",
                       snapshot.length + (is_encrypted ? ARCHIVE_TAG_BYTES : 0), is_encrypted ? "\"salt\":\"s\"," : "");
    text_append(&header, header_end);
    bytes_buffer_append(out, header.data, header.length);
    bytes_buffer_append(out, "\n", 1);
    if (is_encrypted)
        archive_encrypt(archive_derive_key(PASSPHRASE, "s"), bytes_of(header.data, header.length),
                        bytes_of(snapshot.data, snapshot.length), out);
    else
        bytes_buffer_append(out, snapshot.data, snapshot.length);
    INVARIANT(EVP_Digest(out->data, out->length, hash, NULL, EVP_sha256(), NULL) == 1);
    bytes_hex(hex, hash, sizeof hash);
    hex[sizeof hex - 1] = '\n';
    bytes_buffer_append(out, hex, sizeof hex);
}

static void write_backup(FILE *file, struct text in, uint8_t mode)
{
    OWNED(bytes_buffer) configuration = {0};
    append_configuration(&configuration, &in, mode & MODE_ENCRYPTED);
    if (mode & MODE_ONLY_CONFIGURATION) {
        INVARIANT(fwrite(configuration.data, configuration.length, 1, file) == 1);
        return;
    }
    struct archive archive = {.file = file, .key = archive_derive_key(PASSPHRASE, "s")};
    INVARIANT(fputs(ARCHIVE_MAGIC, file) != EOF);
    INVARIANT(archive_write(&archive, ARCHIVE_CONFIGURATION, bytes_buffer_view(&configuration)));
    archive.has_key = mode & MODE_ENCRYPTED;
    for (struct text frame; (frame = next_part(&in)).length > 0;)
        INVARIANT(
            archive_write(&archive, (enum archive_frame)frame.data[0], bytes_of(frame.data + 1, frame.length - 1)));
}

static int remove_entry(const char *path, const struct stat *status UNUSED, int kind UNUSED, struct FTW *walk UNUSED)
{
    return remove(path);
}

static void read_backup(FILE *file, uint8_t mode)
{
    OWNED(text_builder) about = {0}, why = {0};
    char folder[] = "/dev/shm/perun-fuzz-XXXXXX"; /* A restore syncs its files. */
    const char *data_dir = mode & MODE_RESTORES ? mkdtemp(folder) : NULL;
    int rc = coordinator_backup(file, mode & MODE_HAS_PASSPHRASE ? PASSPHRASE : NULL, data_dir, &about, &why);
    INVARIANT(data_dir == NULL || nftw(data_dir, remove_entry, 4, FTW_DEPTH | FTW_PHYS) == 0);
    INVARIANT((rc == 0) == (why.length == 0));
    struct json *summary = NULL;
    INVARIANT(rc != 0 || json_parse_trusted(&summary, text_builder_view(&about)) == 0);
    json_free(summary);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    char *content = NULL;
    size_t length = 0;
    if (size < 2) return 0;
    log_configure(&(struct log_options){.level = LOG_ERROR, .node = "c", .fd = 2});
    FILE *file = open_memstream(&content, &length);
    if (data[0] & MODE_RAW)
        INVARIANT(fwrite(data + 1, size - 1, 1, file) == 1);
    else
        write_backup(file, text_slice((const char *)data + 1, size - 1), data[0]);
    INVARIANT(fclose(file) == 0 && (file = fmemopen(content, length, "r")) != NULL);
    read_backup(file, data[0]);
    (void)fclose(file);
    free(content);
    return 0;
}

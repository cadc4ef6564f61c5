/* Writes and reads the frames of a backup file, and encrypts them. */
#include "coordinator/backup_archive.h"

#include <openssl/evp.h>

#include "common/base/limits.h"
#include "common/base/macros.h"

struct frame_head {
    uint32_t kind, length;
    uint32_t content_crc;
    uint32_t crc; /* Covers the members above, so that a damaged length is not used. */
};

/* ---- Encryption ---- */

struct archive_key archive_derive_key(const char *passphrase, const char *salt)
{
    struct archive_key key;
    INVARIANT(EVP_PBE_scrypt(passphrase, strlen(passphrase), (const uint8_t *)salt, strlen(salt), 1u << 15, 8, 3,
                             64u << 20, (uint8_t *)&key, sizeof key) == 1);
    return key;
}

static bool cipher(bool is_encrypting, struct archive_key key, struct bytes associated, struct bytes in,
                   uint8_t tag[ARCHIVE_TAG_BYTES], struct bytes_buffer *out)
{
    int length;
    uint8_t unused[1];
    EVP_CIPHER_CTX *context = EVP_CIPHER_CTX_new();
    INVARIANT(context != NULL &&
              EVP_CipherInit_ex(context, EVP_aes_256_gcm(), NULL, key.key, key.nonce, is_encrypting) == 1);
    INVARIANT(is_encrypting || EVP_CIPHER_CTX_ctrl(context, EVP_CTRL_GCM_SET_TAG, ARCHIVE_TAG_BYTES, tag) == 1);
    INVARIANT(EVP_CipherUpdate(context, NULL, &length, associated.data, (int)associated.length) == 1);
    INVARIANT(in.length == 0 ||
              EVP_CipherUpdate(context, bytes_buffer_reserve(out, in.length), &length, in.data, (int)in.length) == 1);
    out->length += in.length;
    bool is_ok = EVP_CipherFinal_ex(context, unused, &length) == 1;
    INVARIANT(!is_encrypting || EVP_CIPHER_CTX_ctrl(context, EVP_CTRL_GCM_GET_TAG, ARCHIVE_TAG_BYTES, tag) == 1);
    EVP_CIPHER_CTX_free(context);
    return is_ok;
}

void archive_encrypt(struct archive_key key, struct bytes associated, struct bytes in, struct bytes_buffer *out)
{
    uint8_t tag[ARCHIVE_TAG_BYTES];
    INVARIANT(cipher(true, key, associated, in, tag, out));
    bytes_buffer_append(out, tag, sizeof tag);
}

bool archive_decrypt(struct archive_key key, struct bytes associated, struct bytes in, struct bytes_buffer *out)
{
    uint8_t tag[ARCHIVE_TAG_BYTES];
    struct bytes ciphertext;
    return in.length >= sizeof tag && bytes_cut(&in, in.length - sizeof tag, &ciphertext) &&
           bytes_take(&in, tag, sizeof tag) && cipher(false, key, associated, ciphertext, tag, out);
}

/* ---- Frames ---- */

static struct archive_key frame_key(const struct archive *archive)
{
    struct archive_key key = archive->key;
    for (size_t i = 0; i < sizeof archive->frames; i++) key.nonce[i] ^= (uint8_t)(archive->frames >> 8 * i);
    return key;
}

static uint32_t head_crc(const struct archive *archive, const struct frame_head *head)
{
    return bytes_crc32c(archive->crc, head, offsetof(struct frame_head, crc));
}

bool archive_write(struct archive *archive, enum archive_frame kind, struct bytes content)
{
    OWNED(bytes_buffer) encrypted = {0};
    struct frame_head head = {.kind = kind};
    if (archive->has_key) {
        archive_encrypt(frame_key(archive), bytes_of(&head.kind, sizeof head.kind), content, &encrypted);
        content = bytes_buffer_view(&encrypted);
    }
    head.length = (uint32_t)content.length;
    head.content_crc = bytes_crc32c(0, content.data, content.length);
    archive->crc = head.crc = head_crc(archive, &head);
    archive->frames++;
    return fwrite(&head, sizeof head, 1, archive->file) == 1 &&
           (content.length == 0 || fwrite(content.data, content.length, 1, archive->file) == 1);
}

static int read_exactly(FILE *file, void *out, size_t length)
{
    return fread(out, 1, length, file) == length ? 0 : ferror(file) ? ERR_IO : ERR_CLOSED;
}

int archive_read(struct archive *archive, enum archive_frame *kind, struct bytes_buffer *out)
{
    OWNED(bytes_buffer) encrypted = {0};
    struct bytes_buffer *content = archive->has_key ? &encrypted : out;
    struct frame_head head;
    out->length = 0;
    int rc = read_exactly(archive->file, &head, sizeof head);
    if (rc != 0) return rc;
    if (head.crc != head_crc(archive, &head) || head.length > LIMIT_BACKUP_BYTES_MAX) return ERR_CORRUPT;
    rc = read_exactly(archive->file, bytes_buffer_reserve(content, head.length + 1), head.length);
    if (rc != 0) return rc;
    content->length = head.length;
    if (head.content_crc != bytes_crc32c(0, content->data, content->length)) return ERR_CORRUPT;
    if (archive->has_key &&
        !archive_decrypt(frame_key(archive), bytes_of(&head.kind, sizeof head.kind), bytes_buffer_view(content), out))
        return ERR_CORRUPT;
    archive->crc = head.crc;
    archive->frames++;
    *kind = (enum archive_frame)head.kind;
    return 0;
}

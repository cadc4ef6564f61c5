/* The container that `perun backup save` writes. It is a magic line followed by frames, so it is written and read with
 * the memory of one frame. The first frame is the configuration (backup.h). Each pipeline's state is a frame that
 * describes it, followed by its parts. A last frame marks the end.
 *
 * Each frame has a CRC-32C that continues the previous one. With a passphrase, the frames after the first are also
 * encrypted and authenticated with AES-256-GCM. */
#pragma once

#include <stdio.h>

#include "common/base/bytes.h"
#include "common/base/err.h"
#include "common/base/text.h"

#define ARCHIVE_MAGIC "perun backup 2\n"
#define ARCHIVE_TAG_BYTES 16u

/* The values are stored. */
enum archive_frame {
    ARCHIVE_CONFIGURATION = 1,
    ARCHIVE_STATE = 2, /* A JSON object, as returned by the export route of a worker. */
    ARCHIVE_PART = 3, /* See host_export_part. */
    ARCHIVE_END = 4,
};

struct archive_key {
    uint8_t key[32], nonce[12];
};
struct archive_key archive_derive_key(const char *passphrase, const char *salt);
/* Appends the ciphertext and its tag. `associated` is authenticated too. A key must never be used twice. */
void archive_encrypt(struct archive_key key, struct bytes associated, struct bytes in, struct bytes_buffer *out);
/* Appends the plaintext. Returns false if the key or the tag is wrong. */
MUST_CHECK bool archive_decrypt(struct archive_key key, struct bytes associated, struct bytes in,
                                struct bytes_buffer *out);

struct archive { /* A position after the magic line. Initialize `file` and zero the rest. */
    FILE *file; /* Borrowed. */
    uint64_t frames;
    uint32_t crc;
    bool has_key; /* Set after the first frame. Without the key, encrypted frames are read as they are. */
    struct archive_key key; /* The key of the first frame. The frame's number modifies its nonce. */
};
/* Returns false and sets errno on failure. */
MUST_CHECK bool archive_write(struct archive *archive, enum archive_frame kind, struct bytes content);
/* Replaces the content of *out. Returns ERR_CLOSED for a truncated file, ERR_CORRUPT for a damaged one, or ERR_IO with
 * errno set. */
MUST_CHECK int archive_read(struct archive *archive, enum archive_frame *kind, struct bytes_buffer *out);

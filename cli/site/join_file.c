/* Encodes and decodes join files. */
#include "cli/site/join_file.h"

#include <openssl/err.h>
#include <openssl/pem.h>
#include <openssl/sha.h>

#include "cli/site/certificates.h"
#include "common/base/bytes.h"

void join_file_write(struct text_builder *out, const struct machine *machine)
{
    OWNED(text_builder) json = {0};
    OWNED(bytes_buffer) payload = {0};
    unsigned char hash[SHA256_DIGEST_LENGTH];
    char *data = NULL;
    BIO *pem = BIO_new(BIO_s_mem());
    machine_write(&json, machine, true);
    bytes_buffer_append(&payload, SHA256((const unsigned char *)json.data, json.length, hash), sizeof hash);
    bytes_buffer_append(&payload, json.data, json.length);
    INVARIANT(PEM_write_bio(pem, JOIN_FILE_LABEL, "", payload.data, (long)payload.length) > 0);
    long length = BIO_get_mem_data(pem, &data);
    text_append_format(out, "Keep this file secret. It gives full control of a perun site.\n");
    text_append_format(out, "On %s, run: perun run --join FILE\n%.*s", machine->address, (int)length, data);
    BIO_free(pem);
}

static bool parse_payload(struct machine *out, const unsigned char *data, size_t length)
{
    unsigned char hash[SHA256_DIGEST_LENGTH];
    if (length <= sizeof hash) return false;
    struct text json = text_slice((const char *)data + sizeof hash, length - sizeof hash);
    return memcmp(data, SHA256(data + sizeof hash, json.length, hash), sizeof hash) == 0 &&
           machine_parse(out, json, true) && out->peers.count > 0 &&
           certificates_is_ca(out->files[MACHINE_CA_CERT], out->files[MACHINE_CA_KEY]);
}

const char *join_file_parse(struct machine *out, struct text file)
{
    char *label = NULL, *header = NULL;
    unsigned char *data = NULL;
    long length = 0;
    if (file.length == 0) return "is empty";
    BIO *pem = BIO_new_mem_buf(file.data, (int)file.length);
    bool is_valid = PEM_read_bio(pem, &label, &header, &data, &length) == 1 && strcmp(label, JOIN_FILE_LABEL) == 0 &&
                    parse_payload(out, data, (size_t)length);
    OPENSSL_free(label);
    OPENSSL_free(header);
    OPENSSL_free(data);
    BIO_free(pem);
    ERR_clear_error();
    return is_valid ? NULL : "is damaged, or is not a join file";
}

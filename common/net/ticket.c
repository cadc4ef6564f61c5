/* Creates and verifies the HMAC tickets that authorize state transfers. */
#include "common/net/ticket.h"

#include <inttypes.h>
#include <stdio.h>

#include <openssl/crypto.h>
#include <openssl/evp.h>
#include <openssl/hmac.h>

#include "common/base/bytes.h"

void ticket_for_state(char out[TICKET_BYTES], const char *token, const char *pipeline_id, uint64_t epoch,
                      uint64_t for_epoch)
{
    OWNED(text_builder) subject = {0};
    unsigned char digest[32];
    unsigned length = sizeof digest;
    struct text secret = text_of(token == NULL ? "" : token);
    text_append_format(&subject, "state %s %" PRIu64 " %" PRIu64, pipeline_id, epoch, for_epoch);
    INVARIANT(HMAC(EVP_sha256(), secret.data, (int)secret.length, (const unsigned char *)subject.data, subject.length,
                   digest, &length) != NULL);
    bytes_hex(out, digest, sizeof digest);
}

bool ticket_matches(const char *ticket, struct text presented)
{
    return presented.length == TICKET_BYTES - 1 && CRYPTO_memcmp(ticket, presented.data, TICKET_BYTES - 1) == 0;
}

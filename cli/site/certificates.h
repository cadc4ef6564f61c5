/* Creates the CA of a site and the certificates of its machines (RFC 5280), with P-256 keys. All strings are PEM. */
#pragma once

#include "common/base/text.h"

/* The CA is valid for 50 years, and also for the month before its creation, because other clocks may be behind. */
void certificates_create_ca(struct text_builder *cert, struct text_builder *key);
bool certificates_is_ca(const char *cert, const char *key); /* True if both are intact and belong together. */
/* Appends a certificate for an IP address or a host name, followed by its new key. It has the validity period of the
 * CA, which must pass certificates_is_ca. */
void certificates_issue(struct text_builder *out, const char *ca_cert, const char *ca_key, const char *address);

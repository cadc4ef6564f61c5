/* The parameters of an HTTP connector. */
#pragma once

#include "worker/connectors/api/credential_files.h"
#include "worker/connectors/http/transfers.h"

struct http_settings {
    struct connector_params params; /* An owned copy. */
    struct text_builder headers; /* The constant header lines, each followed by a NUL byte. */
    struct credential_files files;
    struct text_builder files_error; /* Empty unless a file was unusable for the latest connection. */
    bool has_content_type; /* `headers` includes the content type. */
    bool sends_json_lines;
    uint32_t timeout_ms, batch, parallel;
};

/* Also loads libcurl. Returns ERR_INVALID or ERR_NOT_FOUND with a message in *why. */
MUST_CHECK int http_settings_init(struct http_settings *out, const struct connector_params *params,
                                  struct text_builder *why);
/* Reads the `file:` secrets again. Keeps the settings if the new values are invalid. */
void http_settings_reload(struct http_settings *settings);
/* Sets the URL, proxy, credentials, TLS options and timeout. The transfer borrows the settings until it is freed. */
void http_settings_apply(struct http_settings *settings, const struct transfer *transfer);
/* Appends the reason why a transfer with these settings received no response. */
void http_settings_append_error(const struct http_settings *settings, const struct transfer *transfer, CURLcode result,
                                struct text_builder *out);
/* Overwrites the secrets that a server has quoted in `response`. */
void http_settings_mask(const struct http_settings *settings, struct text_builder *response);
void http_settings_free(struct http_settings *settings);

/* Appends the scheme, host and port of the server and of its proxy. The rest of a URL is secret. Returns false if a URL
 * is invalid. */
bool http_append_peer(const struct connector_params *params, struct text_builder *out);

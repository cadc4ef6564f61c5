/* Validates the parameters of an HTTP connector and translates them to libcurl options. */
#include "worker/connectors/http/settings.h"

#include <stdlib.h>

#include "common/base/base64.h"
#include "common/base/url.h"
#include "common/catalog/http_syntax.h"

#define CA_CACHE_S 1L /* A burst of connections parses a large ca_file only once. */
#define MASKED_BYTES_MIN 8u /* Shorter values are likely to be ordinary words, such as a database name. */

static bool append_origin(struct text_builder *out, const char *prefix, const char *source)
{
    struct url url;
    if (url_parse(&url, source, URL_HTTP, NULL) != 0) return false;
    text_append_format(out, "%s%s://%s", prefix, url.is_tls ? "https" : "http", url.authority);
    return true;
}

bool http_append_peer(const struct connector_params *params, struct text_builder *out)
{
    const char *proxy = connector_param(params, "proxy", NULL);
    return append_origin(out, "", connector_param(params, "url", "")) &&
           (proxy == NULL || append_origin(out, " via ", proxy));
}

static int check_url(const struct connector_params *params, const char *name, struct text_builder *why)
{
    struct url url;
    const char *problem = "";
    if (url_parse(&url, connector_param(params, name, ""), URL_HTTP, &problem) == 0) return 0;
    text_append_format(why, "parameter %s %s", name, problem);
    return ERR_INVALID;
}

static void add_header(struct http_settings *settings, const char *prefix, struct text rest)
{
    if (rest.length == 0) return;
    text_append_cstr(&settings->headers, prefix);
    text_append(&settings->headers, rest);
    text_append_char(&settings->headers, '\0');
}

static void read_headers(struct http_settings *settings)
{
    struct text rest = text_of(connector_param(&settings->params, "headers", "")), name, value,
                content_type = text_of(connector_param(&settings->params, "content_type", ""));
    while (http_next_header(&rest, &name, &value)) {
        if (text_equal_ignore_case(name, TEXT("content-type"))) {
            if (content_type.length == 0) content_type = value;
        } else if (value.length > 0) {
            text_append(&settings->headers, name);
            add_header(settings, ": ", value);
        }
    }
    add_header(settings, "content-type: ", content_type);
    settings->has_content_type = content_type.length > 0;
    add_header(settings, "authorization: Bearer ", text_of(connector_param(&settings->params, "token", "")));
    add_header(settings, "", TEXT("expect:")); /* Stops libcurl from waiting for "100 Continue". */
}

int http_settings_init(struct http_settings *out, const struct connector_params *params, struct text_builder *why)
{
    struct http_settings settings = {0};
    int rc = connector_params_check_conflicts(params, "http", why);
    if (rc == 0) rc = check_url(params, "url", why);
    if (rc == 0 && connector_param(params, "proxy", NULL) != NULL) rc = check_url(params, "proxy", why);
    if (rc == 0) rc = connector_param_u32(params, "http", "timeout_ms", &settings.timeout_ms, why);
    if (rc == 0) rc = connector_param_u32(params, "http", "batch", &settings.batch, why);
    if (rc == 0) rc = connector_param_u32(params, "http", "parallel", &settings.parallel, why);
    if (rc == 0) rc = transfers_load(why);
    if (rc != 0) return rc;
    settings.params = connector_params_copy(params);
    settings.sends_json_lines = strcmp(connector_param_or_default(params, "http", "batch_format"), "lines") == 0;
    read_headers(&settings);
    *out = settings;
    return 0;
}

void http_settings_reload(struct http_settings *settings)
{
    struct http_settings next;
    OWNED(text_builder) why = {0};
    OWNED(connector_params) params = connector_params_copy(&settings->params);
    connector_params_reload(&params);
    if (http_settings_init(&next, &params, &why) != 0) return;
    http_settings_free(settings);
    *settings = next;
}

static bool load_files(struct http_settings *settings)
{
    text_builder_clear(&settings->files_error);
    return credential_files_load(&settings->files, &settings->params, &settings->files_error) == 0;
}

/* libcurl calls this for each new connection, before it reads the files. */
static int on_socket_created(void *settings, curl_socket_t fd UNUSED, curlsocktype purpose UNUSED)
{
    return load_files(settings) ? CURL_SOCKOPT_OK : CURL_SOCKOPT_ERROR;
}

static void apply_files(struct http_settings *settings, CURL *handle)
{
    (void)load_files(settings); /* Assigns the paths. on_socket_created fails the transfer if a file is unusable. */
    const char *ca_file = credential_files_path(&settings->files, "ca_file", getenv("SSL_CERT_FILE"));
    if (ca_file != NULL) libcurl.curl_easy_setopt(handle, CURLOPT_CAINFO, ca_file);
    /* A CA directory would widen the trust of ca_file, and make libcurl parse the CA bundle for every connection. */
    libcurl.curl_easy_setopt(handle, CURLOPT_CAPATH, NULL);
    libcurl.curl_easy_setopt(handle, CURLOPT_SSLCERT, credential_files_path(&settings->files, "cert_file", NULL));
    libcurl.curl_easy_setopt(handle, CURLOPT_SSLKEY, credential_files_path(&settings->files, "key_file", NULL));
    /* A cached CA or a resumed TLS session would hide a changed file. */
    if (credential_files_path(&settings->files, "ca_file", NULL) != NULL)
        libcurl.curl_easy_setopt(handle, CURLOPT_CA_CACHE_TIMEOUT, CA_CACHE_S);
    libcurl.curl_easy_setopt(handle, CURLOPT_SSL_SESSIONID_CACHE, (long)(settings->files.copies.count == 0));
    libcurl.curl_easy_setopt(handle, CURLOPT_SOCKOPTFUNCTION, on_socket_created);
    libcurl.curl_easy_setopt(handle, CURLOPT_SOCKOPTDATA, settings);
}

void http_settings_apply(struct http_settings *settings, const struct transfer *transfer)
{
    static const struct {
        const char *param;
        CURLoption option;
        const char *fallback;
    } strings[] = {
        {"url", CURLOPT_URL, NULL},
        {"username", CURLOPT_USERNAME, NULL},
        {"password", CURLOPT_PASSWORD, NULL},
        {"proxy", CURLOPT_PROXY, ""}, /* The empty string overrides the worker's environment. */
        {"proxy_username", CURLOPT_PROXYUSERNAME, NULL},
        {"proxy_password", CURLOPT_PROXYPASSWORD, NULL},
    };
    CURL *handle = transfer->handle;
    for (size_t i = 0; i < ARRAY_COUNT(strings); i++)
        libcurl.curl_easy_setopt(handle, strings[i].option,
                                 connector_param(&settings->params, strings[i].param, strings[i].fallback));
    libcurl.curl_easy_setopt(handle, CURLOPT_CUSTOMREQUEST,
                             connector_param_or_default(&settings->params, "http", "method"));
    apply_files(settings, handle);
    libcurl.curl_easy_setopt(handle, CURLOPT_NOPROXY, "");
    libcurl.curl_easy_setopt(handle, CURLOPT_USERAGENT, "perun");
    /* libcurl would reuse a dead HTTP/2 connection after a timeout. */
    libcurl.curl_easy_setopt(handle, CURLOPT_HTTP_VERSION, (long)CURL_HTTP_VERSION_1_1);
    libcurl.curl_easy_setopt(handle, CURLOPT_TIMEOUT_MS, (long)settings->timeout_ms);
}

void http_settings_append_error(const struct http_settings *settings, const struct transfer *transfer, CURLcode result,
                                struct text_builder *out)
{
    text_append_cstr(out,
                     settings->files_error.length > 0 ? settings->files_error.data : transfer_error(transfer, result));
    credential_files_rename(&settings->files, out);
}

static void mask(struct text_builder *response, struct text secret)
{
    for (size_t at = 0; secret.length >= MASKED_BYTES_MIN && at + secret.length <= response->length; at++)
        if (memcmp(response->data + at, secret.data, secret.length) == 0)
            memset(response->data + at, '*', secret.length);
}

/* Masks a password, and also its form in a Basic authorization header. */
static void mask_login(struct text_builder *response, const char *username, const char *password)
{
    OWNED(text_builder) login = {0};
    OWNED(text_builder) encoded = {0};
    text_append_format(&login, "%s:%s", username, password);
    base64_append(&encoded, bytes_of(login.data, login.length));
    mask(response, text_builder_view(&encoded));
    mask(response, text_of(password));
}

void http_settings_mask(const struct http_settings *settings, struct text_builder *response)
{
    struct text url = text_of(connector_param(&settings->params, "url", "")), name, value,
                headers = text_of(connector_param(&settings->params, "headers", ""));
    for (struct text secret = url_secret(url, 0); secret.length > 0;
         secret = url_secret(url, (size_t)(secret.data - url.data) + secret.length))
        mask(response, secret);
    while (http_next_header(&headers, &name, &value)) {
        for (struct text word; text_cut(value, ' ', &word, &name); value = name) mask(response, word);
        mask(response, value);
    }
    mask(response, text_of(connector_param(&settings->params, "token", "")));
    mask_login(response, connector_param(&settings->params, "username", ""),
               connector_param(&settings->params, "password", ""));
    mask_login(response, connector_param(&settings->params, "proxy_username", ""),
               connector_param(&settings->params, "proxy_password", ""));
}

void http_settings_free(struct http_settings *settings)
{
    connector_params_free(&settings->params);
    text_builder_free(&settings->headers);
    credential_files_free(&settings->files);
    text_builder_free(&settings->files_error);
}

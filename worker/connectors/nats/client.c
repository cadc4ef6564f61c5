/* Connects with libnats. The library never reconnects, because a new connection has to seek again. */
#include "worker/connectors/nats/client.h"

#include <inttypes.h>
#include <stdio.h>
#include <sys/socket.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/catalog/nats_syntax.h"
#include "worker/connectors/api/credential_files.h"

#define RESPONSE_NODES_MAX 250000u /* A page of a subject list has up to 100,000 entries. */
#define QUOTE(x) #x
#define SONAME(major, minor) "libnats.so." QUOTE(major) "." QUOTE(minor)

struct libnats libnats;

/* ---- Errors ---- */

/* Returns the library's latest message on this thread, without its "(file:line): " prefix. */
static const char *describe_status(natsStatus status)
{
    natsStatus last = NATS_OK;
    const char *message = libnats.nats_GetLastError(&last);
    const char *prefix_end = message == NULL || last != status ? NULL : strstr(message, "): ");
    return prefix_end == NULL ? libnats.natsStatus_GetText(status) : prefix_end + strlen("): ");
}

bool jetstream_check_permissions(const struct jetstream *js)
{
    const char *denial;
    return js->connection == NULL ||
           libnats.natsConnection_GetLastError(js->connection, &denial) != NATS_NOT_PERMITTED ||
           log_fail(js->client, CONNECTION_REFUSED, "%s; grant the NATS user this permission", denial);
}

bool jetstream_check(const struct jetstream *js, natsStatus status)
{
    if (status == NATS_OK) return true;
    struct log_client *client = js->client;
    const char *cause = describe_status(status), *fix = "check the servers, the network and DNS";
    enum connection_end end = CONNECTION_REFUSED;
    if (!jetstream_check_permissions(js)) return false;
    if (status == NATS_CONNECTION_AUTH_FAILED) {
        fix = "check username and password, token or credentials_file";
    } else if (status == NATS_SSL_ERROR || status == NATS_SECURE_CONNECTION_WANTED) {
        fix = "check tls, ca_file, server_name, cert_file and key_file";
    } else if (status == NATS_NO_RESPONDERS) {
        cause = "JetStream does not respond";
        fix = "check that it is enabled and has a leader, and check the parameter domain";
        end = CONNECTION_BUSY;
    } else {
        if (status == NATS_NO_SERVER) cause = "the connection was refused or timed out";
        end = CONNECTION_UNREACHABLE;
    }
    return log_fail(client, end, "NATS at %s: %s; %s", connector_param(&client->params, "servers", ""), cause, fix);
}

/* ---- Login timeouts ----
 * libnats before 3.11 waits forever for a TLS handshake. Before 3.8, it also repeats a failed read of the response to
 * CONNECT forever, unless the error is NATS_CONNECTION_CLOSED. Its API offers neither the socket nor a way to cancel.
 * The executable therefore exports two of the library's internal functions, and the dynamic linker prefers them. The
 * soname includes the minor version, so their signatures cannot change. */

static _Thread_local struct login {
    struct log_client *client; /* NULL outside of a login. */
    uint64_t expiry_ms; /* A failure from this time on is a timeout. */
} login;

#if LIBNATS_CAN_HANG
natsStatus natsSock_Read(void *context, char *buffer, size_t size, int *count)
{
    natsStatus status = libnats.natsSock_Read(context, buffer, size, count);
    if (status == NATS_TIMEOUT) login.expiry_ms = 0;
    return status == NATS_OK || login.client == NULL ? status : NATS_CONNECTION_CLOSED;
}

/* Is called for each new socket, and before and after its handshake. The socket blocks only during the handshake. */
natsStatus natsSock_SetBlocking(int fd, bool is_blocking)
{
    if (login.client == NULL) return libnats.natsSock_SetBlocking(fd, is_blocking);
    if (!log_watch_login(login.client, fd)) return NATS_CONNECTION_CLOSED;
    uint32_t timeout_ms = login.client->timeout_ms;
    struct timeval timeout = {timeout_ms / 1000, timeout_ms % 1000 * 1000};
    login.expiry_ms = is_blocking ? clock_monotonic_ms() + timeout_ms : UINT64_MAX;
    (void)setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
    (void)setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout);
    return libnats.natsSock_SetBlocking(fd, is_blocking);
}
#endif

static natsStatus log_in(struct jetstream *js, natsOptions *options)
{
    login = (struct login){js->client, UINT64_MAX};
    natsStatus status = libnats.natsConnection_Connect(&js->connection, options);
    login.client = NULL;
    (void)log_watch_login(js->client, -1);
    return status != NATS_OK && clock_monotonic_ms() >= login.expiry_ms ? NATS_TIMEOUT : status;
}

/* ---- Connecting ---- */

/* The default handler writes to stderr. jetstream_check reports the same errors. */
static void on_async_error(natsConnection *connection UNUSED, natsSubscription *subscription UNUSED,
                           natsStatus status UNUSED, void *closure UNUSED)
{
}

static natsStatus set_servers(natsOptions *options, const char *list)
{
    const char *servers[NATS_SERVERS_MAX];
    char *copy = mem_strdup(list), *rest = copy;
    uint32_t count = 0;
    while (count < NATS_SERVERS_MAX && (servers[count] = strtok_r(rest, ", ", &rest)) != NULL) count++;
    natsStatus status = libnats.natsOptions_SetServers(options, servers, (int)count);
    free(copy);
    return status;
}

static natsStatus set_tls(natsOptions *options, const struct connector_params *params,
                          const struct credential_files *files)
{
    const char *ca = credential_files_path(files, "ca_file", NULL),
               *cert = credential_files_path(files, "cert_file", NULL),
               *name = connector_param(params, "server_name", NULL);
    bool is_tls = ca != NULL || cert != NULL || name != NULL ||
                  strcmp(connector_param_or_default(params, "nats", "tls"), "true") == 0;
    (void)nats_servers_are_valid(text_of(connector_param(params, "servers", "")), &is_tls);
    natsStatus status = libnats.natsOptions_SetSecure(options, is_tls);
    if (status == NATS_OK && ca != NULL) status = libnats.natsOptions_LoadCATrustedCertificates(options, ca);
    if (status == NATS_OK && name != NULL) status = libnats.natsOptions_SetExpectedHostname(options, name);
    if (status == NATS_OK && cert != NULL)
        status =
            libnats.natsOptions_LoadCertificatesChain(options, cert, credential_files_path(files, "key_file", cert));
    return status;
}

/* libnats copies credentials into the JSON of CONNECT without escaping them (checked up to 3.15). */
static const char *escaped_param(struct text_builder *out, const struct connector_params *params, const char *name)
{
    const char *value = connector_param(params, name, NULL);
    if (value == NULL) return NULL;
    json_append_text(out, text_of(value));
    out->data[--out->length] = '\0';
    return out->data + 1;
}

static natsStatus set_credentials(natsOptions *options, const struct connector_params *params,
                                  const struct credential_files *files)
{
    OWNED(text_builder) user = {0}, secret = {0};
    const char *file = credential_files_path(files, "credentials_file", NULL),
               *token = escaped_param(&secret, params, "token");
    if (file != NULL) return libnats.natsOptions_SetUserCredentialsFromFiles(options, file, NULL);
    if (token != NULL) return libnats.natsOptions_SetToken(options, token);
    return libnats.natsOptions_SetUserInfo(options, escaped_param(&user, params, "username"),
                                           escaped_param(&secret, params, "password"));
}

static bool open_connection(struct jetstream *js)
{
    OWNED(credential_files) files = {0}; /* libnats reads them only until it has connected. */
    OWNED(text_builder) why = {0};
    struct log_client *client = js->client;
    if (credential_files_load(&files, &client->params, &why) != 0)
        return log_fail(client, CONNECTION_REFUSED, "%s", text_builder_cstr(&why));
    natsOptions *options = NULL;
    natsStatus status = libnats.natsOptions_Create(&options);
    if (status == NATS_OK) status = set_servers(options, connector_param(&client->params, "servers", ""));
    if (status == NATS_OK) status = set_tls(options, &client->params, &files);
    if (status == NATS_OK) status = set_credentials(options, &client->params, &files);
    if (status == NATS_OK) status = libnats.natsOptions_SetName(options, client->consumer);
    if (status == NATS_OK) status = libnats.natsOptions_SetTimeout(options, client->timeout_ms);
    if (status == NATS_OK) status = libnats.natsOptions_SetWriteDeadline(options, client->timeout_ms);
    if (status == NATS_OK) status = libnats.natsOptions_SetAllowReconnect(options, false);
    if (status == NATS_OK) status = libnats.natsOptions_SetSendAsap(options, client->role == LOG_READER);
    if (status == NATS_OK) status = libnats.natsOptions_SetErrorHandler(options, on_async_error, NULL);
    if (status == NATS_OK) status = log_in(js, options);
    libnats.natsOptions_Destroy(options);
    if (jetstream_check(js, status)) return true;
    credential_files_rename(&files, &client->error);
    return false;
}

int jetstream_load_library(struct text_builder *why)
{
    return shared_library_load(SONAME(NATS_VERSION_MAJOR, NATS_VERSION_MINOR), LIBNATS_FUNCTIONS(SHARED_LIBRARY_NAME),
                               &libnats, why);
}

bool jetstream_connect(struct log_client *client)
{
    OWNED(text_builder) why = {0}, replies = {0};
    if (jetstream_load_library(&why) != 0) return log_fail(client, CONNECTION_REFUSED, "%s", why.data);
    struct jetstream *js = client->handle = mem_zalloc(sizeof *js);
    const char *domain = connector_param(&client->params, "domain", "");
    js->client = client;
    text_append_format(&js->api, "$JS.%s%sAPI", domain, domain[0] == '\0' ? "" : ".");
    (void)snprintf(js->inbox, sizeof js->inbox, "_INBOX.%016" PRIx64, rng_seed_from_system());
    text_append_format(&replies, "%s.>", js->inbox);
    /* The sizes of pulls and batches limit the queue of replies. */
    return open_connection(js) &&
           jetstream_check(js, libnats.natsConnection_SubscribeSync(&js->replies, js->connection, replies.data)) &&
           jetstream_check(js, libnats.natsSubscription_SetPendingLimits(js->replies, -1, -1));
}

void jetstream_disconnect(struct log_client *client)
{
    struct jetstream *js = client->handle;
    libnats.natsSubscription_Destroy(js->replies);
    libnats.natsConnection_Destroy(js->connection);
    libnats.nats_ReleaseThreadMemory();
    MAP_EACH (entry, &js->streams) free(entry->value);
    map_free(&js->streams);
    MAP_EACH (entry, &js->histories) free(entry->value);
    map_free(&js->histories);
    text_builder_free(&js->api);
    text_builder_free(&js->body);
    json_free(js->response);
    free(js);
}

/* ---- Requests ---- */

struct json_writer jetstream_begin_body(struct jetstream *js)
{
    struct json_writer w = json_writer_of(&js->body);
    json_begin_object(&w);
    return w;
}

static bool read_response(struct jetstream *js, const char *subject, struct text payload, uint64_t tolerated)
{
    struct json_error why;
    if (json_parse_bounded(&js->response, payload, RESPONSE_NODES_MAX, &why) != 0)
        return log_fail(js->client, CONNECTION_BUSY, "%s: the response is not valid JSON", subject);
    const struct json *error = json_get(js->response, "error");
    if (error == NULL) return true;
    if (json_u64_or(error, "err_code", UINT64_MAX) != tolerated)
        return log_fail(js->client, CONNECTION_BUSY, "%s: %s", subject, json_text_or(error, "description", "failed"));
    json_free(js->response);
    js->response = NULL;
    return true;
}

bool jetstream_request(struct jetstream *js, enum jetstream_error tolerated, const char *subject_format, ...)
{
    OWNED(text_builder) subject = {0};
    natsMsg *reply = NULL;
    va_list args;
    va_start(args, subject_format);
    text_append_format_list(&subject, subject_format, args);
    va_end(args);
    json_free(js->response);
    js->response = NULL;
    natsStatus status = libnats.natsConnection_RequestString(&reply, js->connection, subject.data,
                                                             text_builder_cstr(&js->body), js->client->timeout_ms);
    text_builder_clear(&js->body);
    bool is_ok = jetstream_check(js, status) && read_response(js, subject.data, jetstream_payload(reply), tolerated);
    libnats.natsMsg_Destroy(reply);
    return is_ok;
}

const char *jetstream_stream_of(struct jetstream *js, const char *filter)
{
    char *name = map_get(&js->streams, text_of(filter));
    if (name != NULL) return name;
    const char *given = connector_param(&js->client->params, "stream", NULL);
    if (given != NULL) return given;
    struct json_writer w = jetstream_begin_body(js);
    json_field_cstr(&w, "subject", filter);
    json_end_object(&w);
    if (!jetstream_request(js, 0, "%s.STREAM.NAMES", js->api.data)) return NULL;
    const struct json *names = json_get(js->response, "streams");
    struct text found;
    if (json_count(names) > 1) {
        (void)log_fail(js->client, CONNECTION_REFUSED, "subject \"%s\" spans %u streams; use one source per stream",
                       filter, json_count(names));
    } else if (json_as_text(json_first(names), &found) != 0) {
        js->client->lacks_topic = true;
        (void)log_fail(js->client, CONNECTION_BUSY, "no stream stores subject \"%s\"; create one with: nats stream add",
                       filter);
    } else {
        name = mem_strdup(found.data);
        (void)map_put(&js->streams, text_of(filter), name);
    }
    return name;
}

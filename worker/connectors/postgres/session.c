/* Drives libpq in non-blocking pipeline mode. Only one transaction is in flight, so none can commit past a failed one.
 * Nothing outlives a transaction on the server, so that the next one may use another connection or backend. */
#include "worker/connectors/postgres/session.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/base/restricted.h"
#include "common/base/shared_library.h"
#include "worker/connectors/api/credential_files.h"

#define CONNECT_TIMEOUT_MS_MAX 10000u
#define TIMEOUT_MARGIN_MS 500u /* Lets the server report its statement timeout first. */
#define MESSAGE_BYTES_MAX 400u
#define SYSTEM_CA_FILE "/etc/ssl/certs/ca-certificates.crt"
#define NO_FILE "/dev/null/none"

/* clang-format off */
#define PQ_FUNCTIONS(X) \
    X(PQclear) X(PQconnectPoll) X(PQconnectStart) X(PQconsumeInput) X(PQenterPipelineMode) X(PQerrorMessage) \
    X(PQfinish) X(PQflush) X(PQgetResult) X(PQgetvalue) X(PQisBusy) X(PQntuples) X(PQpipelineSync) \
    X(PQresultErrorField) X(PQresultErrorMessage) X(PQresultStatus) X(PQsendPrepare) X(PQsendQueryPrepared) \
    X(PQsetErrorVerbosity) X(PQsetNoticeProcessor) X(PQsetnonblocking) X(PQsocket) X(PQstatus)
/* clang-format on */
static struct {
    PQ_FUNCTIONS(SHARED_LIBRARY_FIELD)
} pq;

void pg_session_init(struct pg_session *session, const struct connector_params *params, const struct targets *targets,
                     const char *application_name)
{
    uint32_t timeout_ms = connector_param_number(params, "postgres", "timeout_ms");
    *session = (struct pg_session){.params = connector_params_copy(params),
                                   .targets = targets_copy(targets),
                                   .application_name = mem_strdup(application_name),
                                   .timeout_ms = timeout_ms,
                                   .connect_timeout_ms =
                                       timeout_ms < CONNECT_TIMEOUT_MS_MAX ? timeout_ms : CONNECT_TIMEOUT_MS_MAX};
    if (session->targets.tables_count > 0) pg_require_writable_host(session);
}

void pg_require_writable_host(struct pg_session *session)
{
    session->must_be_writable = strchr(connector_param(&session->params, "host", ""), ',') != NULL;
}

void pg_session_free(struct pg_session *session)
{
    connector_params_free(&session->params);
    targets_free(&session->targets);
    free(session->application_name);
    text_builder_free(&session->prepared);
    text_builder_free(&session->error);
}

bool pg_append_address(const struct connector_params *params, struct text_builder *out)
{
    text_append_format(out, "%s:%s/%s", connector_param(params, "host", ""),
                       connector_param_or_default(params, "postgres", "port"), connector_param(params, "database", ""));
    return true;
}

void pg_append_account(const struct connector_params *params, struct text_builder *out)
{
    (void)pg_append_address(params, out);
    text_append_format(out, " %s", connector_param_or_default(params, "postgres", "username"));
}

/* ---- Disconnecting ---- */

static void hang_up(struct pg_link *link)
{
    if (link->connection == NULL) return;
    if (link->closing_fd >= 0) (void)close(link->closing_fd); /* It leads to an earlier host of the list. */
    link->closing_fd = fcntl(pq.PQsocket(link->connection), F_DUPFD_CLOEXEC, 0); /* Fails if there is no socket. */
    pq.PQfinish(link->connection);
    if (link->closing_fd >= 0) (void)shutdown(link->closing_fd, SHUT_WR);
    link->connection = NULL;
    link->server = 0;
}

static void disconnect(struct pg_session *session)
{
    hang_up(session->link);
    session->has_savepoint = false;
    text_builder_clear(&session->prepared);
}

/* A backend closes its socket only when its process exits. */
void pg_link_close(struct pg_link *link, uint32_t timeout_ms)
{
    char ignored[4096];
    hang_up(link);
    if (link->closing_fd < 0) return;
    struct pollfd fds[] = {{.fd = link->closing_fd, .events = POLLIN}, {.fd = link->cancel_fd, .events = POLLIN}};
    for (uint64_t now_ms = clock_monotonic_ms(), end_ms = now_ms + timeout_ms; now_ms < end_ms;
         now_ms = clock_monotonic_ms())
        if (poll(fds, ARRAY_COUNT(fds), (int)(end_ms - now_ms)) <= 0 || fds[1].revents != 0 ||
            read(link->closing_fd, ignored, sizeof ignored) <= 0)
            break;
    (void)close(link->closing_fd);
    link->closing_fd = -1;
}

/* ---- Errors ---- */

bool pg_fail(struct pg_session *session, const char *sqlstate, const char *format, ...)
{
    va_list args;
    text_builder_clear(&session->error);
    va_start(args, format);
    text_append_format_list(&session->error, format, args);
    va_end(args);
    (void)snprintf(session->sqlstate, sizeof session->sqlstate, "%s", sqlstate);
    session->routine[0] = '\0';
    return false;
}

bool pg_explain(struct pg_session *session, const char *format, ...)
{
    va_list args;
    char *cause = text_builder_take(&session->error);
    va_start(args, format);
    text_append_format_list(&session->error, format, args);
    va_end(args);
    text_append_format(&session->error, ": %s", cause);
    free(cause);
    return false;
}

void pg_fail_like(struct pg_session *session, const struct pg_session *other)
{
    (void)pg_fail(session, "", "%s", other->error.data);
    session->is_established = false;
    session->was_reached = other->was_reached;
    session->was_rejected = other->was_rejected;
}

bool pg_failed_with(const struct pg_session *session, const char *prefixes)
{
    for (struct text rest = text_of(prefixes), prefix; rest.length > 0;) {
        (void)text_cut(rest, ' ', &prefix, &rest);
        if (strncmp(session->sqlstate, prefix.data, prefix.length) == 0) return true;
    }
    return false;
}

static struct text first_line(const char *message)
{
    return text_prefix(text_slice(message, strcspn(message, "\n")), MESSAGE_BYTES_MAX);
}

/* Any message can quote a row, because triggers and functions choose their own text and SQLSTATE. */
static void record_error(struct pg_session *session, const PGresult *result)
{
    const char *sqlstate = pq.PQresultErrorField(result, PG_DIAG_SQLSTATE);
    const char *message = pq.PQresultErrorField(result, PG_DIAG_MESSAGE_PRIMARY);
    const char *routine = pq.PQresultErrorField(result, PG_DIAG_SOURCE_FUNCTION);
    struct text line = first_line(message == NULL ? pq.PQresultErrorMessage(result) : message);
    if (sqlstate == NULL)
        (void)pg_fail(session, "", "the statement failed" RESTRICTED_DETAIL "%.*s", TEXT_ARGS(line));
    else
        (void)pg_fail(session, sqlstate, "the database returned SQLSTATE %s" RESTRICTED_DETAIL "%.*s", sqlstate,
                      TEXT_ARGS(line));
    if (routine != NULL) (void)snprintf(session->routine, sizeof session->routine, "%s", routine);
}

static bool lose_connection(struct pg_session *session)
{
    /* Once statements have been sent, libpq's message can start with the error of a statement. */
    struct text line = first_line(pq.PQerrorMessage(session->link->connection));
    (void)pg_fail(session, "", "%s%.*s", session->is_established ? "the connection was lost" RESTRICTED_DETAIL : "",
                  TEXT_ARGS(line));
    disconnect(session);
    return false;
}

/* ---- Connecting ---- */

static bool wait_for(struct pg_session *session, short events, uint32_t timeout_ms)
{
    struct pollfd fds[] = {{.fd = pq.PQsocket(session->link->connection), .events = events},
                           {.fd = session->link->cancel_fd, .events = POLLIN}};
    int ready;
    if (fds[0].fd < 0) return lose_connection(session);
    do ready = poll(fds, ARRAY_COUNT(fds), (int)timeout_ms);
    while (ready < 0 && errno == EINTR);
    if (ready > 0 && fds[1].revents == 0) return true;
    disconnect(session);
    session->was_reached = false;
    return pg_fail(session, "", "no response from the database within %u ms", timeout_ms);
}

/* Sets every credential explicitly. Otherwise libpq would take them from the worker's environment or home directory,
 * and send them to any host that a program names. No Kerberos service has the name in krbsrvname, so a server cannot
 * obtain a ticket of the worker's account. */
static void append_conninfo(struct text_builder *out, const struct pg_session *session,
                            const struct credential_files *files, const char *host)
{
    const struct connector_params *params = &session->params;
    bool has_files =
        connector_param(params, "ca_file", NULL) != NULL || connector_param(params, "cert_file", NULL) != NULL;
    const char *mode = connector_param(params, "sslmode", has_files ? "verify-full" : "prefer");
    bool must_verify = text_starts_with(text_of(mode), "verify");
    const char *system_cas = getenv("SSL_CERT_FILE");
    if (system_cas == NULL || *system_cas == '\0') system_cas = SYSTEM_CA_FILE;
    const char *const settings[][2] = {
        {"host", host},
        {"target_session_attrs", session->must_be_writable ? "read-write" : "any"},
        {"port", connector_param_or_default(params, "postgres", "port")},
        {"dbname", connector_param(params, "database", "")},
        {"user", connector_param_or_default(params, "postgres", "username")},
        {"password", connector_param(params, "password", "")},
        {"sslmode", mode},
        {"sslrootcert", credential_files_path(files, "ca_file", must_verify ? system_cas : NO_FILE)},
        {"sslcert", credential_files_path(files, "cert_file", NO_FILE)},
        {"sslkey", credential_files_path(files, "key_file", NO_FILE)},
    };
    text_append_cstr(out, "hostaddr='' options='' passfile=" NO_FILE " gssencmode=disable client_encoding=UTF8"
                          " krbsrvname=disabled keepalives_idle=30 application_name=perun");
    for (size_t i = 0; i < ARRAY_COUNT(settings); i++) {
        text_append_format(out, " %s='", settings[i][0]);
        for (const char *at = settings[i][1]; *at != '\0'; at++) {
            if (*at == '\'' || *at == '\\') text_append_char(out, '\\');
            text_append_char(out, *at);
        }
        text_append_char(out, '\'');
    }
}

static void ignore_notice(void *arg, const char *message)
{
    (void)arg;
    (void)message;
}

/* libpq reveals the SQLSTATE of a failed login only in a verbose message, as in "FATAL:  28P01: password ...". The code
 * is removed from the message. The errors of libpq itself and of poolers have no specific code. */
static bool fail_login(struct pg_session *session)
{
    static const char *const rejections[] = {"no password supplied", "authentication failed", "certificate",
                                             "private key", "does not support SSL"};
    enum { PREFIX_BYTES = 3, CODE_BYTES = 5, SUFFIX_BYTES = 2 };
    struct text_builder *error = &session->error;
    (void)lose_connection(session);
    char *code = error->data == NULL ? NULL : strstr(error->data, ":  ");
    if (code != NULL) code += PREFIX_BYTES;
    if (code != NULL && strlen(code) > CODE_BYTES + SUFFIX_BYTES && code[CODE_BYTES] == ':') {
        /* These classes are an invalid authorization, an unknown database and a missing privilege. */
        session->was_rejected |=
            strncmp(code, "28", 2) == 0 || strncmp(code, "3D", 2) == 0 || strncmp(code, "42", 2) == 0;
        session->is_server_full |= strncmp(code, "53300", CODE_BYTES) == 0;
        memmove(code, code + CODE_BYTES + SUFFIX_BYTES, strlen(code + CODE_BYTES + SUFFIX_BYTES) + 1);
        error->length -= CODE_BYTES + SUFFIX_BYTES;
    }
    for (size_t i = 0; i < ARRAY_COUNT(rejections); i++)
        session->was_rejected |= strstr(text_builder_cstr(error), rejections[i]) != NULL;
    return false;
}

static bool connect_to(struct pg_session *session, const struct credential_files *files, struct text host)
{
    OWNED(text_builder) name = {0}, text = {0};
    /* libpq would connect to a local socket, where the server may trust the worker's account. */
    if (host.length == 0) return pg_fail(session, "", "parameter host has an empty entry; remove it");
    if (host.data[0] == '/' || host.data[0] == '@')
        return pg_fail(session, "", "parameter host names a Unix socket; use a host name or address");
    text_append(&name, host);
    append_conninfo(&text, session, files, text_builder_cstr(&name));
    session->is_established = false;
    PGconn *connection = session->link->connection = pq.PQconnectStart(text_builder_cstr(&text));
    if (pq.PQstatus(connection) == CONNECTION_BAD) return lose_connection(session);
    (void)pq.PQsetNoticeProcessor(connection, ignore_notice, NULL);
    (void)pq.PQsetErrorVerbosity(connection, PQERRORS_VERBOSE);
    for (PostgresPollingStatusType status = PGRES_POLLING_WRITING; status != PGRES_POLLING_OK;) {
        session->was_reached |= status == PGRES_POLLING_READING;
        if (!wait_for(session, status == PGRES_POLLING_READING ? POLLIN : POLLOUT, session->connect_timeout_ms))
            return false;
        status = pq.PQconnectPoll(connection);
        if (status == PGRES_POLLING_FAILED) return fail_login(session);
    }
    (void)pq.PQsetErrorVerbosity(connection, PQERRORS_DEFAULT);
    session->is_established = true;
    return (pq.PQsetnonblocking(connection, 1) == 0 && pq.PQenterPipelineMode(connection)) || lose_connection(session);
}

/* libpq would wait forever for a silent host of a list, because its connect_timeout does not apply to PQconnectPoll.
 * The search starts at the host that succeeded last. */
static bool connect_to_any(struct pg_session *session, const struct credential_files *files, struct text list)
{
    OWNED(text_builder) errors = {0};
    uint32_t count = 1;
    bool was_reached = false;
    for (size_t i = 0; i < list.length; i++) count += list.data[i] == ',';
    session->host %= count;
    for (uint32_t tried = 0; tried < count; tried++, session->host = (session->host + 1) % count) {
        struct text rest = list, host;
        for (uint32_t i = 0; i <= session->host; i++) (void)text_cut(rest, ',', &host, &rest);
        if (connect_to(session, files, text_trim(host))) return true;
        if (count == 1) return false;
        was_reached |= session->was_reached;
        text_append_format(&errors, "%shost %.*s: %s", tried == 0 ? "" : "; ", TEXT_ARGS(text_trim(host)),
                           text_builder_cstr(&session->error));
    }
    session->was_reached = was_reached;
    return pg_fail(session, "", "%s", text_builder_cstr(&errors));
}

int pg_load_library(struct text_builder *why)
{
    return shared_library_load("libpq.so.5", PQ_FUNCTIONS(SHARED_LIBRARY_NAME), &pq, why);
}

bool pg_connect(struct pg_session *session)
{
    OWNED(text_builder) why = {0};
    OWNED(credential_files) files = {0};
    session->was_reached = session->is_established = session->is_server_full = false;
    session->was_rejected = pg_load_library(&why) != 0 || credential_files_load(&files, &session->params, &why) != 0;
    if (session->was_rejected) return pg_fail(session, "", "%s", text_builder_cstr(&why));
    connector_params_reload(&session->params);
    if (connect_to_any(session, &files, text_of(connector_param(&session->params, "host", "")))) return true;
    credential_files_rename(&files, &session->error);
    if (session->is_server_full)
        text_append_cstr(&session->error, "; close other clients, or raise max_connections or the CONNECTION LIMIT");
    return false;
}

/* ---- Statements ---- */

static void send_statement(struct pg_session *session, const char *sql, const char *const *args)
{
    int count = 0;
    if (session->link->connection == NULL) return; /* pg_commit reports the earlier failure. */
    while (args != NULL && args[count] != NULL) count++;
    bool is_prepared = strcmp(text_builder_cstr(&session->prepared), sql) == 0 ||
                       pq.PQsendPrepare(session->link->connection, "", sql, 0, NULL);
    text_builder_clear(&session->prepared);
    text_append_cstr(&session->prepared, sql);
    if (!is_prepared || !pq.PQsendQueryPrepared(session->link->connection, "", count, args, NULL, NULL, 0))
        (void)lose_connection(session);
}

void pg_send(struct pg_session *session, const char *sql, const char *const *args)
{
    if (session->prepared.length == 0 && session->has_savepoint) {
        if (session->has_failed) send_statement(session, "ROLLBACK TO perun", NULL);
    } else if (session->prepared.length == 0) {
        char timeout[16], lock_timeout[16];
        (void)snprintf(timeout, sizeof timeout, "%u", session->timeout_ms);
        (void)snprintf(lock_timeout, sizeof lock_timeout, "%u", session->lock_timeout_ms);
        send_statement(session,
                       "SELECT set_config('statement_timeout', $1, true), set_config('lock_timeout', $2, true),"
                       " set_config('idle_in_transaction_session_timeout', $1, true),"
                       " set_config('TimeZone', 'UTC', true), set_config('application_name', $3, true)",
                       PG_ARGS(timeout, lock_timeout, session->application_name));
    }
    send_statement(session, sql, args);
}

static bool await_result(struct pg_session *session)
{
    while (pq.PQisBusy(session->link->connection)) {
        int unsent = pq.PQflush(session->link->connection);
        if (unsent < 0) return lose_connection(session);
        if (!pq.PQisBusy(session->link->connection)) break; /* Flushing also reads. */
        if (!wait_for(session, unsent > 0 ? POLLIN | POLLOUT : POLLIN, session->timeout_ms + TIMEOUT_MARGIN_MS))
            return false;
        if (!pq.PQconsumeInput(session->link->connection)) return lose_connection(session);
    }
    return pq.PQstatus(session->link->connection) == CONNECTION_OK || lose_connection(session);
}

/* The transaction has committed only when the server confirms the sync, because a deferred constraint can still fail.
 */
bool pg_commit(struct pg_session *session)
{
    bool was_null = false;
    session->has_failed = false;
    if (session->link->connection == NULL) return false;
    text_builder_clear(&session->prepared);
    if (!pq.PQpipelineSync(session->link->connection)) return lose_connection(session);
    while (await_result(session)) {
        PGresult *result = pq.PQgetResult(session->link->connection);
        /* One NULL separates two statements. A second one means that libpq expects nothing more. */
        if (result == NULL && was_null) return lose_connection(session);
        was_null = result == NULL;
        if (was_null) continue;
        ExecStatusType status = pq.PQresultStatus(result);
        if (status == PGRES_FATAL_ERROR && !session->has_failed) record_error(session, result);
        session->has_failed |= status == PGRES_FATAL_ERROR;
        pq.PQclear(status == PGRES_TUPLES_OK ? session->result : result);
        if (status == PGRES_TUPLES_OK) session->result = result;
        if (status == PGRES_PIPELINE_SYNC) return !session->has_failed;
        if (status == PGRES_COPY_IN || status == PGRES_COPY_OUT || status == PGRES_COPY_BOTH)
            return lose_connection(session);
    }
    return false;
}

bool pg_run(struct pg_session *session, const char *sql, const char *const *args)
{
    pg_send(session, sql, args);
    return pg_commit(session);
}

/* A deferred constraint would fail only the commit, which cannot tell which row has violated it. */
bool pg_begin(struct pg_session *session)
{
    pg_send(session, "BEGIN", NULL);
    pg_send(session, "SET CONSTRAINTS ALL IMMEDIATE", NULL);
    session->has_savepoint = pg_run(session, "SAVEPOINT perun", NULL);
    if (!session->has_savepoint) disconnect(session);
    return session->has_savepoint;
}

bool pg_keep(struct pg_session *session)
{
    pg_send(session, "RELEASE perun", NULL);
    return pg_run(session, "SAVEPOINT perun", NULL);
}

bool pg_end(struct pg_session *session, bool commits)
{
    bool is_committed = commits && pg_run(session, "COMMIT", NULL);
    if (!is_committed) {
        send_statement(session, "ROLLBACK", NULL);
        if (!pg_commit(session)) disconnect(session);
    }
    session->has_savepoint = false;
    return is_committed;
}

bool pg_identify_server(struct pg_session *session)
{
    if (session->link->server != 0) return true;
    bool is_known = pg_run(session,
                           "SELECT concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()), oid)"
                           " FROM pg_database WHERE datname = current_database()",
                           NULL);
    if (!is_known && !pg_failed_with(session, "42 0A")) return false;
    /* If the server withholds these values, each connection counts as another server. */
    session->link->server =
        is_known ? text_hash(BYTES_HASH_SEED, text_of(pg_value(session, 0, 0))) : clock_monotonic_ns();
    return true;
}

void pg_session_begin(struct pg_session *session, uint32_t lock_timeout_ms)
{
    session->lock_timeout_ms = lock_timeout_ms;
    session->is_established = session->was_reached = true;
    session->has_run_query = false;
}

void pg_session_end(struct pg_session *session)
{
    if (session->has_run_query) {
        send_statement(session, "ROLLBACK", NULL);
        send_statement(session, "SELECT pg_advisory_unlock_all()", NULL);
        if (!pg_commit(session)) disconnect(session);
    }
    pq.PQclear(session->result);
    session->result = NULL;
}

uint32_t pg_rows(const struct pg_session *session)
{
    return (uint32_t)pq.PQntuples(session->result);
}

const char *pg_value(const struct pg_session *session, uint32_t row, int column)
{
    const char *value = pq.PQgetvalue(session->result, (int)row, column);
    return value == NULL ? "" : value;
}

uint64_t pg_number(const struct pg_session *session, uint32_t row, int column)
{
    uint64_t number;
    return text_parse_u64(text_of(pg_value(session, row, column)), UINT64_MAX, &number) == 0 ? number : 0;
}

/* The statements and errors of one sink, query or probe. The functions wait for the server, so they run only in the
 * jobs of a pool, which lends the session a link. Every wait has a timeout, and ends when the link's `cancel_fd`
 * becomes readable. */
#pragma once

#include <libpq-fe.h>

#include "worker/connectors/api/connector.h"

#define PG_STATEMENT_TIMEOUT "57014"
#define PG_CONTENTION "40 55P03" /* A deadlock, a serialization failure or a lock timeout. */

struct pg_link { /* A connection, which serves one session at a time. */
    PGconn *connection; /* NULL while disconnected. A network error or a timeout disconnects. */
    uint64_t server; /* The cached result of pg_identify_server, or 0. */
    int cancel_fd;
    int closing_fd; /* The socket of the previous connection until pg_link_close, or -1. */
};

struct pg_session {
    struct connector_params params;
    struct targets targets;
    char *application_name; /* Identifies the session's transactions on the server. */
    uint32_t timeout_ms, connect_timeout_ms, lock_timeout_ms;
    struct pg_link *link; /* NULL between jobs. */
    uint32_t host; /* The index of the entry of the `host` list to try first. */
    bool must_be_writable; /* The `host` list has several entries, and the session needs the writable one. */
    bool has_run_query; /* The user's SQL may have left a transaction or advisory locks. */
    bool has_savepoint; /* Between pg_begin and pg_end. */
    bool has_failed; /* The server has reported an error in the last round trip. */
    bool is_established; /* The latest connection attempt succeeded. */
    PGresult *result; /* The result of the last statement that returned rows. */
    struct text_builder prepared; /* The SQL of the last statement in the open transaction, or empty. */
    /* These describe the last failure. */
    struct text_builder error;
    char sqlstate[6]; /* Empty unless the server or pg_fail supplied one. */
    char routine[32]; /* The function of the server that reported the error, or empty. */
    bool was_reached;
    bool was_rejected; /* pg_connect failed because of the settings, and not because of an outage. */
    bool is_server_full; /* pg_connect failed because the server or the role has no free connection. */
};

/* Copies its arguments. `targets` may be NULL. */
void pg_session_init(struct pg_session *session, const struct connector_params *params, const struct targets *targets,
                     const char *application_name);
void pg_session_free(struct pg_session *session);
bool pg_append_address(const struct connector_params *params, struct text_builder *out); /* Always returns true. */
void pg_append_account(const struct connector_params *params, struct text_builder *out); /* The address and the user. */
void pg_require_writable_host(struct pg_session *session); /* Implied by tables in the targets of pg_session_init. */

/* These enclose each use of a connected link. pg_session_end leaves no state of the session on the server. */
void pg_session_begin(struct pg_session *session, uint32_t lock_timeout_ms);
void pg_session_end(struct pg_session *session);
/* Disconnects, and waits until the backend has exited, so that it no longer counts against a connection limit. */
void pg_link_close(struct pg_link *link, uint32_t timeout_ms);

/* The functions that return a bool return false after a failure. */
MUST_CHECK int pg_load_library(struct text_builder *why);
bool pg_connect(struct pg_session *session); /* Requires a closed link. */
/* Sets link->server to a value that changes with a restart, a failover or a recreated database. */
bool pg_identify_server(struct pg_session *session);

#define PG_ARGS(...) ((const char *const[]){__VA_ARGS__, NULL})
/* Queues a statement. `args` is NULL or a PG_ARGS list with the values of $1, $2 and so on. */
void pg_send(struct pg_session *session, const char *sql, const char *const *args);
bool pg_commit(struct pg_session *session); /* Runs the queued statements as one transaction, in one round trip. */
bool pg_run(struct pg_session *session, const char *sql, const char *const *args); /* Sends and commits. */

/* Opens a transaction that spans several round trips. Until pg_end, pg_commit only executes the queued statements, and
 * a failure only undoes those since the last pg_keep. */
bool pg_begin(struct pg_session *session);
bool pg_keep(struct pg_session *session); /* Executes the queued statements, and sets a savepoint after them. */
/* Returns true if the transaction has committed. A rollback leaves the last error in place. */
bool pg_end(struct pg_session *session, bool commits);

/* These read session->result. NULL reads as an empty string and as 0. */
uint32_t pg_rows(const struct pg_session *session);
const char *pg_value(const struct pg_session *session, uint32_t row, int column);
uint64_t pg_number(const struct pg_session *session, uint32_t row, int column);

/* These record a failure, or add a prefix to its message. They return false. */
bool pg_fail(struct pg_session *session, const char *sqlstate, const char *format, ...) PRINTF_LIKE(3, 4);
bool pg_explain(struct pg_session *session, const char *format, ...) PRINTF_LIKE(2, 3);
void pg_fail_like(struct pg_session *session, const struct pg_session *other); /* Copies a failure of pg_connect. */
/* True if the SQLSTATE starts with one of the space-separated `prefixes`. */
bool pg_failed_with(const struct pg_session *session, const char *prefixes);

/* The life of one request. What the client sent is taken over on arrival: a client that leaves cancels nothing and changes nothing.
 * Handlers either answer at once, or propose, or wait; each ends with exactly one request_respond or request_fail, after which req is dead.
 *
 * Writes are the leader's: they run here if this node leads, else they are sent on, once and unchanged, and the answer is relayed when this
 * node has applied what it reports. A decision leaves only when the group stands behind it: the answer to a request with an idempotency-key
 * is in the log before it is sent (coordinator/control/idempotency.h); any other one that has no entry of its own in the log (a refusal, or
 * nothing left to do) may come from a leader that was replaced without its knowing, and waits until the group has confirmed it (Raft,
 * section 8: as for a read). */
#pragma once

#include "common/base/arena.h"
#include "common/base/list.h"
#include "common/json/value.h"
#include "common/net/api.h"
#include "common/net/loop.h"
#include "coordinator/sessions/backend.h"

enum route_flag {
    ROUTE_WRITE = 1,               /* replicated: the leader executes it */
    ROUTE_BODY = 2,                /* a JSON object is required */
    ROUTE_BODY_OPTIONAL = 4,       /* empty, null or a JSON object */
    ROUTE_BATCH = 8,               /* bodies of the 16 MiB class */
    ROUTE_IDEMPOTENT = 16,         /* takes an idempotency-key */
    ROUTE_UNLIMITED = 32,          /* never rate limited, and it waits for no turn */
    ROUTE_LOCAL = 64,              /* about this process, not about the replicated state: it neither waits nor takes ?consistency=strong */
    ROUTE_PEER = 128,              /* between coordinators */
    ROUTE_STRONG = 256,            /* a read that is always ?consistency=strong */
    ROUTE_COMPILES = 512,          /* the whole handler runs as a job (job.h) */
};

struct api;
struct http_client_request;
struct request;
struct route {
    unsigned flags;
    void (*handle)(struct request *req);
};

/* Looks whether what req waits for has come. True: it has answered or gone on, and req may be dead. is_late: the last call. */
typedef bool (*request_poll_fn)(struct request *req, bool is_late);
/* The command is applied here; result is that of control_apply. */
typedef void (*request_applied_fn)(struct request *req, uint64_t index, int result);

struct request_key {                               /* the idempotency-key (section 1.1 of docs/api.md) */
    char text[API_REQUEST_ID_BYTES];               /* "": none */
    uint64_t hash;                                 /* of path and body */
    bool is_executing;                             /* here, until its answer is sent: others with this key join it */
    bool is_answered;                              /* the answer is in the log, or on its way there */
    const char *subject;                           /* of the effect that is there already, but not its answer; NULL: do it */
    uint64_t claimed_at_ms;                        /* wall time of that effect */
};

struct request_answer {                            /* waits until it may leave */
    unsigned status;
    const char *content_type;
    struct text body;
    struct api_headers headers;
};

struct request {
    struct list node;                              /* in api->requests */
    struct list wait_node;                         /* in api->waiting while it polls */
    struct api *api;
    const struct backend *backend;
    struct http_request *http;                     /* to answer, and for nothing else; NULL after the client left */
    struct http_request *received;                 /* what it sent; owned */
    struct arena arena;                            /* of all texts below */
    enum http_method method;
    const char *path;                              /* decoded */
    const struct api_route *route;                 /* NULL: none */
    const struct route *handler;
    const char *args[API_PARAMS_MAX];              /* path parameters */
    char request_id[API_REQUEST_ID_BYTES];
    const char *cors_origin;                       /* NULL: the response has no CORS headers */
    enum api_role role;
    char actor[LIMIT_NAME_BYTES_MAX + 16];
    struct json *body;                             /* owned; NULL if there is none */
    struct request_key key;
    uint64_t started_us;                           /* monotonic, arrival of the last byte */
    uint64_t deadline_ms;                          /* monotonic */
    bool is_stream;                                /* it holds one of the places for streams */
    bool is_forwarded;                             /* a peer sent it: never send it on */
    bool is_dry_run;                               /* of a write: it is a read, and stays here */
    bool is_unconfirmed;                           /* a write, executed here, and nothing proves yet that this node still leads */
    uint32_t attempts;                             /* of a handler that starts over */
    uint32_t forwarded_to;                         /* node that has the request */
    struct http_client_request *call;              /* to that node; NULL: answered */
    uint64_t relayed_index;                        /* of its answer */
    void (*on_gone)(struct request *req);          /* the client left; NULL: the request goes on without it */
    request_poll_fn poll;
    uint64_t poll_until_ms;
    struct net_timer *timer;                       /* of the last look, or of the first one */
    request_applied_fn on_applied;
    void *state;                                   /* of the handler; see request_state */
    void (*free_state)(void *state);               /* what else has to end with req; NULL: nothing */
    struct text_builder answer;                    /* see request_json */
    struct json_writer writer;
    struct api_headers headers;                    /* of the answer */
    struct request_answer held;
    struct job *job;                               /* the latest one (job.c), or NULL */
    struct compilation *compilation;               /* of a deployment (api_compile.c), or NULL */
    struct bytes_buffer *copied_answer;            /* in a copy of the process: the status (unsigned) and the body go here; else NULL */
};

/* ---- arrival ---- */
struct request *request_new(struct api *api, struct http_request *http);
/* False: the idempotency-key is malformed and req is answered with 400. */
bool request_take_key(struct request *req);
/* Of somebody who may not write: nothing is done for it before its turn, and its body is not read. */
bool request_waits_for_share(const struct request *req);
/* To the handler: here, after a look at whoever leads if the route needs it, or on the leader. */
void request_start(struct request *req);
void request_free(struct request *req);                             /* unanswered ones at the end of the process */

/* ---- answering ---- */
/* Copies value; name is a literal. */
void request_header(struct request *req, const char *name, const char *value);
bool request_takes_gzip(const struct request *req);
/* The header "location": /api/v1/cluster/<collection>/<id> */
void request_location(struct request *req, const char *collection, const char *id);
void request_respond(struct request *req, unsigned status, struct text json);
void request_respond_as(struct request *req, unsigned status, const char *content_type, struct text body);
/* The answer as it is written, from the beginning; request_respond_json sends it. */
struct json_writer *request_json(struct request *req);
void request_respond_json(struct request *req, unsigned status);
void request_fail(struct request *req, unsigned status, const char *code, const char *format, ...) PRINTF_LIKE(4, 5);
/* extra: "" or `,"key":value` */
void request_fail_extra(struct request *req, unsigned status, const char *code, const char *extra, const char *format, ...) PRINTF_LIKE(5, 6);
/* Something that no handler knows how to explain: a refusal of apply that was checked before. */
void request_fail_refused(struct request *req, int result);
/* request id, node, leader and index, as far as they are not there yet, and CORS: for streams; answers get them by themselves */
void request_add_common_headers(struct request *req);

/* ---- going on later ---- */
/* What the handler has to remember until then: zeroed, in req->state, and freed with req, as copies of texts are (NULL is NULL). */
void *request_state(struct request *req, size_t size_bytes);
char *request_copy(struct request *req, const char *text);
/* poll runs now, then after each change of the state, the leader or the liveness, and a last time at until_ms. */
void request_wait(struct request *req, uint64_t until_ms, request_poll_fn poll);
/* The same, but the first look is in after_ms: for what was tried just now. */
void request_retry(struct request *req, uint64_t after_ms, uint64_t until_ms, request_poll_fn poll);
uint64_t request_left_ms(const struct request *req);                /* until its deadline */
/* Something changed: those that wait look again. */
void requests_wake(struct api *api);
/* Their time is over: they answer with what there is. */
void requests_end_waits(struct api *api);

/* ---- writing ---- */
/* The caller owns the result. */
struct command *request_command(const struct request *req, enum command_kind kind);
/* Takes command and signs it. on_applied follows, or req is answered (503 outcome_unknown), or goes to whoever leads now. */
void request_propose(struct request *req, struct command *command, request_applied_fn on_applied);
/* The command is the effect of req, and its answer will be about `subject`. Nothing without an idempotency-key. */
void request_claim(const struct request *req, struct command *command, const char *subject);
/* For an effect that is no command: notes in the log that it begins, then calls begin. At once without an idempotency-key. */
void request_begin(struct request *req, const char *subject, request_applied_fn begin);
/* This node leads: runs the handler, also once more for one whose plan was overtaken; of a read after a barrier. */
void request_execute(struct request *req);
/* Runs the handler if this node leads, sends the request on if another one does, waits for a leader else (at most
 * LIMIT_LEADER_WAIT_MS from the arrival of the request, then 421). */
void request_to_leader(struct request *req);

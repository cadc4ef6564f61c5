/* A client of the coordinators' API for the commands: one request at a time, the next server on failure. */
#pragma once

#include <stdio.h>

#include "cli/commands.h"
#include "common/base/rng.h"
#include "common/json/value.h"
#include "common/net/http_client.h"

struct client_options {
    struct option_list servers;
    char *api_key;
    char *tls_ca_cert;
    char *tls_client_cert;
    char *tls_client_key;
    char *output;
    double timeout;
    double wait;
    bool strong;
};

struct client {
    const struct client_options *options;    /* borrowed */
    struct net_loop *loop;
    size_t server_at;                        /* where the next request goes first */
    struct rng rng;
    char stale_since[32];                    /* of the last answer: no leader has confirmed it since this time; "": it is of now */
    uint64_t stale_at_ms;                    /* when the first such answer came; 0: the last one is of now */
    uint64_t wait_until_ms;                  /* the end of --wait; 0: the last write has waited all of it */
    const char *passphrase;                  /* for the secrets in a backup; borrowed; NULL: none */
    FILE *errors;                            /* where reasons are printed: standard error, unless a command shows them itself */
};

struct client_answer {
    unsigned status;                         /* of the last server that answered */
    char *body;                              /* owned; a 0 follows it */
    size_t length;
    struct json *json;                       /* owned; NULL if the body is no JSON */
};

/* EXIT_DONE or an exit code with the reason printed. */
int client_open(struct client *client, const struct client_options *options);
/* Returns exit_code, or EXIT_WAITED_IN_VAIN with the reason printed: what was read last is of a time before the leader was lost. */
int client_close(struct client *client, int exit_code);
/* Starts `call` at one server: adds the address and the headers that every request has. `path` begins behind the API prefix;
 * idempotency_key "": none. */
struct http_client_request *client_start(struct client *client, size_t server, const char *path, const char *idempotency_key, struct http_call call);
/* Sends to the servers in turn until one gives a final answer. EXIT_DONE: *out is set (any status; free it). Otherwise the
 * reason was printed: EXIT_NO_COORDINATOR, EXIT_WAITED_IN_VAIN. `path` begins behind the API prefix; body NULL: none. */
int client_call(struct client *client, enum http_method method, const char *path, const char *body, struct client_answer *out);
/* client_call and client_outcome; if that is not EXIT_DONE, the error was printed and *out needs no freeing. */
int client_do(struct client *client, enum http_method method, const char *path, const char *body, struct client_answer *out);
/* The status of an answer as an exit code: EXIT_DONE for 2xx; EXIT_WAITED_IN_VAIN if no leader was there in time, or the leader was lost. */
int client_outcome(const struct client_answer *answer);
/* Prints the error of an answer and what can be done about it. `place`: what it is about, if the error does not say that; NULL: nothing. */
void client_print_error(const struct client *client, const struct client_answer *answer, const char *place);
/* One item of "diagnostics", whose place in the program stands in front: "error E021: no operator `emt` (did you mean `emit`?)" */
void client_print_diagnostic(FILE *to, const struct json *diagnostic);
/* --wait begins. Returns as much of it as one request may ask for: coordinators have a limit, and the answer must come within --timeout. */
double client_begin_wait(struct client *client);
/* --wait was more than that, and is not over. */
bool client_may_wait(const struct client *client);
/* The rest of --wait. *answer: the group as a write answered it, or zeroed; afterwards as it is then. EXIT_DONE, or an exit code as of client_call. */
int client_wait_for_group(struct client *client, const char *name, struct client_answer *answer);
/* The same for a worker that drains; *left: its pipelines. */
int client_wait_for_worker(struct client *client, const char *name, unsigned *left);
bool client_is_json_output(const struct client *client);
void client_print_body(const struct client_answer *answer);
void client_answer_free(struct client_answer *answer);
/* The whole list behind a paged path ("/workers", "workers"): calls visit for each item. EXIT_DONE or an exit code. */
int client_each(struct client *client, const char *path, const char *key, void (*visit)(void *arg, const struct json *item), void *arg);
/* Returns after this time; the loop goes on meanwhile. */
void client_pause(struct client *client, uint64_t ms);
/* `segment` percent-encoded for a path. */
void client_append_segment(struct text_builder *path, const char *segment);
/* "/pipelines/GROUP/PIPELINE" */
void client_append_pipeline(struct text_builder *path, const char *group, const char *pipeline);

/* A command that talks to the coordinators, with a fixed number of arguments. */
struct client_command {
    const char *name;
    const struct option *rows;               /* its own flags, of a struct that begins with struct client_options; may be none */
    size_t rows_count;
    size_t arguments_count;
    size_t optional_count;                   /* of these, the last ones: NULL if they are missing */
    const char *usage;                       /* said when there are more or fewer */
    bool is_text;                            /* there is no JSON of what it prints */
    int (*work)(struct client *client, char *const *arguments);
};
/* Parses the flags into *options (zeroed), runs `work` with an open client and frees everything; returns the exit code. */
int client_run(const struct client_command *command, void *options, int argc, char **argv);


/* The identity of one machine of a site that can grow (docs/operations/grow.md). It is stored in the folder
 * MACHINE_FOLDER of the state directory. Functions that take `why` append an error message to it on failure. */
#pragma once

#include "common/base/options.h"
#include "common/json/value.h"

#define MACHINE_FOLDER "cluster"
#define MACHINE_CERTIFICATE "tls.pem" /* The machine's certificate and its key. It can be issued again at any time. */
#define MACHINE_WORKER_PORT_OFFSET 2u /* The Raft port lies between the API port and the worker's port. */
#define MACHINE_PORT_MAX (UINT16_MAX - MACHINE_WORKER_PORT_OFFSET)

/* The files that are the same on all machines. */
enum machine_file {
    MACHINE_CA_CERT,
    MACHINE_CA_KEY,
    MACHINE_SECRET,
    MACHINE_ADMIN_KEY,
    MACHINE_WORKER_KEY,
    MACHINE_APPLY_KEY,
    MACHINE_FILES
};
extern const char *const machine_file_names[MACHINE_FILES];

struct machine { /* Owns its strings. A zeroed struct is empty. */
    char *address; /* In the form of machine_parse_address. */
    unsigned port;
    char *worker_id;
    bool keeps_client_ids; /* See host_options. It must be the same on all machines. */
    struct option_list peers; /* The URLs of the other machines, as last seen. */
    char *bind; /* The address that the last start listened on, or NULL. */
    struct option_list flags; /* The flags of the last start that the other machines need too. */
    char *files[MACHINE_FILES]; /* The contents, without surrounding whitespace. */
};

/* ---- Pure functions ---- */

/* Returns the canonical form of an IP address or a host name, which the caller frees. Returns NULL for other text, and
 * for an address that cannot identify a machine. */
char *machine_parse_address(const char *text);
#define MACHINE_ADDRESS_SYNTAX "the IP address or host name of one machine, without a port"
bool machine_has_url(const char *address, const char *url); /* True if the host of `url` is `address`. */
void machine_append_url(struct text_builder *out, const char *address, unsigned port);
void machine_list_servers(const struct machine *machine, struct option_list *out); /* Its own URL is the first. */
void machine_write(struct text_builder *out, const struct machine *machine, bool includes_files);
/* Returns false if a field is missing or invalid. The caller frees *out in either case. */
MUST_CHECK bool machine_parse(struct machine *out, struct text source, bool includes_files);
void machine_free(struct machine *machine);

/* ---- The folder ---- */

char *machine_path(const char *folder, const char *name); /* The caller frees the result. */
/* Returns ERR_NOT_FOUND only if the folder does not exist. The caller frees *out in either case. */
MUST_CHECK int machine_load(struct machine *out, const char *folder, struct text_builder *why);
MUST_CHECK int machine_save_file(const char *folder, const char *name, struct text content, struct text_builder *why);
/* Stores all fields except `files`, unless they are unchanged. */
MUST_CHECK int machine_save(const struct machine *machine, const char *folder, struct text_builder *why);
/* Creates the folder with all files. After a crash it can be incomplete, so rename it into place afterwards. */
MUST_CHECK int machine_create(const struct machine *machine, const char *folder, struct text_builder *why);
void machine_remove(const char *folder); /* Deletes what machine_create has written. */

/* Loads the cluster's connector definitions from a file or a coordinator, for commands that compile a program locally.
 * Main thread only. */
#pragma once

#include "cli/client/client.h"
#include "common/vpl/program/program.h"

struct known_connectors_options { /* Values of the flags in known_connectors.def. */
    char *file;
    struct option_list servers;
    double timeout;
    char *api_key;
    char *tls_ca_cert;
    char *tls_client_cert;
    char *tls_client_key;
    const char *checked; /* Not a flag. The connectors in this folder, or next to this file, are the default. */
};

struct known_connectors {
    struct vpl_connector *items;
    uint32_t count;
    struct text_builder brokers; /* A broker list (common/catalog/broker_traits.h). */
    struct arena arena; /* Owns the strings and parameters of the connectors. */
    bool has_list; /* The file contained a "connectors" array, possibly empty. */
};

/* Loads connectors from the file and the coordinators given in `options`, if any. `vpl` borrows the result. Returns
 * EXIT_OK, or prints an error and returns another exit code. The caller frees *out in either case. */
int known_connectors_load(struct known_connectors *out, const struct known_connectors_options *options,
                          struct vpl_options *vpl);
/* Prints the connectors of a folder that a cluster would refuse, and returns their number. Ignores other paths. */
size_t known_connectors_check(const char *folder);
struct client_options known_connectors_client_options(const struct known_connectors_options *options); /* Borrows. */
/* Fetches the cluster's connectors and appends them to *out. Returns an exit code. */
int known_connectors_fetch(struct known_connectors *out, struct client *client);
void known_connectors_free(struct known_connectors *known);

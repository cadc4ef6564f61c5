/* Validates the coordinator's command-line options and derives its configuration. The only I/O is blocking access to
 * the files that the options name. */
#pragma once

#include "common/base/limits.h"
#include "common/base/text.h"
#include "common/net/tls_options.h"
#include "coordinator/sessions/auth.h"
#include "coordinator/cluster_secret.h"
#include "coordinator/node.h"

struct node_peer {
    uint32_t id; /* Node ids start at 1. */
    char *url; /* For example "http://c1:9100". */
    char *raft_address; /* For example "c1:9101". */
};

struct node_config { /* Free with node_config_free. */
    const struct coordinator_options *options; /* Borrowed. */
    uint32_t id;
    /* The members from --raft-peers or from the response to --join. Empty for a single-node cluster. */
    struct node_peer peers[LIMIT_RAFT_NODES_MAX];
    uint32_t peers_count;
    char *own_url; /* NULL if the URL is derived later from the listening port. */
    /* Listen address for Raft, such as "127.0.0.1:9101". The port is opened once there is a second member. NULL if no
     * port can be derived from the options. */
    char *raft_bind;
    /* Raft address advertised to other coordinators. Empty if --bind is a wildcard and --advertise-address is not
     * set. */
    char *raft_address;
    bool is_joining; /* The node joins an existing cluster instead of bootstrapping a new one. */
    struct tls_setup tls;
    double grace_s; /* --reconnect-grace or its default. */
    struct auth_keys keys;
    uint64_t key_file_hash; /* See node_config_read_keys. */
    struct cluster_secret secret;
};

/* Builds the configuration. On failure, returns an error code and appends the reason to `why`. */
MUST_CHECK int node_config_read(struct node_config *out, const struct coordinator_options *options,
                                struct text_builder *why);
/* Loads the API keys into *keys, which must be zeroed. *file_hash identifies the content of the key file, or the error
 * of reading it. If the call leaves it unchanged, *keys is not set. On failure, appends the reason to `why`. */
MUST_CHECK int node_config_read_keys(const struct coordinator_options *options, uint64_t *file_hash,
                                     struct auth_keys *keys, struct text_builder *why);
bool node_config_has_peers(const struct coordinator_options *options); /* The options imply other coordinators. */
/* Returns the default advertised URL, built from --bind and `port`. The caller frees the string. */
char *node_config_url(const struct coordinator_options *options, unsigned port);
void node_config_free(struct node_config *config);

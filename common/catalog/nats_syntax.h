/* NATS subjects and server lists. A subject consists of tokens separated by dots. In a filter, `*` matches one token
 * and a final `>` matches one or more. */
#pragma once

#include "common/catalog/topic_syntax.h"

#define NATS_SERVERS_MAX 16u

extern const struct topic_syntax nats_subjects;

bool subject_covers(struct text filter, struct text other); /* `other` is a subject or a filter. */
bool subjects_overlap(struct text a, struct text b);
/* True if `*` or `>` stands alone between dots or slashes. In an MQTT filter, this is valid but rarely intended. */
bool nats_has_wildcard(struct text filter);

/* True for a comma-separated list of [nats://|tls://]host[:port]. Sets *has_tls if an entry starts with tls://. */
bool nats_servers_are_valid(struct text servers, bool *has_tls);

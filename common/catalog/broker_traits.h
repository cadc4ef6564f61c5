/* What is known about the MQTT broker of a connector, from a probe or from the CONNACK of a running pipeline. A set of
 * traits is a bit mask. The empty set means that nothing is known. */
#pragma once

#include "common/json/value.h"

enum broker_trait {
    BROKER_VERIFIED = 1, /* A probe has completed, so the broker lacks the traits that are not in the set. */
#define X(TRAIT, bit, ...) BROKER_##TRAIT = 1 << (bit),
#include "common/catalog/broker_traits.def"
#undef X
};

struct broker_limit {
    uint8_t delivery; /* 0 for best effort, 1 for at least once, 2 for exactly once. */
    const char *reason; /* Static. NULL for exactly once. */
};
/* These return the best delivery through a worker crash that the known traits allow. */
struct broker_limit broker_source_limit(uint32_t traits);
struct broker_limit broker_sink_limit(uint32_t traits);
/* True if a source can mistake a new message for the redelivery of an identical one after a reconnect. The packet id
 * does not distinguish them, so this is an exception to the source's limit. */
bool broker_confuses_identical(uint32_t traits);
#define BROKER_IDENTICAL_EXCEPTION "except that a reconnect can lose a message that is identical to a recent one"

uint32_t broker_traits_of_qos(uint8_t qos_max);
/* Returns the traits that follow from the session expiry in a CONNACK. */
uint32_t broker_traits_of_expiry(uint32_t granted_s, uint32_t requested_s);

/* Writes the fields "verified" and "traits" into the open object. */
void broker_traits_write(struct json_writer *w, uint32_t traits);
uint32_t broker_traits_read(const struct json *object); /* Reads those fields. Accepts NULL. */

/* A broker list gives the traits of several connectors, in the form "plant=1025 cloud=32". It omits empty sets. */
void broker_list_add(struct text_builder *list, struct text connector, uint32_t traits);
uint32_t broker_list_find(const char *list, struct text connector); /* `list` may be NULL. */

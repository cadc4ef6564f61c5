/* Keeps topic levels and headers readable in the results of timers, which have no message of their own.
 *
 * The levels that are part of an operator's key are assembled into a partial topic. It uses the wildcards, which cannot
 * occur in a real topic: "+" is an unknown level, and "#" separates the levels counted from the start from those
 * counted from the end. For example, the key [topic(1), topic(-1)] gives "+/north/#/vat". A partial topic passes
 * through buffers and downstream streams like any other topic. */
#pragma once

#include "common/model/metadata.h"
#include "common/vpl/program/program_key.h"
#include "common/engine/store/key.h"

struct key_topic;

/* Returns NULL unless the operator builds results from timers and its key contains the topic, a level or a header. */
struct key_topic *key_topic_create(const struct program *program, const struct program_stream *stream, uint32_t at);
void key_topic_free(struct key_topic *topic); /* Accepts NULL. */
/* Returns the topic for a cell's key. The result is valid until the next call. */
const struct text_builder *key_topic_build(struct key_topic *topic, struct key key);
/* Returns the headers in a cell's key, or NULL if there are none. The result is valid until the next call. */
const struct metadata *key_topic_metadata(struct key_topic *topic, struct key key);

/* Returns the separator of a source's topic. If the sources use both, a topic with a slash is taken for an MQTT topic.
 */
char key_topic_separator(const struct program *program, struct text topic);
/* Returns level n of a real or partial topic, or null if it is absent or unknown. A negative n counts from the end. */
struct value key_topic_level(const struct program *program, struct text topic, int64_t n);
struct value key_topic_whole(struct text topic); /* Returns null for an empty or partial topic. */

/* Decodes one component of a state key. Returns false if the key is malformed. */
bool key_read_at(struct key key, struct program_key_position position, struct value *out);

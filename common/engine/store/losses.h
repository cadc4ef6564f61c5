/* Records which keys of an operator have lost input, and until when the loss affects their results.
 *
 * A rejected key has no cell, and storing the key would defeat the state budget. The keys are therefore kept in a Bloom
 * filter of fixed size whose slots hold times instead of bits. The filter can report a key that lost nothing, but it
 * never omits a key. Its hash has no random seed, so every worker reaches the same result. */
#pragma once

#include "common/engine/store/key.h"

#define LOSSES_NONE INT64_MIN
#define LOSSES_SLOTS 4096u

/* All times are in milliseconds on the program clock, or LOSSES_NONE. */
struct losses {
    int64_t all_until_ms; /* Applies to every key. */
    int64_t until_ms[LOSSES_SLOTS];
};

/* Returns *losses, after allocating an empty record if it is NULL. The owner releases it with free(). */
struct losses *losses_get_or_create(struct losses **losses);
void losses_add(struct losses *losses, struct key key, int64_t until_ms);
/* Returns the latest time until which the key may be affected, or LOSSES_NONE. Accepts NULL. */
int64_t losses_until_ms(const struct losses *losses, struct key key);
int64_t losses_last_ms(const struct losses *losses); /* The latest time until which any key may be affected. */
/* Returns true if so many keys are affected at `since_ms` or later that the filter begins to report other keys.
 * Accepts NULL. */
bool losses_are_crowded(const struct losses *losses, int64_t since_ms);
void losses_write(const struct losses *losses, struct bytes_buffer *out); /* Accepts NULL. */
/* Merges a serialized record into *losses and advances *in past it. Returns false if the data is malformed. */
MUST_CHECK bool losses_read(struct losses **losses, struct bytes *in);

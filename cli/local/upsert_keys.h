/* Detects the tables in which an upsert keeps the latest value of each key. The key of such a table does not identify a
 * past result. */
#pragma once

#include "common/base/map.h"
#include "common/engine/pipeline.h"

struct upsert_keys { /* A zeroed struct is empty. Takes 16 bytes per row. */
    struct map tables;
};

/* Records an output whose payload is a JSON object and whose topic has the form "table(key,key)". */
void upsert_keys_add(struct upsert_keys *keys, const struct pipeline_output *output);
/* Returns the topic of a table whose keys have at least two different rows on average, or NULL. The threshold tolerates
 * an occasional conflict. The result is valid until upsert_keys_free. */
const char *upsert_keys_find_overwritten(struct upsert_keys *keys);
void upsert_keys_free(struct upsert_keys *keys);

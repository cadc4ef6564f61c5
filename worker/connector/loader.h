/* A loader reads the current contents of a source once, to fill lookup tables. For MQTT, these are the retained
 * messages. It does not affect the pipeline's session and may be used only on its data thread. */
#pragma once

#include "common/base/bytes.h"
#include "common/base/text.h"

struct loader { /* The first member of each implementation's struct. */
    void (*cancel)(struct loader *loader, const char *reason); /* Fails the load, unless it has already ended. */
};

struct load_request { /* Callbacks never run inside source_ops.load or loader.cancel. */
    const struct connection *connection; /* Supplies the peer and the credentials. Borrowed for the call. */
    const struct text *filters; /* The topic filters of the tables' sources. Borrowed for the call. */
    uint32_t filters_count;
    /* Receives one message. There is no backpressure, so this callback should only copy the data. */
    void (*on_message)(void *self, struct text topic, struct bytes payload);
    /* Called once, and the loader is invalid afterwards. `error` is NULL if all messages were delivered. */
    void (*on_done)(void *self, const char *error);
    void *self;
};

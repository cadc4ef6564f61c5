/* A loader reads the current contents of a source once, for lookup tables and new rules. For MQTT, these are the
 * retained messages. It does not affect the pipeline's session and may be used only on its data thread. */
#pragma once

#include "worker/connectors/api/record.h"

#define LOAD_PAUSE_MS_MAX 16000u /* A broker may pause for 15 s between retained messages. The rest is a margin. */
#define LOAD_BATCH_MESSAGES_MIN 100u /* A broker is assumed to send this many retained messages without a pause. */

struct loader { /* The first member of each implementation's struct. */
    /* Ends the load, unless it has already ended. on_done receives `reason`, which may be NULL. */
    void (*cancel)(struct loader *loader, const char *reason);
};

struct load_request { /* Callbacks never run inside source_ops.load or loader.cancel. */
    const struct connection *connection; /* Supplies the peer and the credentials. Borrowed for the call. */
    const struct text *filters; /* Topic filters. Borrowed for the call. */
    uint32_t filters_count;
    /* If not 0, new messages are delivered too, and the load ends after this time. UINT32_MAX means never. */
    uint32_t live_ms;
    bool is_background; /* No input waits for this load, so a response may also wait for the broker's pauses. */
    /* Receives one message. There is no backpressure, so this callback should only copy the data. */
    void (*on_message)(void *self, const struct connection_message *message);
    /* Called at most once, when a source that does not mark its last message first pauses. More messages may follow,
     * and may repeat earlier ones. Unused if live_ms is set. */
    void (*on_pause)(void *self);
    /* Called once, and the loader is invalid afterwards. `error` is NULL if all messages were delivered. */
    void (*on_done)(void *self, const char *error);
    void *self;
};

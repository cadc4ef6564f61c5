/* A connection to a NATS server, and requests to its JetStream API. All functions block, and report failures with
 * log_fail. */
#pragma once

#include <nats/nats.h>

#include "common/base/map.h"
#include "common/base/shared_library.h"
#include "common/json/value.h"
#include "worker/connectors/log/log_driver.h"

#define LIBNATS_CAN_HANG (NATS_VERSION_NUMBER < 0x030b00) /* See "Login timeouts" in client.c. */
#if LIBNATS_CAN_HANG
natsStatus natsSock_Read(void *context, char *buffer, size_t size, int *count);
natsStatus natsSock_SetBlocking(int fd, bool is_blocking);
#define LIBNATS_OVERRIDDEN(X) X(natsSock_Read) X(natsSock_SetBlocking)
#else
#define LIBNATS_OVERRIDDEN(X)
#endif

/* clang-format off */
#define LIBNATS_FUNCTIONS(X) LIBNATS_OVERRIDDEN(X) \
    X(nats_GetLastError) X(nats_ReleaseThreadMemory) X(natsStatus_GetText) \
    X(natsOptions_Create) X(natsOptions_Destroy) X(natsOptions_SetServers) X(natsOptions_SetName) \
    X(natsOptions_SetTimeout) X(natsOptions_SetWriteDeadline) X(natsOptions_SetAllowReconnect) \
    X(natsOptions_SetSendAsap) X(natsOptions_SetErrorHandler) X(natsOptions_SetUserInfo) X(natsOptions_SetToken) \
    X(natsOptions_SetUserCredentialsFromFiles) X(natsOptions_SetSecure) X(natsOptions_SetExpectedHostname) \
    X(natsOptions_LoadCATrustedCertificates) X(natsOptions_LoadCertificatesChain) \
    X(natsConnection_Connect) X(natsConnection_Destroy) X(natsConnection_GetLastError) \
    X(natsConnection_GetMaxPayload) X(natsConnection_SubscribeSync) X(natsConnection_PublishMsg) \
    X(natsConnection_PublishRequestString) X(natsConnection_RequestString) \
    X(natsSubscription_NextMsg) X(natsSubscription_SetPendingLimits) X(natsSubscription_Destroy) \
    X(natsMsg_Create) X(natsMsg_Destroy) X(natsMsg_GetSubject) X(natsMsg_GetReply) X(natsMsg_GetData) \
    X(natsMsg_GetDataLength) X(natsMsgHeader_Get) X(natsMsgHeader_Set) X(natsMsgHeader_Keys)
/* clang-format on */

extern struct libnats {
    LIBNATS_FUNCTIONS(SHARED_LIBRARY_FIELD)
} libnats;

#define JETSTREAM_INBOX_BYTES 32u
#define JETSTREAM_REPLY_BYTES 80u /* The inbox and a serial. */

enum jetstream_error { /* The `err_code` of a response. */
                       JETSTREAM_ACCOUNT_FULL = 10002,
                       JETSTREAM_NO_CONSUMER = 10014,
                       JETSTREAM_NO_MESSAGE = 10037,
                       JETSTREAM_TOO_LARGE = 10054,
                       JETSTREAM_STREAM_EXISTS = 10058,
                       JETSTREAM_NO_STREAM = 10059,
};

struct jetstream_history { /* What the latest description of a stream showed. Times are from the server's clock. */
    uint64_t identity; /* The creation time that the stream reported when it was first read. */
    uint64_t created_ms;
    uint64_t oldest_ms, newest_ms; /* The range of the creation time and the times of the messages. */
};

struct jetstream { /* The handle of a log_client. */
    struct log_client *client;
    natsConnection *connection;
    natsSubscription *replies; /* Receives everything below `inbox`. */
    char inbox[JETSTREAM_INBOX_BYTES];
    uint64_t serial; /* Distinguishes the replies to successive batches of outputs. */
    struct text_builder api; /* The prefix of API subjects. */
    struct text_builder body; /* Of the next request. */
    struct json *response; /* To the latest request. NULL if that returned its tolerated error. */
    struct map streams; /* The stream name of each filter. */
    struct map histories; /* The struct jetstream_history of each stream name. */
    uint64_t replicas, messages; /* Of the stream that was described last. */
    bool has_bucket;
    struct jetstream_pull *pulls; /* One per partition once reading has started. */
    uint32_t pulls_count;
    bool has_fetched; /* Since the partitions were last described. */
};

MUST_CHECK int jetstream_load_library(struct text_builder *why);
bool jetstream_connect(struct log_client *client);
void jetstream_disconnect(struct log_client *client);
bool jetstream_check(const struct jetstream *js, natsStatus status); /* True for NATS_OK. */
/* A forbidden request gets no response, but the server reports it to the connection. */
bool jetstream_check_permissions(const struct jetstream *js);

struct json_writer jetstream_begin_body(struct jetstream *js); /* Opens a JSON object, which the caller closes. */
/* Sends and clears js->body, and sets js->response. An error response fails unless its code is `tolerated`. */
bool jetstream_request(struct jetstream *js, enum jetstream_error tolerated, const char *subject_format, ...)
    PRINTF_LIKE(3, 4);
const char *jetstream_stream_of(struct jetstream *js, const char *filter); /* Returns NULL on failure. */

static inline struct text jetstream_payload(const natsMsg *message)
{
    return text_slice(libnats.natsMsg_GetData(message), (size_t)libnats.natsMsg_GetDataLength(message));
}

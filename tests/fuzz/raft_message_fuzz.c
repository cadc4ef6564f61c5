/* Fuzzes the Raft message decoder. An accepted message must decode to the same type after it is encoded again. */
#include "raft/message_codec.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct raft_message message = {0};
    struct bytes_buffer encoded = {0};
    if (message_decode(&message, bytes_of(data, size)) != 0) return 0;
    message_encode(&encoded, &message, 0, message.type == RAFT_APPEND_ENTRIES ? message.append_entries.n_entries : 0);
    struct raft_message second = {0};
    INVARIANT(message_decode(&second, bytes_buffer_view(&encoded)) == 0 && second.type == message.type);
    message_free_payload(&second);
    message_free_payload(&message);
    bytes_buffer_free(&encoded);
    return 0;
}

/* Fuzzes the parser for messages between workers and coordinators. A rejected message must have an error text. An
 * accepted message must survive a round trip unchanged. */
#include "common/wire/ws_frame.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct arena arena = {0};
    struct ws_frame frame = {0}, round_trip = {0};
    struct text_builder why = {0}, first = {0}, second = {0};
    if (ws_frame_read(&frame, &arena, text_slice((const char *)data, size), &why) != 0) {
        INVARIANT(why.length > 0);
    } else if (frame.kind != WS_FRAME_UNKNOWN) {
        ws_frame_write(&first, &frame);
        INVARIANT(ws_frame_read(&round_trip, &arena, text_builder_view(&first), &why) == 0);
        ws_frame_write(&second, &round_trip);
        INVARIANT(text_equal(text_builder_view(&first), text_builder_view(&second)));
    }
    text_builder_free(&why);
    text_builder_free(&first);
    text_builder_free(&second);
    arena_free(&arena);
    return 0;
}

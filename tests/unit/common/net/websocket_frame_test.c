/* Tests the encoding and decoding of WebSocket frames. */
#include "common/net/websocket_frame.h"
#include "common/base/rng.h"
#include "tests/unit/test.h"

static const uint8_t mask[4] = {0x12, 0x34, 0x56, 0x78};

/* Initializes `d` as a server-side decoder and returns the first result of decoding `data`. */
static enum websocket_found decode_first(struct websocket_decoder *d, const void *data, size_t length)
{
    struct bytes rest = bytes_of(data, length);
    *d = (struct websocket_decoder){.expects_mask = true, .message_bytes_max = 1000};
    return websocket_decode(d, &rest);
}

static unsigned violation_code(const void *data, size_t length)
{
    struct websocket_decoder d;
    enum websocket_found found = decode_first(&d, data, length);
    unsigned code = found == WEBSOCKET_FOUND_ERROR ? d.close_code : 0;
    websocket_decoder_free(&d);
    return code;
}

#define VIOLATION_CODE(literal) violation_code("" literal, sizeof(literal) - 1)

TEST(frames_round_trip_when_decoded_byte_by_byte)
{
    static char text[70000];
    memset(text, 'a', sizeof text);
    static const size_t lengths[] = {0, 1, 125, 126, 127, 65535, 65536, 70000};
    for (size_t i = 0; i < ARRAY_COUNT(lengths); i++) {
        struct bytes_buffer out = {0};
        websocket_encode(&out, WEBSOCKET_TEXT, text_slice(text, lengths[i]), mask);
        struct websocket_decoder d = {.expects_mask = true, .message_bytes_max = 70000};
        size_t messages = 0;
        for (size_t at = 0; at < out.length; at++) {
            struct bytes one = bytes_of(out.data + at, 1);
            messages += websocket_decode(&d, &one) == WEBSOCKET_FOUND_MESSAGE;
        }
        CHECK_INT(messages, 1);
        CHECK(text_equal(text_slice((char *)d.message.data, d.message.length), text_slice(text, lengths[i])));
        websocket_decoder_free(&d);
        bytes_buffer_free(&out);
    }
}

TEST(fragments_are_reassembled_around_a_ping)
{
    static const char data[] = "\x01\x80\0\0\0\0"
                               "\x89\x81\0\0\0\0p"
                               "\x00\x82\0\0\0\0he"
                               "\x80\x81\0\0\0\0y";
    struct bytes rest = bytes_of(data, sizeof data - 1);
    struct websocket_decoder d = {.expects_mask = true, .message_bytes_max = 10};
    CHECK_INT(websocket_decode(&d, &rest), WEBSOCKET_FOUND_PING);
    CHECK_INT(d.control_length, 1);
    CHECK_INT(websocket_decode(&d, &rest), WEBSOCKET_FOUND_MESSAGE);
    CHECK_TEXT(text_slice((char *)d.message.data, d.message.length), "hey");
    CHECK_INT(websocket_decode(&d, &rest), WEBSOCKET_FOUND_NOTHING);
    CHECK_INT(rest.length, 0);
    websocket_decoder_free(&d);
}

TEST(protocol_violations_map_to_close_codes)
{
    CHECK_INT(VIOLATION_CODE("\x81\x01x"), 1002); /* Unmasked frame. */
    CHECK_INT(VIOLATION_CODE("\xc1\x81\0\0\0\0x"), 1002); /* Reserved bit is set. */
    CHECK_INT(VIOLATION_CODE("\x83\x81"), 1002); /* Unknown opcodes. */
    CHECK_INT(VIOLATION_CODE("\x8b\x81"), 1002);
    CHECK_INT(VIOLATION_CODE("\x09\x81"), 1002); /* Fragmented ping. */
    CHECK_INT(VIOLATION_CODE("\x89\xfe"), 1002); /* Ping longer than 125 bytes. */
    CHECK_INT(VIOLATION_CODE("\x80\x81"), 1002); /* Continuation frame without an initial frame. */
    /* New message before the previous message is complete. */
    CHECK_INT(VIOLATION_CODE("\x01\x80\0\0\0\0\x01\x80"), 1002);
    CHECK_INT(VIOLATION_CODE("\x82\x81"), 1003); /* Binary frames are not supported. */
    CHECK_INT(VIOLATION_CODE("\x81\x81\0\0\0\0\xff"), 1007);
    CHECK_INT(VIOLATION_CODE("\x81\xfe\x03\xe9\0\0\0\0"), 1009); /* 1001 bytes exceeds the size limit. */
    CHECK_INT(VIOLATION_CODE("\x81\xff\xff\xff\xff\xff\xff\xff\xff\xff\0\0\0\0"), 1009);
    CHECK_INT(VIOLATION_CODE("\x81\xfe\x03\xe8\0\0\0\0"), 0); /* 1000 bytes is exactly the size limit. */
}

TEST(size_limit_applies_to_fragmented_messages)
{
    struct websocket_decoder d = {.expects_mask = true, .message_bytes_max = 3};
    static const char data[] = "\x01\x82\0\0\0\0ab"
                               "\x80\x82\0\0\0\0cd";
    struct bytes rest = bytes_of(data, sizeof data - 1);
    CHECK_INT(websocket_decode(&d, &rest), WEBSOCKET_FOUND_ERROR);
    CHECK_INT(d.close_code, 1009);
    websocket_decoder_free(&d);
}

TEST(close_frames_are_decoded_and_validated)
{
    struct websocket_decoder d;
    CHECK_INT(decode_first(&d, "\x88\x80\0\0\0\0", 6), WEBSOCKET_FOUND_CLOSE);
    CHECK_INT(d.close_code, 1005);
    CHECK_INT(decode_first(&d, "\x88\x84\0\0\0\0\x0f\xa1ok", 10), WEBSOCKET_FOUND_CLOSE);
    CHECK_INT(d.close_code, 4001);
    CHECK_INT(VIOLATION_CODE("\x88\x81\0\0\0\0\x03"), 1002);
    CHECK_INT(VIOLATION_CODE("\x88\x82\0\0\0\0\x03\xed"), 1002); /* Close code 1005 is reserved and must not be sent. */
    CHECK_INT(VIOLATION_CODE("\x88\x83\0\0\0\0\x03\xe8\xff"), 1007);
    char payload[WEBSOCKET_CONTROL_BYTES_MAX], reason[200];
    memset(reason, 'r', sizeof reason - 1);
    reason[sizeof reason - 1] = '\0';
    CHECK_INT(websocket_encode_close(payload, 1000, reason), 125);
}

TEST(a_client_refuses_masked_frames)
{
    struct websocket_decoder d = {.expects_mask = false, .message_bytes_max = 10};
    struct bytes rest = bytes_of("\x81\x81\0\0\0\0x", 7);
    CHECK_INT(websocket_decode(&d, &rest), WEBSOCKET_FOUND_ERROR);
    websocket_decoder_free(&d);
}

TEST(random_bytes_do_not_crash_the_decoder)
{
    struct rng rng;
    rng_init(&rng, 7);
    unsigned found[WEBSOCKET_FOUND_ERROR + 1] = {0};
    for (int round = 0; round < 20000; round++) {
        uint8_t data[64];
        for (size_t i = 0; i < sizeof data; i++) data[i] = (uint8_t)rng_next(&rng);
        data[0] = (uint8_t)(0x80 | rng_below(&rng, 12));
        data[1] = (uint8_t)(0x80 | rng_below(&rng, 20));
        struct websocket_decoder d = {.expects_mask = true, .message_bytes_max = 1000};
        struct bytes rest = bytes_of(data, sizeof data);
        enum websocket_found one = WEBSOCKET_FOUND_NOTHING;
        while (rest.length > 0 && one != WEBSOCKET_FOUND_ERROR) found[one = websocket_decode(&d, &rest)]++;
        websocket_decoder_free(&d);
    }
    for (size_t i = 0; i < ARRAY_COUNT(found); i++) CHECK(found[i] > 10);
}

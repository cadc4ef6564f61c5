/* Measures a decoder's CPU time per event.
 *
 * usage: bench_codec FORMAT none|gzip SCHEMA MESSAGE ROUNDS < MESSAGES
 *
 * Each input line has a topic, a space and a payload. Payloads and the schema use the notation of payload_text.h. The
 * program prints the decoded events, followed by the nanoseconds per event of the fastest round. */
#include <math.h>
#include <stdio.h>
#include <stdlib.h>

#include "common/base/clock.h"
#include "common/base/file.h"
#include "common/base/payload_text.h"
#include "common/codec/decoder.h"

static struct bytes read_payload(struct text text, struct arena *arena)
{
    INVARIANT(payload_text_decode(&text, arena));
    return bytes_of(text.data, text.length);
}

int main(int argc, char **argv)
{
    OWNED(arena) arena = {0};
    OWNED(text_builder) lines = {0}, why = {0};
    OWNED(bytes_buffer) inputs = {0};
    OWNED(codec_output) out = {0};
    OWNED(decoder) decoder = {0};
    uint64_t rounds, events = 0;
    if (argc != 6 || text_parse_u64(text_of(argv[5]), UINT32_MAX, &rounds) != 0) return 2;
    struct codec_format format = {codec_type_find(text_of(argv[1])), strcmp(argv[2], "gzip") == 0,
                                  read_payload(text_of(argv[3]), &arena), text_of(argv[4])};
    if (format.type == NULL || decoder_init(&decoder, &format, &why) != 0 || file_read(0, 1u << 30, &lines, &why) != 0)
        return 2;
    for (struct text line, rest = text_builder_view(&lines); text_cut(rest, '\n', &line, &rest);) {
        struct codec_input in = {.state_bytes_max = UINT64_MAX};
        (void)text_cut(line, ' ', &in.topic, &line);
        in.payload = read_payload(line, &arena);
        bytes_buffer_append(&inputs, &in, sizeof in);
        decoder_run(&decoder, in, &out);
        for (uint32_t i = 0; i < out.count; i++, events++) {
            INVARIANT(out.items[i].status == CODEC_OK);
            printf("%.*s\n", (int)out.items[i].length, out.json.data + out.items[i].offset);
        }
    }
    const struct codec_input *messages = (const void *)inputs.data;
    double best_ns = INFINITY;
    for (; rounds > 0; rounds--) {
        uint64_t start_ns = clock_thread_ns();
        for (size_t i = 0; i < inputs.length / sizeof *messages; i++) decoder_run(&decoder, messages[i], &out);
        best_ns = fmin(best_ns, (double)(clock_thread_ns() - start_ns));
    }
    printf("%f\n", best_ns / (double)events);
    return 0;
}

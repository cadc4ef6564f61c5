/* Fuzzes every codec of the catalog. Each event must be a JSON object. Decoding a message again, or in a decoder that
 * was restored from saved state, must give the same items.
 *
 * An input consists of parts with SEPARATOR between them: the format name with an optional "+gzip", a message name, a
 * schema or saved state, and then pairs of topic and payload. */
#include "common/base/mem.h"
#include "common/codec/decoder.h"
#include "common/json/scan.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

#define SEPARATOR "\n--\n"
#define STATE_BYTES_MAX 8000u

static struct text next_part(struct text *rest)
{
    struct text part = *rest;
    const char *end = part.length == 0 ? NULL : memmem(part.data, part.length, SEPARATOR, strlen(SEPARATOR));
    if (end != NULL) part.length = (size_t)(end - part.data);
    *rest =
        end == NULL ? TEXT("") : text_slice(end + strlen(SEPARATOR), rest->length - part.length - strlen(SEPARATOR));
    return part;
}

/* Returns a hash of the items. */
static uint64_t decode(struct decoder *decoder, struct codec_input in)
{
    OWNED(codec_output) out = {0};
    uint64_t hash = BYTES_HASH_SEED;
    decoder_run(decoder, in, &out);
    INVARIANT(!codec_is_full(&out));
    for (uint32_t i = 0; i < out.count; i++) {
        struct text text = text_slice(out.json.data + out.items[i].offset, out.items[i].length);
        struct scan_value value;
        hash = bytes_hash(hash, &out.items[i].status, sizeof out.items[i].status);
        if (out.items[i].status != CODEC_OK) {
            INVARIANT(text.data[text.length] == '\0');
            continue;
        }
        enum scan_status status = scan_document(text, &value);
        INVARIANT(status == SCAN_OK ? value.kind == SCAN_OBJECT : status == SCAN_TOO_DEEP || status == SCAN_TOO_LARGE);
        hash = text_hash(hash, text);
    }
    return hash;
}

static void copy_state(const struct decoder *from, struct decoder *to)
{
    const struct codec_state_ops *state = from->ops->state;
    OWNED(bytes_buffer) saved = {0};
    state->save(from->codec, &saved);
    INVARIANT(state->load(to->codec, bytes_buffer_view(&saved)));
    INVARIANT(state->size_bytes(to->codec) == state->size_bytes(from->codec));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    OWNED(text_builder) why = {0};
    OWNED(decoder) primary = {0}, restored = {0};
    struct text rest = text_slice((const char *)data, size), name, compression;
    struct codec_format format = {.is_gzip = text_cut(next_part(&rest), '+', &name, &compression)};
    format.type = codec_type_find(name);
    if (format.type == NULL) format.type = &codec_types[text_hash(0, name) % codec_types_count];
    format.message = next_part(&rest);
    struct text setup = next_part(&rest);
    format.schema = bytes_of(setup.data, setup.length);
    if (format.type->ops == NULL || decoder_init(&primary, &format, &why) != 0) return 0;
    INVARIANT(decoder_init(&restored, &format, &why) == 0);
    const struct codec_state_ops *state = primary.ops->state;
    if (state != NULL) (void)state->load(primary.codec, format.schema);
    for (int64_t now_ms = 0; rest.length > 0; now_ms += 4000) {
        struct text topic = next_part(&rest), payload = next_part(&rest);
        /* An allocation of the exact size lets the sanitizer find reads past the end. */
        void *copy = memcpy(mem_alloc(payload.length), payload.data, payload.length);
        struct codec_input in = {topic, bytes_of(copy, payload.length), now_ms, STATE_BYTES_MAX, .may_reply = true};
        if (state != NULL) copy_state(&primary, &restored);
        uint64_t hash = decode(&primary, in);
        INVARIANT(decode(&restored, in) == hash);
        in.is_repeat = true;
        INVARIANT(decode(&restored, in) == hash);
        INVARIANT(state == NULL || setup.length > 0 || state->size_bytes(primary.codec) <= STATE_BYTES_MAX);
        free(copy);
    }
    return 0;
}

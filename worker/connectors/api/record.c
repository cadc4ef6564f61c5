/* Formats the metadata of outputs. This runs for each output, so it avoids snprintf. */
#include "worker/connectors/api/record.h"

struct text output_id_format(struct output_id id, char buffer[OUTPUT_ID_BYTES_MAX])
{
    char *end = buffer + OUTPUT_ID_BYTES_MAX, *at = end;
    if (id.count == 0) return TEXT("");
    for (; id.count > 0; id.count /= 10) *--at = (char)('0' + id.count % 10);
    *--at = '-';
    for (size_t i = 0; i < 2 * sizeof id.series; i++, id.series >>= 4) *--at = "0123456789abcdef"[id.series & 15];
    return text_slice(at, (size_t)(end - at));
}

struct output_id output_id_parse(struct text text)
{
    struct output_id id = {0}, none = {0};
    const size_t hyphen = 2 * sizeof id.series;
    if (text.length < hyphen + 2 || text.data[hyphen] != '-' || text.data[hyphen + 1] == '0') return none;
    for (size_t i = 0; i < hyphen; i++) {
        unsigned digit = (unsigned)text.data[i] - '0', letter = (unsigned)text.data[i] - 'a';
        if (digit > 9 && letter > 5) return none;
        id.series = id.series << 4 | (digit <= 9 ? digit : letter + 10);
    }
    struct text count = text_slice(text.data + hyphen + 1, text.length - hyphen - 1);
    return text_parse_u64(count, UINT64_MAX, &id.count) == 0 ? id : none;
}

static const char *const dead_letter_reasons[] = {
    [1] = "late",
    [2] = "output_refused",
#define X(name, code) [code] = (name),
#include "common/model/reject_reasons.def"
#undef X
};

uint8_t dead_letter_reason_code(const char *name)
{
    for (size_t code = 1; code < ARRAY_COUNT(dead_letter_reasons); code++)
        if (strcmp(name, dead_letter_reasons[code]) == 0) return (uint8_t)code;
    return 0;
}

struct text dead_letter_reason_name(uint8_t code)
{
    return text_of(code < ARRAY_COUNT(dead_letter_reasons) ? dead_letter_reasons[code] : NULL);
}

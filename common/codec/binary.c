/* Names of binary number types, and the conversion of floats. */
#include "common/codec/binary.h"

#include <math.h>

#include "common/json/number.h"

#define EXACT_POWER_MAX 22 /* Higher powers of ten are not exact as doubles. */
#define LOG10_OF_2 0.30103

bool binary_type_parse(struct text name, struct binary_type *out)
{
    static const struct {
        const char *name;
        enum binary_kind kind;
        uint32_t size_bytes;
    } types[] = {{"u8", BINARY_UNSIGNED, 1},  {"i8", BINARY_SIGNED, 1},    {"u16", BINARY_UNSIGNED, 2},
                 {"i16", BINARY_SIGNED, 2},   {"u24", BINARY_UNSIGNED, 3}, {"i24", BINARY_SIGNED, 3},
                 {"u32", BINARY_UNSIGNED, 4}, {"i32", BINARY_SIGNED, 4},   {"u64", BINARY_UNSIGNED, 8},
                 {"i64", BINARY_SIGNED, 8},   {"f32", BINARY_FLOAT, 4},    {"f64", BINARY_FLOAT, 8}};
    bool is_little_endian = text_ends_with(name, "le");
    if (is_little_endian || text_ends_with(name, "be")) name.length -= 2;
    for (size_t i = 0; i < ARRAY_COUNT(types); i++) {
        if (!text_is(name, types[i].name)) continue;
        *out = (struct binary_type){types[i].kind, types[i].size_bytes, is_little_endian};
        return true;
    }
    return false;
}

/* Returns value * 10^exponent. It avoids pow(), whose result differs between platforms. */
static double scale(double value, int exponent)
{
    static const double powers[] = {1e0,  1e1,  1e2,  1e3,  1e4,  1e5,  1e6,  1e7,  1e8,  1e9,  1e10, 1e11,
                                    1e12, 1e13, 1e14, 1e15, 1e16, 1e17, 1e18, 1e19, 1e20, 1e21, 1e22};
    for (; exponent > EXACT_POWER_MAX; exponent -= EXACT_POWER_MAX) value *= powers[EXACT_POWER_MAX];
    for (; exponent < -EXACT_POWER_MAX; exponent += EXACT_POWER_MAX) value /= powers[EXACT_POWER_MAX];
    return exponent < 0 ? value / powers[-exponent] : value * powers[exponent];
}

static double round_to_places(double value, int places)
{
    char text[2 * NUMBER_TEXT_BYTES];
    double digits = rint(scale(value, places));
    if (places >= -EXACT_POWER_MAX && places <= EXACT_POWER_MAX) return scale(digits, -places);
    size_t length = number_format_i64((int64_t)digits, text);
    text[length++] = 'e';
    length += number_format_i64(-places, text + length);
    return number_parse(text_slice(text, length)).f;
}

/* At most one decimal of six digits identifies a normal float, and nine digits always suffice. */
double binary_widen(float value)
{
    if (!isfinite(value) || (fabsf(value) < 0x1p63f && (float)(int64_t)value == value)) return value;
    int first_places = 4 - (int)(ilogbf(value) * LOG10_OF_2);
    for (int places = first_places; places < first_places + 7; places++) {
        double rounded = round_to_places(value, places);
        if ((float)rounded == value) return rounded;
    }
    return value;
}

double binary_float(uint64_t bits, size_t size_bytes)
{
    double wide;
    float narrow;
    memcpy(&wide, &bits, sizeof wide);
    memcpy(&narrow, &(uint32_t){(uint32_t)bits}, sizeof narrow);
    return size_bytes == sizeof narrow ? binary_widen(narrow) : wide;
}

/* Built-in functions for binary data, which VPL represents as arrays of numbers from 0 to 255. */
#include <float.h>
#include <math.h>

#include "common/base/base64.h"
#include "common/base/utf8.h"
#include "common/codec/binary.h"
#include "common/engine/vm/builtins.h"

/* Allocates one element for each byte. Returns NULL if that would exceed the budget. */
static struct value *new_bytes(struct vm *vm, size_t count)
{
    return work_charge(&vm->work, count) ? work_alloc(&vm->work, (count + 1) * sizeof(struct value)) : NULL;
}

BUILTIN(BUILTIN_FROM_HEX)
{
    if (args[0].kind != VALUE_STRING) return value_null();
    struct text hex = value_text(args[0]);
    if (text_starts_with(hex, "0x")) hex = text_slice(hex.data + 2, hex.length - 2);
    struct value *items = hex.length % 2 == 0 ? new_bytes(vm, hex.length / 2) : NULL;
    if (items == NULL) return value_null();
    for (size_t i = 0; i < hex.length; i += 2) {
        int high = hex_value(hex.data[i]), low = hex_value(hex.data[i + 1]);
        if (high < 0 || low < 0) return value_null();
        items[i / 2] = value_int(high * 16 + low);
    }
    return value_array(items, hex.length / 2);
}

/* Also accepts the URL-safe alphabet and missing padding. */
BUILTIN(BUILTIN_FROM_BASE64)
{
    if (args[0].kind != VALUE_STRING) return value_null();
    struct text source = value_text(args[0]);
    struct text_builder *standard = &vm->work.text;
    struct bytes_buffer *decoded = &vm->work.encode_buffer;
    struct value *items = new_bytes(vm, source.length * 3 / 4);
    if (items == NULL) return value_null();
    text_builder_clear(standard);
    for (const char *c = source.data; standard->length < source.length; c++)
        text_append_char(standard, *c == '-' ? '+' : *c == '_' ? '/' : *c);
    while (standard->length % 4 != 0) text_append_char(standard, '=');
    size_t begin = decoded->length;
    if (base64_read(text_builder_view(standard), decoded) != 0) return value_null();
    size_t length = decoded->length - begin;
    for (size_t i = 0; i < length; i++) items[i] = value_int(decoded->data[begin + i]);
    decoded->length = begin;
    return value_array(items, length);
}

static bool is_byte(struct value v)
{
    return v.kind == VALUE_INT && v.integer >= 0 && v.integer <= UINT8_MAX;
}

/* Copies an array of bytes to the arena. Returns false if it is anything else or exceeds the budget. */
static bool read_bytes(struct vm *vm, struct value array, struct bytes *out)
{
    uint32_t count;
    if (array.kind != VALUE_ARRAY) return false;
    const struct value *items = value_items(&vm->work, array, &count);
    uint8_t *data = work_charge(&vm->work, count) ? work_alloc(&vm->work, count + 1) : NULL;
    if (data == NULL) return false;
    for (uint32_t i = 0; i < count; i++) {
        if (!is_byte(items[i])) {
            if (!value_is_null(items[i]))
                mistyped_count(&vm->work, "a byte must be from 0 to 255, so encode other numbers with pack()");
            return false;
        }
        data[i] = (uint8_t)items[i].integer;
    }
    *out = bytes_of(data, count);
    return true;
}

BUILTIN(BUILTIN_TO_HEX)
{
    static const char digits[] = "0123456789abcdef";
    struct bytes bytes;
    if (!read_bytes(vm, args[0], &bytes)) return value_null();
    text_builder_clear(&vm->work.text);
    for (size_t i = 0; i < bytes.length; i++) {
        text_append_char(&vm->work.text, digits[bytes.data[i] >> 4]);
        text_append_char(&vm->work.text, digits[bytes.data[i] & 0xf]);
    }
    return value_string_copy(&vm->work, text_builder_view(&vm->work.text));
}

BUILTIN(BUILTIN_TO_BASE64)
{
    struct bytes bytes;
    if (!read_bytes(vm, args[0], &bytes)) return value_null();
    text_builder_clear(&vm->work.text);
    base64_append(&vm->work.text, bytes);
    return value_string_copy(&vm->work, text_builder_view(&vm->work.text));
}

/* These two functions return false if the number is outside the range of the type. */
static bool encode_float(double number, uint32_t size_bytes, uint64_t *bits)
{
    uint32_t narrow_bits;
    memcpy(bits, &number, sizeof number);
    if (size_bytes == sizeof number) return true;
    if (fabs(number) > (double)FLT_MAX) return false;
    memcpy(&narrow_bits, &(float){(float)number}, sizeof narrow_bits);
    *bits = narrow_bits;
    return true;
}

static bool encode_integer(struct value number, struct binary_type type, uint64_t *bits)
{
    if (number.kind == VALUE_FLOAT) number = value_narrowed(value_float(round(number.number)));
    int128 span = (int128)1 << 8 * type.size_bytes, min = type.kind == BINARY_SIGNED ? -span / 2 : 0;
    *bits = number.large;
    return value_is_int(number) && value_wide(number) >= min && value_wide(number) < min + span;
}

BUILTIN(BUILTIN_PACK)
{
    struct binary_type type;
    uint64_t bits;
    if (!value_is_number(args[0]) || args[1].kind != VALUE_STRING || !binary_type_parse(value_text(args[1]), &type))
        return value_null();
    if (type.kind == BINARY_FLOAT ? !encode_float(value_as_double(args[0]), type.size_bytes, &bits)
                                  : !encode_integer(args[0], type, &bits)) {
        mistyped_count(&vm->work,
                       "a number does not fit the type of pack(), so limit it with clamp() or use a wider type");
        return value_null();
    }
    struct value *items = new_bytes(vm, type.size_bytes);
    if (items == NULL) return value_null();
    for (uint32_t i = 0; i < type.size_bytes; i++, bits >>= 8)
        items[type.is_little_endian ? i : type.size_bytes - 1 - i] = value_int((int64_t)(bits & UINT8_MAX));
    return value_array(items, type.size_bytes);
}

BUILTIN(BUILTIN_UNPACK)
{
    struct binary_type type;
    uint32_t length;
    uint64_t bits = 0;
    if (args[0].kind != VALUE_ARRAY || args[1].kind != VALUE_INT || args[2].kind != VALUE_STRING ||
        !binary_type_parse(value_text(args[2]), &type))
        return value_null();
    const struct value *items = value_items(&vm->work, args[0], &length);
    int64_t offset = args[1].integer < 0 ? args[1].integer + length : args[1].integer;
    if (offset < 0 || offset > (int64_t)length - type.size_bytes) return value_null();
    for (uint32_t i = 0; i < type.size_bytes; i++) {
        struct value byte = items[offset + (type.is_little_endian ? type.size_bytes - 1 - i : i)];
        if (!is_byte(byte)) return value_null();
        bits = bits << 8 | (uint64_t)byte.integer;
    }
    if (type.kind == BINARY_SIGNED) return value_int(binary_signed(bits, type.size_bytes));
    if (type.kind == BINARY_UNSIGNED) return value_unsigned(bits);
    double number = binary_float(bits, type.size_bytes);
    return isfinite(number) ? value_float(number) : value_null();
}

/* Built-in functions for binary data, which VPL represents as arrays of numbers from 0 to 255. */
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
        if (byte.kind != VALUE_INT || byte.integer < 0 || byte.integer > UINT8_MAX) return value_null();
        bits = bits << 8 | (uint64_t)byte.integer;
    }
    if (type.kind == BINARY_SIGNED) return value_int(binary_signed(bits, type.size_bytes));
    if (type.kind == BINARY_UNSIGNED) return value_unsigned(bits);
    double number = binary_float(bits, type.size_bytes);
    return isfinite(number) ? value_float(number) : value_null();
}

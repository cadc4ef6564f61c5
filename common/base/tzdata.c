/* Converts TZif files (RFC 8536, version 2 and later) to the rules that zone.h describes. */
#include "common/base/tzdata.h"

#include <ctype.h>
#include <inttypes.h>
#include <stdlib.h>

#include "common/base/clock.h"
#include "common/base/file.h"
#include "common/base/limits.h"
#include "common/base/mem.h"

#define HEADER_BYTES 44u
#define COUNTS_OFFSET 20u
#define TYPE_BYTES 6u /* A UTC offset in seconds (4 bytes), a daylight saving flag and an abbreviation index. */

struct block { /* A data block of a TZif file. */
    uint64_t times_count, types_count, abbreviations_bytes;
    const unsigned char *times, *time_types, *types, *abbreviations;
};

static bool read_file(struct text name, struct text_builder *out)
{
    OWNED(text_builder) path = {0}, why = {0};
    const char *directory = getenv("TZDIR");
    if (directory == NULL || *directory == '\0') directory = "/usr/share/zoneinfo";
    text_append_format(&path, "%s/%.*s", directory, TEXT_ARGS(name));
    return file_load(text_builder_cstr(&path), LIMIT_TZDATA_FILE_BYTES_MAX, out, &why) == 0;
}

static uint64_t big_endian(const unsigned char *at, size_t bytes)
{
    uint64_t number = 0;
    while (bytes-- > 0) number = number << 8 | *at++;
    return number;
}

/* Consumes a header and its data block. Files that count leap seconds are rejected, because Unix time omits them. */
static bool take_block(struct text *rest, size_t time_bytes, struct block *out)
{
    enum { UT_FLAGS, STANDARD_FLAGS, LEAP_SECONDS, TIMES, TYPES, ABBREVIATIONS, COUNTS };
    const unsigned char *header = (const unsigned char *)rest->data;
    uint64_t counts[COUNTS];
    if (rest->length < HEADER_BYTES || !text_starts_with(*rest, "TZif")) return false;
    for (size_t i = 0; i < COUNTS; i++) counts[i] = big_endian(header + COUNTS_OFFSET + 4 * i, 4);
    uint64_t bytes = HEADER_BYTES + counts[TIMES] * (time_bytes + 1) + counts[TYPES] * TYPE_BYTES +
                     counts[ABBREVIATIONS] + counts[STANDARD_FLAGS] + counts[UT_FLAGS];
    if (counts[LEAP_SECONDS] > 0 || bytes > rest->length) return false;
    *out = (struct block){.times_count = counts[TIMES],
                          .types_count = counts[TYPES],
                          .abbreviations_bytes = counts[ABBREVIATIONS],
                          .times = header + HEADER_BYTES};
    out->time_types = out->times + counts[TIMES] * time_bytes;
    out->types = out->time_types + counts[TIMES];
    out->abbreviations = out->types + counts[TYPES] * TYPE_BYTES;
    *rest = text_slice(rest->data + bytes, rest->length - bytes);
    return true;
}

/* Appends a local time type as a POSIX TZ string. */
static bool append_type(struct text_builder *rules, const struct block *block, size_t index)
{
    if (index >= block->types_count) return false;
    const unsigned char *type = block->types + index * TYPE_BYTES, abbreviation = type[TYPE_BYTES - 1];
    long long east_s = (int32_t)big_endian(type, 4), seconds = llabs(east_s);
    if (abbreviation >= block->abbreviations_bytes) return false;
    text_append_format(rules, "<%.*s>%s%lld", (int)(block->abbreviations_bytes - abbreviation),
                       block->abbreviations + abbreviation, east_s > 0 ? "-" : "", seconds / 3600);
    if (seconds % 3600 != 0) text_append_format(rules, ":%02lld:%02lld", seconds / 60 % 60, seconds % 60);
    return true;
}

static bool convert(struct text file, struct text_builder *rules)
{
    struct block block;
    size_t type = 0;
    if (!take_block(&file, 4, &block) || !take_block(&file, 8, &block)) return false;
    for (size_t i = 0; i < block.times_count; type = block.time_types[i++]) {
        int64_t time_s = (int64_t)big_endian(block.times + 8 * i, 8);
        if (time_s < CLOCK_MS_MIN / 1000) continue;
        if (!append_type(rules, &block, type)) return false;
        text_append_format(rules, " %" PRId64 " ", time_s);
    }
    struct text footer = text_trim(file);
    text_append(rules, footer);
    return footer.length > 0 || append_type(rules, &block, type);
}

/* A name cannot leave the database's directory. The capital letter excludes host-specific files such as "localtime". */
static bool is_zone_name(struct text name)
{
    for (size_t i = 0; i < name.length; i++)
        if (!isalnum((unsigned char)name.data[i]) && memchr("/_+-", name.data[i], 4) == NULL) return false;
    return name.length > 0 && isupper((unsigned char)name.data[0]);
}

static bool read_zone(struct text name, struct text_builder *rules)
{
    OWNED(text_builder) file = {0};
    return is_zone_name(name) && read_file(name, &file) && convert(text_builder_view(&file), rules);
}

/* tzdata.zi defines zones as "Z name ..." and aliases as "L target name". */
static void list_zones(struct text_builder *names)
{
    OWNED(text_builder) file = {0};
    if (!read_file(TEXT("tzdata.zi"), &file)) return;
    for (struct text rest = text_builder_view(&file), line, kind, name, alias; text_cut(rest, '\n', &line, &rest);) {
        if (!text_cut(line, ' ', &kind, &line) || !text_cut(line, ' ', &name, &alias)) continue;
        if (text_is(kind, "Z")) text_append_format(names, "%.*s\n", TEXT_ARGS(name));
        if (text_is(kind, "L")) text_append_format(names, "%.*s\n", TEXT_ARGS(alias));
    }
}

const struct zone_database tzdata = {.read = read_zone, .list = list_zones};

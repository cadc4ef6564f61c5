/* The InfluxDB line protocol: measurement[,tag=value...] field=value[,field=value...] [time] */
#pragma once

#include "common/codec/output.h"

/* The characters that a backslash escapes. Before any other character, a backslash is literal. */
#define INFLUX_MEASUREMENT_SPECIALS ", "
#define INFLUX_NAME_SPECIALS ",= " /* In tag keys, tag values and field keys. */
#define INFLUX_STRING_SPECIALS "\"\\"

static inline bool influx_is_special(char c, const char *specials)
{
    for (; *specials != '\0'; specials++)
        if (c == *specials) return true;
    return false;
}

bool influx_encode(const struct codec_event *event, struct text_builder *out, struct text_builder *why);
extern const struct codec_ops codec_influx;

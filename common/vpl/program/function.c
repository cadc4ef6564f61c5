/* Expands the tables of built-in and aggregate functions. */
#include "common/vpl/program/function.h"

#define LIST(...) __VA_ARGS__

const struct builtin_info builtin_infos[BUILTIN_COUNT + 1] = {
#define X(name, text, args_min, args_max, result, params, flags, signature) \
    {text, signature, args_min, args_max == 255 ? UINT32_MAX : args_max, {LIST params}, flags},
#include "common/vpl/program/builtins.def"
#undef X
};

const struct aggregate_info aggregate_infos[] = {
#define X(name, number, text, args_min, args_max, value_types, flags, signature) \
    [name] = {text, "usage: " signature, args_min, args_max, value_types, flags},
#include "common/vpl/program/aggregates.def"
#undef X
};
const uint32_t aggregate_infos_count = ARRAY_COUNT(aggregate_infos);

enum builtin builtin_find(struct text name)
{
    for (uint32_t i = 0; i < BUILTIN_COUNT; i++)
        if (text_is(name, builtin_infos[i].name)) return (enum builtin)i;
#define X(builtin, alias) \
    if (text_is(name, alias)) return builtin;
#include "common/vpl/program/builtin_aliases.def"
#undef X
    return BUILTIN_COUNT;
}

uint32_t builtin_find_param(uint32_t builtin, enum argument_type type)
{
    for (uint32_t i = 0; i < BUILTIN_TYPED_PARAMS_MAX; i++)
        if (builtin_infos[builtin].params[i] == type) return i;
    return UINT32_MAX;
}

bool aggregate_find(struct text name, enum aggregate *out)
{
    for (uint32_t i = 0; i < aggregate_infos_count; i++) {
        if (!text_is(name, aggregate_infos[i].name)) continue;
        *out = (enum aggregate)i;
        return true;
    }
    return false;
}

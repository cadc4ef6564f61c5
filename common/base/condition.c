/* The table of health conditions. */
#include "common/base/condition.h"

const struct condition_def condition_defs[CONDITION_TYPES] = {
#define X(TYPE, name, severity, kind, alert, unit, problem, impact, fix, notes) \
    {name, SEVERITY_##severity, CONDITION_KIND_##kind, alert, unit, problem, impact, fix},
#include "common/base/conditions.def"
#undef X
};

enum condition_type condition_find(const char *name)
{
    for (enum condition_type type = 0; name != NULL && type < CONDITION_TYPES; type++)
        if (strcmp(condition_defs[type].name, name) == 0) return type;
    return CONDITION_TYPES;
}

const char *severity_name(enum severity severity)
{
    static const char *const names[SEVERITIES] = {"info", "degraded", "failing"};
    return names[severity];
}

const char *severity_health(enum severity worst)
{
    return worst == SEVERITY_INFO ? "healthy" : severity_name(worst);
}

void condition_append_fix(struct text_builder *out, enum condition_type type, const char *group, const char *pipeline)
{
    const char *fix = condition_defs[type].fix, *at = strchr(fix, '{');
    if (at != NULL) {
        text_append_format(out, "%.*s%s", (int)(at - fix), fix, group);
        if (at[1] == '}') text_append_format(out, "/%s", pipeline);
        fix = strchr(at, '}') + 1;
    }
    text_append_cstr(out, fix);
}

/* The table of health conditions. */
#include "common/model/condition.h"

/* Invalid inputs need action once this many have arrived over a longer time than this. */
#define INVALID_INPUTS_MIN 10u
#define INVALID_INPUTS_SPAN_MS 60000u
/* This many events that are dropped for their time need action at once, as after the upload of a gateway's buffer. */
#define MISTIMED_BURST_MIN 100u

static const struct row {
    enum condition_type condition; /* The row that supplies the name, the severity, the alert and the impact. */
    struct condition_def def;
} rows[CONDITION_TYPES] = {
#define X(TYPE, name, severity, kind, alert, unit, problem, impact, fix, notes) \
    {CONDITION_##TYPE, {name, name, SEVERITY_##severity, CONDITION_KIND_##kind, alert, unit, problem, impact, fix}},
#define CAUSE(TYPE, key, CONDITION, kind, unit, problem, fix) \
    {CONDITION_##CONDITION, {key, NULL, 0, CONDITION_KIND_##kind, NULL, unit, problem, NULL, fix}},
#include "common/model/conditions.def"
#undef CAUSE
#undef X
};

struct condition_def condition_def(enum condition_type type)
{
    struct condition_def def = rows[type].def;
    const struct condition_def *shared = &rows[rows[type].condition].def;
    def.name = shared->name;
    def.severity = shared->severity;
    def.alert = shared->alert;
    def.impact = shared->impact;
    return def;
}

enum condition_type condition_find(const char *key)
{
    for (enum condition_type type = 0; key != NULL && type < CONDITION_TYPES; type++)
        if (strcmp(rows[type].def.key, key) == 0) return type;
    return CONDITION_TYPES;
}

bool condition_is_named(enum condition_type type, const char *name)
{
    return name == NULL || strcmp(condition_def(type).name, name) == 0 || strcmp(rows[type].def.key, name) == 0;
}

bool condition_is_minor(enum condition_type type, uint64_t count, uint64_t span_ms, const char *fix)
{
    bool is_mistimed = type == CONDITION_INPUTS_LATE || type == CONDITION_INPUTS_AHEAD;
    if (is_mistimed && count >= MISTIMED_BURST_MIN) return false;
    /* A report of rejected inputs has its own fix only if they were lost at a limit. */
    bool is_invalid =
        is_mistimed || (type == CONDITION_INPUTS_REJECTED && fix == NULL) || type == CONDITION_INPUTS_MISTYPED;
    return is_invalid && (count < INVALID_INPUTS_MIN || span_ms <= INVALID_INPUTS_SPAN_MS);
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
    const char *fix = condition_def(type).fix, *at = strchr(fix, '{');
    if (at != NULL) {
        text_append_format(out, "%.*s%s", (int)(at - fix), fix, group);
        if (at[1] == '}') text_append_format(out, "/%s", pipeline);
        fix = strchr(at, '}') + 1;
    }
    text_append_cstr(out, fix);
}

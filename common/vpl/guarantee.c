/* Derives delivery guarantees. */
#include "common/vpl/guarantee.h"

#include "common/catalog/connector_type.h"

static bool get_param(const void *self, const char *name, struct text *value)
{
    const struct program_connector *connector = self;
    for (uint32_t i = 0; i < connector->params_count; i++) {
        *value = connector->params[i].value;
        if (text_is(connector->params[i].name, name)) return true;
    }
    return false;
}

static bool has(const struct program_connector *connector, enum connector_capability capability)
{
    return connector_has_capability(connector->kind, &(struct connector_param_source){connector, get_param},
                                    capability);
}

struct guarantee guarantee_of_source(const struct program_connector *connector, uint8_t delivery)
{
    const char *reason = delivery == 0 ? "the source uses qos: 0"
                         : has(connector, CONNECTOR_ACKS_EARLY)
                             ? "the source's client acknowledges inputs before they are processed"
                         : has(connector, CONNECTOR_CLEAN_SESSION) ? "the source uses clean: true"
                                                                   : NULL;
    return (struct guarantee){reason == NULL ? GUARANTEE_EXACTLY_ONCE : GUARANTEE_AT_MOST_ONCE, reason};
}

/* Lets a connection report a problem, which becomes a health condition of its pipeline. The runtime already reports
 * failed connections, refused outputs and outputs that do not settle. These functions may be called at any time on the
 * data thread, and never call back into the connection. */
#pragma once

#include "common/model/condition.h"
#include "worker/connectors/api/connector.h"

/* The strings are copied. Viewers can read them, so they must not contain secrets. For event data, see restricted.h. */
struct connection_problem {
    enum condition_type type;
    uint64_t count; /* New occurrences of a recurring condition or a loss. Ignored for an ongoing condition. */
    const char *cause; /* Without the connector's name. NULL ends an ongoing condition. */
    const char *fix; /* NULL selects the fix in conditions.def. */
};

/* An ongoing condition lasts until connection_clear, even across reconnects. Reporting it again updates its cause. */
static inline void connection_report(const struct connection *connection, struct connection_problem problem)
{
    const struct connection_options *options = &connection->options;
    if (options->events->on_problem != NULL) options->events->on_problem(options->self, &problem);
}

/* Reports that the peer has seen inputs or outputs that the pipeline's state lacks. */
static inline void connection_report_outdated_state(const struct connection *connection, const char *cause)
{
    static const char fix[] =
        "check the results of that period, and do not start workers from older copies of their disks";
    connection_report(connection, (struct connection_problem){CONDITION_STATE_LOST, 1, cause, fix});
}

/* Ends an ongoing condition, if it was reported. This is cheap enough to call after every success. */
static inline void connection_clear(const struct connection *connection, enum condition_type type)
{
    connection_report(connection, (struct connection_problem){.type = type});
}

/* Prometheus metrics for the coordinator connection and the assignments. */
#include <stdio.h>

#include "worker/agent/agent_internal.h"

static void set_gauge(struct agent *agent, const char *name, const char *help, const char *labels, double value)
{
    metric_set(metrics_gauge(agent->metrics, name, help, labels), value);
}

static void set_counter(struct agent *agent, const char *name, const char *help, uint64_t value)
{
    metric_set(metrics_counter(agent->metrics, name, help, ""), (double)value);
}

void agent_count_report(struct agent *agent, enum run_state state)
{
    char labels[48];
    if (agent->metrics == NULL) return;
    snprintf(labels, sizeof labels, "state=\"%s\"", run_state_name(state));
    metric_add(metrics_counter(agent->metrics, "perun_worker_reports_total",
                               "Pipeline status reports sent to coordinators", labels),
               1);
}

void agent_count_heartbeat(struct agent *agent, const char *transport, const char *result)
{
    char labels[64];
    if (agent->metrics == NULL) return;
    snprintf(labels, sizeof labels, "transport=\"%s\",result=\"%s\"", transport, result);
    metric_add(
        metrics_counter(agent->metrics, "perun_worker_heartbeats_total", "Heartbeats sent to coordinators", labels), 1);
}

void agent_collect_metrics(struct agent *agent)
{
    if (agent->metrics == NULL) return;
    struct session_view view = agent_get_view(agent);
    set_gauge(agent, "perun_worker_connected", "1 if the worker is connected to a coordinator over this transport",
              "transport=\"ws\"", view.transport == SESSION_TRANSPORT_WS);
    set_gauge(agent, "perun_worker_connected", "1 if the worker is connected to a coordinator over this transport",
              "transport=\"rest\"", view.transport == SESSION_TRANSPORT_REST);
    set_counter(agent, "perun_worker_coordinator_switches_total",
                "Number of times the worker switched to another coordinator", view.switches);
    set_counter(agent, "perun_worker_stale_commands_total",
                "Coordinator commands ignored because a newer command had already arrived", view.stale_commands);
    set_counter(agent, "perun_worker_early_commands_total",
                "Coordinator commands ignored because their connection was not acknowledged yet", view.early_commands);
    set_counter(agent, "perun_worker_fenced_total",
                "Pipeline instances whose broker session was taken over by another client", view.fenced);
    set_gauge(agent, "perun_worker_desired_index", "Raft index of the latest assignments that this worker applied", "",
              (double)view.desired_index);
    for (unsigned state = 0; state < RUN_STATES_COUNT; state++) {
        char labels[48];
        snprintf(labels, sizeof labels, "state=\"%s\"", run_state_name((enum run_state)state));
        set_gauge(agent, "perun_worker_assignments", "Number of pipeline instances in each state", labels,
                  view.instances[state]);
    }
}

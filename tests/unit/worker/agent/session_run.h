/* Drives a session with a virtual clock and records each effect as one line of a trace. */
#pragma once

#include "tests/unit/test.h"
#include "worker/agent/session.h"

struct run {
    struct session *session;
    struct session_effects effects;
    struct text_builder trace;
    struct arena arena;
    uint64_t now_ms;
};

/* Starts a session. `urls` is a space-separated list of coordinator URLs. */
struct run *run_new(const char *urls);
void run_free(struct run *run);
/* Advances the virtual clock to `ms` and delivers every tick that becomes due. */
void run_until_ms(struct run *run, uint64_t ms);
void run_event(struct run *run, struct session_event event);
void run_opened(struct run *run, uint32_t link);
void run_closed(struct run *run, uint32_t link, unsigned code, unsigned http_status);
void run_frame(struct run *run, uint32_t link, const char *json);
void run_ack(struct run *run, uint32_t link);
void run_instance(struct run *run, const char *pipeline_id, uint64_t epoch, enum run_state state, bool needs_confirm);
void run_clear(struct run *run);
#define CHECK_TRACE(run, expected) \
    do { \
        test_check_text(__FILE__, __LINE__, "trace", text_builder_view(&(run)->trace), text_of(expected)); \
        run_clear(run); \
    } while (0)

#define ACK \
    "{\"type\":\"IdentifyAck\",\"heartbeat_interval_secs\":1,\"heartbeat_interval_ms\":1000," \
    "\"coordinators\":[\"http://c1\",\"http://c2/\",\"http://c3\"],\"desired_index\":5,\"cluster_id\":\"k\"}"
#define ASSIGNMENT(id, epoch) \
    "{\"pipeline_id\":\"" id "\",\"group\":\"g\",\"name\":\"" id "\",\"replica\":0,\"epoch\":" epoch \
    ",\"source\":\"s\",\"connectors\":[]}"
#define PAUSED(id, epoch) \
    "{\"pipeline_id\":\"" id "\",\"group\":\"g\",\"name\":\"" id "\",\"replica\":0,\"epoch\":" epoch \
    ",\"source\":\"s\",\"connectors\":[],\"hold\":true}"
#define DESIRED(index, assignments) "{\"type\":\"Desired\",\"index\":" index ",\"assignments\":[" assignments "]}"
#define DESIRED_PART(index, assignments) \
    "{\"type\":\"Desired\",\"index\":" index ",\"assignments\":[" assignments "],\"more\":true}"
#define DESIRED_WITHOUT(index, assignments, gone) \
    "{\"type\":\"Desired\",\"index\":" index ",\"assignments\":[" assignments "],\"undeployed\":[\"" gone "\"]}"
#define ASSIGN(index, assignment) "{\"type\":\"Assign\",\"index\":" index ",\"assignment\":" assignment "}"
#define REVOKE(index, id, epoch) \
    "{\"type\":\"Revoke\",\"index\":" index ",\"pipeline_id\":\"" id "\",\"epoch\":" epoch "}"

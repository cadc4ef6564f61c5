/* Implements the session test driver. See session_run.h. */
#include "tests/unit/worker/agent/session_run.h"

#include <stdlib.h>

#include "common/base/mem.h"

struct run *run_new(const char *urls)
{
    const char *list[8];
    struct arena arena = {0};
    struct text url, rest = text_of(urls);
    uint32_t count = 0;
    for (bool has_more = true; has_more;) {
        has_more = text_cut(rest, ' ', &url, &rest);
        list[count++] = arena_text(&arena, url).data;
    }
    struct run *run = mem_zalloc(sizeof *run);
    run->session = session_new(&(struct session_options){.worker_id = "w-7",
                                                         .incarnation = 100,
                                                         .urls = list,
                                                         .urls_count = count,
                                                         .ping_interval_ms = 250,
                                                         .ping_misses = 4,
                                                         .seed = 1});
    arena_free(&arena);
    run_event(run, (struct session_event){.kind = SESSION_START});
    return run;
}

void run_free(struct run *run)
{
    session_free(run->session);
    session_effects_free(&run->effects);
    text_builder_free(&run->trace);
    arena_free(&run->arena);
    free(run);
}

static void describe_frame(struct text_builder *out, const struct ws_frame *frame)
{
    text_append_format(out, " %s", ws_frame_kind_name(frame->kind));
    if (frame->kind == WS_FRAME_REPORT)
        text_append_format(out, " %s %llu %s", frame->report.pipeline_id, (unsigned long long)frame->report.epoch,
                           run_state_name(frame->report.state));
    if (frame->kind == WS_FRAME_HEARTBEAT)
        text_append_format(out, " %llu", (unsigned long long)frame->heartbeat.desired_index);
    if (frame->kind == WS_FRAME_IDENTIFY)
        text_append_format(out, " %llu", (unsigned long long)frame->identify.incarnation);
    bool is_identify = frame->kind == WS_FRAME_IDENTIFY;
    uint32_t count = is_identify                         ? frame->identify.running_count
                     : frame->kind == WS_FRAME_HEARTBEAT ? frame->heartbeat.running_count
                                                         : 0;
    const struct run_report *running = is_identify ? frame->identify.running : frame->heartbeat.running;
    for (uint32_t i = 0; i < count; i++)
        text_append_format(out, " %s:%llu:%s", running[i].pipeline_id, (unsigned long long)running[i].epoch,
                           run_state_name(running[i].state));
}

static void describe(struct run *run, const struct session_effect *effect)
{
    struct text_builder *out = &run->trace;
    text_append_format(out, "[%llu] %s", (unsigned long long)run->now_ms, session_effect_name(effect->kind));
    if (effect->link > 0) text_append_format(out, " %u", effect->link);
    if (effect->code > 0) text_append_format(out, " %u", effect->code);
    if (effect->url != NULL) text_append_format(out, " %s", effect->url);
    if (effect->text != NULL) text_append_format(out, " (%s)", effect->text);
    if (effect->pipeline_id != NULL)
        text_append_format(out, " %s %llu", effect->pipeline_id, (unsigned long long)effect->epoch);
    if (effect->is_undeployed) text_append_cstr(out, " undeployed");
    if (effect->assignment != NULL && effect->pipeline_id == NULL)
        text_append_format(out, " %s %llu", effect->assignment->pipeline_id,
                           (unsigned long long)effect->assignment->epoch);
    if (effect->kind == SESSION_EFFECT_SEND || effect->kind == SESSION_EFFECT_REGISTER ||
        effect->kind == SESSION_EFFECT_HEARTBEAT)
        describe_frame(out, &effect->frame);
    text_append_char(out, '\n');
}

void run_event(struct run *run, struct session_event event)
{
    event.now_ms = run->now_ms;
    session_step(run->session, &event, &run->effects);
    for (uint32_t i = 0; i < run->effects.count; i++) describe(run, &run->effects.items[i]);
}

void run_until_ms(struct run *run, uint64_t ms)
{
    while (session_wakeup_ms(run->session) <= ms) {
        uint64_t wakeup_ms = session_wakeup_ms(run->session);
        if (wakeup_ms > run->now_ms) run->now_ms = wakeup_ms;
        run_event(run, (struct session_event){.kind = SESSION_TICK});
        if (session_wakeup_ms(run->session) <= wakeup_ms) {
            test_fail(__FILE__, __LINE__, "the tick at %llu ms did not advance the wake-up time",
                      (unsigned long long)wakeup_ms);
            return;
        }
    }
    run->now_ms = ms;
}

void run_opened(struct run *run, uint32_t link)
{
    run_event(run, (struct session_event){.kind = SESSION_LINK_OPENED, .link = link});
}

void run_closed(struct run *run, uint32_t link, unsigned code, unsigned http_status)
{
    run_event(run, (struct session_event){
                       .kind = SESSION_LINK_CLOSED, .link = link, .code = code, .http_status = http_status});
}

void run_frame(struct run *run, uint32_t link, const char *json)
{
    struct ws_frame frame;
    struct text_builder why = {0};
    arena_reset(&run->arena);
    if (ws_frame_read(&frame, &run->arena, text_of(json), &why) != 0)
        test_fail(__FILE__, __LINE__, "%s: %s", json, text_builder_cstr(&why));
    else
        run_event(run, (struct session_event){.kind = SESSION_FRAME, .link = link, .frame = &frame});
    text_builder_free(&why);
}

void run_ack(struct run *run, uint32_t link)
{
    run_opened(run, link);
    run_frame(run, link, ACK);
}

void run_instance(struct run *run, const char *pipeline_id, uint64_t epoch, enum run_state state, bool needs_confirm)
{
    struct run_report report = {.pipeline_id = pipeline_id, .epoch = epoch, .state = state};
    run_event(run, (struct session_event){.kind = SESSION_INSTANCE, .report = &report, .needs_confirm = needs_confirm});
}

void run_clear(struct run *run)
{
    text_builder_clear(&run->trace);
}

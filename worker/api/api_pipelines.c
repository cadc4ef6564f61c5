/* Handlers that list and read pipelines. */

#include "common/base/clock.h"
#include "common/vpl/syntax/secrets.h"
#include "worker/api/call.h"

static void put_pipeline(struct json_writer *w, const struct host_view *p)
{
    uint64_t now_ms = clock_wall_ms();
    OWNED(text_builder) redacted = {0};
    json_begin_object(w);
    json_field_cstr(w, "id", p->pipeline_id);
    json_field_text(w, "name", run_shown_name(p->name));
    json_field_cstr(w, "status", run_state_name(p->state));
    vpl_append_masked(&redacted, p->source);
    json_field_text(w, "source", text_builder_view(&redacted));
    json_field_u64(w, "uptime_secs", now_ms > p->started_wall_ms ? (now_ms - p->started_wall_ms) / 1000 : 0);
    json_field_cstr(w, "group", p->group);
    json_field_u64(w, "epoch", p->epoch);
    json_field_cstr(w, "error", p->error);
    backlog_write_list(w, p->backlogs, p->backlogs_count);
    json_end_object(w);
}

struct listing {
    struct json_writer *writer;
    struct api_page page;
    uint64_t total;
};
static void on_listed(void *arg, const struct host_view *pipeline)
{
    struct listing *listing = arg;
    if (pipeline->state == RUN_STOPPED || pipeline->is_carrier) return;
    if (api_page_includes(&listing->page, listing->total++, listing->writer->out->length))
        put_pipeline(listing->writer, pipeline);
}
void worker_api_pipelines_list(struct call *call)
{
    struct listing listing = {.writer = call_json(call)};
    const char *why;
    if (api_page_parse(call->http, &listing.page, &why) != 0) {
        call_fail(call, 400, "invalid_parameter", "%s", why);
        return;
    }
    json_begin_object(listing.writer);
    json_field_array(listing.writer, "pipelines");
    host_each(call->api->backend.host, on_listed, &listing);
    json_end_array(listing.writer);
    api_page_write(listing.writer, listing.page, listing.total);
    json_end_object(listing.writer);
    call_respond_json(call, 200);
}
void worker_api_pipeline_get(struct call *call)
{
    struct host_view pipeline;
    struct json_writer *w = call_json(call);
    if (!call_pipeline(call, &pipeline)) return;
    put_pipeline(w, &pipeline);
    call_respond_json(call, 200);
}

/* Lists subjects from the stream's index, so the cost does not depend on the number of messages. */
#include "worker/connectors/nats/subjects.h"

#include <inttypes.h>

#include "worker/connectors/nats/client.h"

bool jetstream_list_topics(struct log_client *client, const char *filter, log_topic_visitor *visit, void *self)
{
    struct jetstream *js = client->handle;
    const char *stream = jetstream_stream_of(js, filter);
    for (uint64_t offset = 0, total = 1; offset < total;) {
        struct json_writer w = jetstream_begin_body(js);
        json_field_cstr(&w, "subjects_filter", filter);
        json_field_u64(&w, "offset", offset);
        json_end_object(&w);
        if (stream == NULL || !jetstream_request(js, 0, "%s.STREAM.INFO.%s", js->api.data, stream)) return false;
        const struct json *item = json_first(json_get(json_get(js->response, "state"), "subjects"));
        total = item == NULL ? 0 : json_u64_or(js->response, "total", 0);
        for (; item != NULL; item = json_next(item), offset++) visit(self, text_of(json_key(item)));
    }
    return true;
}

bool jetstream_peek_topic(struct log_client *client, struct log_partition *partition, struct text_builder *out)
{
    struct jetstream *js = client->handle;
    const char *stream = jetstream_stream_of(js, partition->filter);
    text_append_format(&js->body, "{\"seq\":%" PRIu64 ",\"next_by_subj\":", partition->next);
    json_append_text(&js->body, text_of(partition->filter));
    text_append_char(&js->body, '}');
    if (stream == NULL || !jetstream_request(js, JETSTREAM_NO_MESSAGE, "%s.STREAM.MSG.GET.%s", js->api.data, stream))
        return false;
    text_append_cstr(out, json_text_or(json_get(js->response, "message"), "subject", ""));
    partition->next = json_u64_or(json_get(js->response, "message"), "seq", LOG_NO_OFFSET);
    return true;
}

/* Stores the results that pipelines share for one message. input.c and formats.c produce them. */
#include "common/engine/shared_input.h"

#include "common/base/mem.h"
#include "common/codec/output.h"
#include "common/engine/streams.h"

struct shared_decoding {
    struct shared_decoding *next;
    uint64_t format_id;
    bool is_current; /* The output belongs to the current message. */
    struct codec_output output;
};

void shared_input_init(struct shared_input *shared)
{
    *shared = (struct shared_input){.scan = shared_scan_create()};
}

void shared_input_free(struct shared_input *shared)
{
    shared_input_forget_pipelines(shared);
    shared_scan_free(shared->scan);
    bytes_buffer_free(&shared->array.elements);
}

void shared_input_forget_pipelines(struct shared_input *shared)
{
    shared_scan_forget_readers(shared->scan);
    while (shared->decodings != NULL) {
        struct shared_decoding *decoding = shared->decodings;
        shared->decodings = decoding->next;
        codec_output_free(&decoding->output);
        free(decoding);
    }
}

void shared_input_begin(struct shared_input *shared)
{
    shared_scan_begin(shared->scan);
    shared->array.source = (struct text){0};
    for (struct shared_decoding *at = shared->decodings; at != NULL; at = at->next) at->is_current = false;
}

void pipeline_share_input(struct pipeline *p, struct shared_input *shared)
{
    p->input.shared = shared;
}

struct codec_output *shared_input_decoding(struct shared_input *shared, uint64_t format_id, bool *is_new)
{
    struct shared_decoding *decoding = shared->decodings;
    while (decoding != NULL && decoding->format_id != format_id) decoding = decoding->next;
    if (decoding == NULL) {
        decoding = mem_alloc(sizeof *decoding);
        *decoding = (struct shared_decoding){.next = shared->decodings, .format_id = format_id};
        shared->decodings = decoding;
    }
    *is_new = !decoding->is_current;
    decoding->is_current = true;
    return &decoding->output;
}

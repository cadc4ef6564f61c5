/* Passes arbitrary bytes to pipeline_input as an MQTT payload, for every kind of source. Each event must have exactly
 * one outcome, built outputs must be valid JSON, and the resulting state must be restorable. */
#include "common/json/scan.h"
#include "common/vpl/program/program.h"
#include "common/engine/pipeline.h"

#define START_MS UINT64_C(1772359203123)
#define CONNECTOR "connector Mq = mqtt(host: \"h\")\n"
/* A repeated payload takes the scanner's fast path for known shapes and finds existing state. */
#define REPEATS 3u

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static const char *const programs[] = {
    CONNECTOR "stream In = A.from(Mq, topic: \"in\", dead_letter: \"rejected\", sequence: \"n\")\n"
              "stream Filter = In.where(v > 1 or k == \"a\").to(Mq, topic: \"out/${k}\")\n"
              "stream Fields = In.emit(v, w: o.w[1], text: to_string(o), at: timestamp)\n"
              "stream Unique = In.distinct().emit()\n"
              "stream Last = In.partition_by(k).debounce(1s)\n"
              "stream Stats = In.window(2).aggregate(s: sum(v), m: median(v), c: collect(o), u: count_distinct(v))\n"
              "stream Pair = A as a -> B where k == a.k as b .within(1s)\n",

    CONNECTOR "stream Objects = A.from(Mq, topic: \"in\", type: \"kind\").changed().emit()\n"
              "stream Values = B.from(Mq, topic: \"in\", format: \"value\").debounce(1s).emit(value)\n",

    CONNECTOR "stream Timed = A.from(Mq, topic: \"in\", time: ts, allowed_lateness: 2s, idle: "
              "null).partition_by(k).window(1s).emit()\n",
};

static void on_output(void *self, const struct pipeline_output *output)
{
    struct scan_value value;
    struct text payload = text_slice((const char *)output->payload.data, output->payload.length);
    (void)self;
    INVARIANT(output->is_original || scan_document(payload, &value) == SCAN_OK);
}

/* Each program is compiled once. Each input gets new pipelines, so that a failure is reproducible from one file. */
static struct pipeline *create_pipeline(size_t index)
{
    static struct program *compiled[ARRAY_COUNT(programs)];
    struct vpl_options options = {.mode = VPL_SIMULATE};
    struct diag_list why = {0};
    struct pipeline *p = NULL;
    int rc = compiled[index] != NULL ? 0 : vpl_compile(&compiled[index], text_of(programs[index]), &options, &why);
    if (rc == 0) rc = pipeline_create(&p, compiled[index], &(struct pipeline_options){.on_output = on_output}, &why);
    INVARIANT(rc == 0);
    diag_list_free(&why);
    return p;
}

static void feed_payload(struct pipeline *p, struct bytes payload)
{
    struct pipeline_result result;
    uint64_t events = REPEATS, outcomes = 0;
    for (uint32_t i = 0; i < REPEATS; i++) {
        pipeline_input(p, 0, TEXT("in"), payload, START_MS + i, &result);
        for (; result.has_more; events++) pipeline_next(p, &result);
        pipeline_batch_end(p);
    }
    for (uint32_t i = 0; i < PIPELINE_OUTCOMES; i++) outcomes += pipeline_counters(p)->events_by_outcome[i];
    INVARIANT(pipeline_counters(p)->events_in == events && outcomes == events);
}

static void check_state_restores(struct pipeline *p)
{
    struct bytes_buffer state = {0};
    pipeline_write_state(p, &state);
    int rc = pipeline_replace_state(p, bytes_of(state.data, state.length));
    INVARIANT(rc == 0);
    bytes_buffer_free(&state);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    for (size_t i = 0; i < ARRAY_COUNT(programs); i++) {
        struct pipeline *p = create_pipeline(i);
        feed_payload(p, bytes_of(data, size));
        check_state_restores(p);
        pipeline_flush(p);
        pipeline_free(p);
    }
    return 0;
}

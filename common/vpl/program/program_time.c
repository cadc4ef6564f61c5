/* Orders streams from upstream to downstream, and follows window results through them. */
#include "common/vpl/program/program_time.h"

#include "common/base/mem.h"

/* ---- Stream order ---- */
/* The recursion is bounded because the checker limits the length of stream chains and rejects cycles. */
static void append_stream(const struct program *program, uint32_t index, bool *is_listed, uint32_t **next)
{
    const struct program_stream *stream = &program->streams[index];
    if (is_listed[index]) return;
    is_listed[index] = true;
    for (uint32_t i = 0; i < stream->inputs_count; i++)
        if (stream->inputs[i].kind == PROGRAM_INPUT_STREAM)
            append_stream(program, stream->inputs[i].stream, is_listed, next);
    *(*next)++ = index;
}

uint32_t *program_stream_order(const struct program *program)
{
    uint32_t *order = mem_zalloc_array(program->streams_count + 1, sizeof *order), *next = order;
    bool *is_listed = mem_zalloc_array(program->streams_count + 1, sizeof *is_listed);
    for (uint32_t i = 0; i < program->streams_count; i++) append_stream(program, i, is_listed, &next);
    free(is_listed);
    return order;
}

/* ---- Operators ---- */
bool program_measures_silence(const struct program_operator *op)
{
    /* Early results continue during an outage. */
    if (op->kind == OPERATOR_WINDOW && op->window->kind == PROGRAM_WINDOW_LATEST) return op->window->early == 0;
    return op->kind == OPERATOR_DEBOUNCE || op->kind == OPERATOR_ALARM ||
           (op->kind == OPERATOR_MATCH && op->match->is_absence) ||
           (op->kind == OPERATOR_JOIN && op->join->is_outer && !op->join->pairs_windows) ||
           (op->kind == OPERATOR_WINDOW && op->window->kind == PROGRAM_WINDOW_SESSION);
}

bool program_forwards_window(const struct program_operator *op)
{
    return op->kind != OPERATOR_UNNEST || op->element_time == NULL;
}

/* True if the operator can hold an input and use it in a later output. */
static bool may_delay(const struct program_operator *op)
{
    if (op->kind == OPERATOR_WINDOW) return op->window->kind != PROGRAM_WINDOW_ALL && !op->window->is_trailing;
    return op->kind == OPERATOR_DEBOUNCE || op->kind == OPERATOR_THROTTLE || op->kind == OPERATOR_DELAY ||
           op->kind == OPERATOR_MATCH || op->kind == OPERATOR_ALARM;
}

/* ---- Joins of windows ---- */
static bool has_same_boundaries(const struct program_window *a, const struct program_window *b)
{
    const struct period *x = &a->period, *y = &b->period;
    return a->length == b->length && x->length_ms == y->length_ms && x->months == y->months &&
           x->offset_ms == y->offset_ms && x->zone == y->zone;
}

/* Returns the window whose results all inputs of the stream deliver, or NULL. `windows` is indexed by stream. */
static const struct program_window *input_window(const struct program_stream *stream,
                                                 const struct program_window *const *windows)
{
    const struct program_window *common = NULL;
    for (uint32_t i = 0; i < stream->inputs_count && !program_is_table_input(stream, i); i++) {
        const struct program_input *input = &stream->inputs[i];
        const struct program_window *window = input->kind == PROGRAM_INPUT_STREAM ? windows[input->stream] : NULL;
        if (window == NULL || (common != NULL && !has_same_boundaries(common, window))) return NULL;
        common = window;
    }
    return common;
}

/* Returns the window to which every output of the operator belongs, or NULL. */
static const struct program_window *output_window(const struct program_operator *op, const struct program_window *input)
{
    if (op->kind == OPERATOR_WINDOW && op->window->kind == PROGRAM_WINDOW_TIME)
        return op->window->is_from_first ? NULL : op->window;
    return program_forwards_window(op) && !may_delay(op) ? input : NULL;
}

void program_pair_windows(struct program *program)
{
    uint32_t *order = program_stream_order(program);
    const struct program_window **windows = mem_zalloc_array(program->streams_count + 1, sizeof(void *));
    for (uint32_t s = 0; s < program->streams_count; s++) {
        const struct program_stream *stream = &program->streams[order[s]];
        const struct program_window *window = input_window(stream, windows);
        for (uint32_t i = 0; i < stream->operators_count; i++) {
            /* The join is still writable, because the program has not been published. */
            struct program_join *join = (struct program_join *)(uintptr_t)stream->operators[i].join;
            if (join != NULL && window != NULL) {
                join->pairs_windows = true;
                join->length_ms = 0;
            }
            window = output_window(&stream->operators[i], window);
        }
        windows[order[s]] = window;
    }
    free(windows);
    free(order);
}

/* Stores the positions of a log source in the state of its pipeline. */
#include "worker/connectors/log/log_positions.h"

#include "common/base/mem.h"

#define HAS_FINGERPRINT (1u << 31) /* Set in the saved length of a filter if a struct log_fingerprint follows it. */

void log_positions_add(struct log_positions *positions, struct text filter, struct log_mark mark)
{
    positions->items = mem_realloc_array(positions->items, positions->count + 1, sizeof *positions->items);
    positions->items[positions->count++] =
        (struct log_position){.filter = mem_strndup(filter.data, filter.length), .mark = mark};
}

void log_positions_assign(struct log_positions *positions, const struct log_positions *from)
{
    log_positions_free(positions);
    for (uint32_t i = 0; i < from->count; i++) {
        log_positions_add(positions, text_of(from->items[i].filter), from->items[i].mark);
        positions->items[i].fingerprint = from->items[i].fingerprint;
    }
}

void log_positions_save(const struct log_positions *positions, struct bytes_buffer *out)
{
    for (uint32_t i = 0; i < positions->count; i++) {
        const struct log_position *position = &positions->items[i];
        uint32_t length = (uint32_t)strlen(position->filter);
        bytes_buffer_append(out, &position->mark, sizeof position->mark);
        bool has_fingerprint = position->fingerprint.next > 0;
        bytes_buffer_append(out, &(uint32_t){length | (has_fingerprint ? HAS_FINGERPRINT : 0)}, sizeof length);
        bytes_buffer_append(out, position->filter, length);
        if (has_fingerprint) bytes_buffer_append(out, &position->fingerprint, sizeof position->fingerprint);
    }
}

void log_positions_free(struct log_positions *positions)
{
    for (uint32_t i = 0; i < positions->count; i++) free(positions->items[i].filter);
    free(positions->items);
    *positions = (struct log_positions){0};
}

/* ---- The progress of a channel ---- */

const struct log_positions *log_positions_of(const struct progress *progress)
{
    return (const void *)progress;
}

static struct progress *create(void)
{
    return mem_zalloc(sizeof(struct log_positions));
}

/* Every connection seeks to these positions, so no input is a redelivery. */
static bool advance(struct progress *progress, const struct connection_message *message)
{
    const struct log_positions *positions = log_positions_of(progress);
    if (message->position.partition < positions->count)
        positions->items[message->position.partition].mark.next = message->position.offset + 1;
    return true;
}

static void on_connected(struct progress *progress UNUSED)
{
}

static void trim(struct progress *progress UNUSED, uint64_t unconfirmed_count UNUSED)
{
}

static void save(const struct progress *progress, struct bytes_buffer *out)
{
    log_positions_save(log_positions_of(progress), out);
}

static bool load(struct progress *progress, struct bytes saved)
{
    struct log_positions *positions = (void *)progress;
    log_positions_free(positions);
    while (saved.length > 0) {
        struct log_mark mark;
        struct bytes filter;
        uint32_t length;
        if (!bytes_take(&saved, &mark, sizeof mark) || !bytes_take(&saved, &length, sizeof length) ||
            !bytes_cut(&saved, length & ~HAS_FINGERPRINT, &filter))
            return false;
        log_positions_add(positions, text_slice((const char *)filter.data, filter.length), mark);
        struct log_fingerprint *fingerprint = &positions->items[positions->count - 1].fingerprint;
        if ((length & HAS_FINGERPRINT) && !bytes_take(&saved, fingerprint, sizeof *fingerprint)) return false;
    }
    return true;
}

static void free_progress(struct progress *progress)
{
    log_positions_free((void *)progress);
    free(progress);
}

const struct progress_ops log_progress_ops = {.create = create,
                                              .advance = advance,
                                              .on_connected = on_connected,
                                              .trim = trim,
                                              .save = save,
                                              .load = load,
                                              .free = free_progress};

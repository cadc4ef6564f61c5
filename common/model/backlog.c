/* Estimates how a backlog will develop, and describes it. */
#include "common/model/backlog.h"

#include <inttypes.h>

#define TREND_MS 30000u
#define STALL_MS 5000u
#define ESTIMATE_MAX_MS (365 * 86400000.0) /* A slower change counts as none. */

/* ---- Estimates ---- */

void backlog_trend_add(struct backlog_trend *trend, uint64_t bytes, uint32_t interval_ms)
{
    trend->stalled_ms = trend->bytes_per_ms < 0 && bytes >= trend->bytes ? trend->stalled_ms + interval_ms : 0;
    if (trend->stalled_ms >= STALL_MS) {
        trend->bytes_per_ms = 0;
        trend->samples = 1;
    }
    if (trend->samples > 0) {
        uint64_t measured_ms = trend->samples * interval_ms;
        double change = (double)bytes - (double)trend->bytes, expected = trend->bytes_per_ms * interval_ms;
        trend->bytes_per_ms += (change - expected) / (double)(measured_ms < TREND_MS ? measured_ms : TREND_MS);
    }
    trend->bytes = bytes;
    trend->samples++;
}

/* Returns the time in which `bytes` pass at this rate, or 0 if they never do. */
static uint64_t time_for(uint64_t bytes, double bytes_per_ms)
{
    if (bytes == 0 || bytes_per_ms * ESTIMATE_MAX_MS < (double)bytes) return 0;
    double ms = (double)bytes / bytes_per_ms;
    return ms < 1 ? 1 : (uint64_t)(ms + 0.5);
}

void backlog_estimate(struct backlog *backlog, const struct backlog_trend *trend, struct buffer_usage buffer)
{
    /* Discards keep a full buffer slightly below its capacity, so the percentage is rounded up there. */
    bool is_full = buffer.used_bytes >= buffer.capacity_bytes - buffer.capacity_bytes / 100;
    uint64_t free_bytes = is_full ? 0 : buffer.capacity_bytes - buffer.used_bytes;
    backlog->buffer_percent = is_full ? 100 : 100 * buffer.used_bytes / buffer.capacity_bytes;
    backlog->full_in_ms = trend->bytes_per_ms > 0 ? time_for(free_bytes, buffer.bytes_per_ms) : 0;
    backlog->caught_up_in_ms = is_full ? 0 : time_for(backlog->bytes, -trend->bytes_per_ms);
}

/* ---- Descriptions ---- */

struct unit {
    const char *name;
    uint64_t size, from; /* The unit is used for values of at least `from`. */
};

static const struct unit durations[] = {
    {"days", 86400000, 2 * 86400000}, {"h", 3600000, 2 * 3600000}, {"min", 60000, 2 * 60000}, {"s", 1000, 0}};
static const struct unit sizes[] = {{"GiB", UINT64_C(1) << 30, UINT64_C(10) << 30},
                                    {"MiB", 1 << 20, 10 << 20},
                                    {"KiB", 1 << 10, 10 << 10},
                                    {"bytes", 1, 0}};

static void append_amount(struct text_builder *out, const char *prefix, uint64_t value, const struct unit *unit)
{
    while (value < unit->from) unit++;
    uint64_t rounded = (value + unit->size / 2) / unit->size;
    text_append_format(out, "%s%" PRIu64 " %s", prefix, rounded == 0 && value > 0 ? 1 : rounded, unit->name);
}

void backlog_append_summary(struct text_builder *out, const struct backlog *backlog)
{
    bool is_one = backlog->records == 1;
    text_append_format(out, "%" PRIu64 " %s%s", backlog->records, backlog->connector == NULL ? "input" : "output",
                       is_one ? "" : "s");
    append_amount(out, " (", backlog->bytes, sizes);
    append_amount(out, is_one ? ") is queued for " : ") are queued, the oldest for ", backlog->age_ms, durations);
    if (backlog->caught_up_in_ms > 0 && backlog->peak_records > backlog->records) {
        text_append_format(out, "; catching up, %" PRIu64 "%% done",
                           100 * (backlog->peak_records - backlog->records) / backlog->peak_records);
        append_amount(out, ", about ", backlog->caught_up_in_ms, durations);
        text_append_cstr(out, " left");
        return;
    }
    text_append_format(out, "; the buffer is %" PRIu64 "%% full", backlog->buffer_percent);
    if (backlog->full_in_ms > 0) append_amount(out, " and lasts about ", backlog->full_in_ms, durations);
}

/* ---- JSON ---- */

static void field_estimate(struct json_writer *w, const char *key, uint64_t ms)
{
    json_put_key(w, key);
    if (ms == 0)
        json_put_null(w);
    else
        json_put_u64(w, ms);
}

void backlog_write_list(struct json_writer *w, const struct backlog *backlogs, uint32_t count)
{
    if (count == 0) return;
    json_field_array(w, "backlogs");
    for (const struct backlog *backlog = backlogs; backlog < backlogs + count; backlog++) {
        OWNED(text_builder) summary = {0};
        backlog_append_summary(&summary, backlog);
        json_begin_object(w);
        json_field_cstr(w, "connector", backlog->connector);
        json_field_u64(w, "records", backlog->records);
        json_field_u64(w, "bytes", backlog->bytes);
        json_field_u64(w, "age_ms", backlog->age_ms);
        json_field_u64(w, "peak_records", backlog->peak_records);
        json_field_u64(w, "buffer_percent", backlog->buffer_percent);
        field_estimate(w, "full_in_ms", backlog->full_in_ms);
        field_estimate(w, "caught_up_in_ms", backlog->caught_up_in_ms);
        json_field_text(w, "summary", text_builder_view(&summary));
        json_end_object(w);
    }
    json_end_array(w);
}

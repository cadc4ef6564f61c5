/* Repairs topics and lines that are not UTF-8, and events that were stored without their fields. */
#include "common/engine/release_0_5_0.h"

#include "common/base/topic.h"
#include "common/engine/operators/retained_event.h"
#include "common/engine/operators/row_versions.h"
#include "common/engine/time/ordering.h"

/* The topic must equal that of later messages, or an empty payload would not delete the row. */
static void repair_topic(struct pipeline *p, struct stage *stage, struct retained *topic)
{
    if (topic->kind != VALUE_STRING || text_is_utf8(retained_text(topic))) return;
    OWNED(text_builder) escaped = {0};
    topic_append_escaped(&escaped, retained_text(topic));
    retained_set(&stage->store.pool, topic, &p->vm.work, value_string(text_builder_view(&escaped)));
}

static void repair_point(struct pipeline *p, struct stage *stage, struct retained *values)
{
    const struct retained *source = &values[RETAINED_EVENT_SOURCE];
    if (source->kind != VALUE_ARRAY || source->form == RETAINED_LIST) return;
    struct bytes in = bytes_of(retained_buffer(source), source->length);
    struct value line;
    uint32_t count;
    bool has_line = bytes_take(&in, &count, sizeof count) && in.length > 0 && in.data[0] == VALUE_STRING &&
                    value_read(&p->vm.work, &in, &line);
    if (has_line && !text_is_utf8(value_text(line))) retained_event_set_point(p, stage, values, value_text(line));
}

static void repair_event(struct pipeline *p, struct stage *stage, struct retained *values)
{
    if (values[RETAINED_EVENT_TYPE].kind == VALUE_NULL) return; /* No event is stored. */
    if (values[RETAINED_EVENT_TEXT].kind == VALUE_NULL)
        retained_set(&stage->store.pool, &values[RETAINED_EVENT_TEXT], &p->vm.work, value_map(NULL, 0));
    repair_topic(p, stage, &values[RETAINED_EVENT_TOPIC]);
    repair_point(p, stage, values);
}

static bool has_event_in_head(const struct stage *stage)
{
    return stage->class == &alarm_class || stage->class == &debounce_class || stage->class == &throttle_class ||
           stage->class == &delay_class || ordering_is_buffer(stage) || stage->timing.has_departures;
}

void release_0_5_0_repair(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    if (has_event_in_head(stage)) {
        repair_event(p, stage, cell->head);
    } else if (stage->class == &window_class && !stage->op->window->has_aggregate) {
        for (uint32_t i = 0; i < cell->rows_count; i++) repair_event(p, stage, cell_row(&stage->store, cell, i));
    } else if (stage->class == &lookup_class) {
        for (uint32_t i = 0; i <= cell->rows_count; i++)
            repair_topic(p, stage, &versions_get(&stage->store, cell, i)[ROW_TOPIC]);
    }
}

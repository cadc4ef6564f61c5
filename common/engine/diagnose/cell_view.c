/* Writes the values and events of a cell as JSON. See cell_view.h. */
#include "common/engine/diagnose/cell_view.h"

#include "common/engine/operators/retained_event.h"

#define VALUE_BYTES_MAX (16u << 10)
#define COPY_BYTES_MAX (2u << 20)

void inspect_put_json(struct json_writer *w, struct text json)
{
    OWNED(text_builder) nested = {0};
    struct json *parsed = NULL;
    /* The brackets stand for the depth of the enclosing document. */
    text_append_format(&nested, "[[[[[[%.*s]]]]]]", TEXT_ARGS(json));
    if (json_parse(&parsed, text_builder_view(&nested), NULL) == 0 && strpbrk(nested.data, "\r\n") == NULL)
        json_put_raw(w, json);
    else
        json_put_text(w, json);
    json_free(parsed);
}

bool cell_view_begin_row(struct cell_view *view)
{
    if (view->rows_shown == INSPECT_ROWS_MAX) {
        view->rows_omitted++;
        return false;
    }
    view->rows_shown++;
    json_begin_object(view->w);
    return true;
}

uint32_t cell_view_limit_rows(struct cell_view *view)
{
    uint32_t count = view->cell->rows_count < INSPECT_ROWS_MAX ? view->cell->rows_count : INSPECT_ROWS_MAX;
    view->rows_omitted += view->cell->rows_count - count;
    return count;
}

void cell_view_put_short_value(struct json_writer *w, struct value value, size_t bytes_max)
{
    OWNED(text_builder) json = {0};
    struct value_text_limits limits = {.depth = VALUE_DEPTH_MAX, .length = bytes_max};
    if (value_append_json(&json, value, limits) && json.length <= bytes_max)
        inspect_put_json(w, text_builder_view(&json));
    else
        json_put_cstr(w, CELL_VIEW_TOO_LARGE);
}

void cell_view_put_value(struct json_writer *w, struct value value)
{
    cell_view_put_short_value(w, value, VALUE_BYTES_MAX);
}

void cell_view_value(const struct cell_view *view, const char *name, struct value value)
{
    json_put_key(view->w, name);
    cell_view_put_value(view->w, value);
}

void cell_view_time(const struct cell_view *view, const char *name, int64_t ms)
{
    cell_view_value(view, name,
                    clock_is_valid(ms) ? (struct value){.kind = VALUE_TIMESTAMP, .integer = ms} : value_null());
}

void cell_view_fields(const struct cell_view *view, const struct event *event)
{
    OWNED(text_builder) json = {0};
    json_put_key(view->w, "values");
    if (event != NULL && event_append_fields(&view->p->vm.work, event, &json) && json.length <= VALUE_BYTES_MAX)
        inspect_put_json(view->w, text_builder_view(&json));
    else
        json_put_cstr(view->w, CELL_VIEW_TOO_LARGE);
    work_record(&view->p->vm.work, json.length);
}

void cell_view_value_row(struct cell_view *view, const char *name, struct value value)
{
    if (!cell_view_begin_row(view)) return;
    cell_view_value(view, name, value);
    json_end_object(view->w);
}

void cell_view_event_row(struct cell_view *view, const struct retained *values)
{
    struct event event;
    if (values[RETAINED_EVENT_TYPE].kind == VALUE_NULL || !cell_view_begin_row(view)) return;
    bool is_read = values[RETAINED_EVENT_TEXT].length <= VALUE_BYTES_MAX && retained_event_get(view->p, values, &event);
    cell_view_time(view, "time", values[RETAINED_EVENT_TIME].integer);
    cell_view_fields(view, is_read ? &event : NULL);
    json_end_object(view->w);
}

struct value cell_view_stored(const struct cell_view *view, const struct retained *value)
{
    if (value->length > VALUE_BYTES_MAX) return value_string(TEXT(CELL_VIEW_TOO_LARGE));
    return retained_get_field(value, &view->p->vm.work);
}

struct value cell_view_captured(const struct cell_view *view, const struct program_capture *captures, uint32_t count,
                                uint32_t step, const struct retained *values)
{
    for (uint32_t i = 0; i < count; i++) {
        bool is_event = captures[i].kind == PROGRAM_CAPTURE_SOURCE || captures[i].kind == PROGRAM_CAPTURE_EVENT;
        if (is_event && captures[i].step == step && values[i].kind == VALUE_MAP)
            return cell_view_stored(view, &values[i]);
    }
    return value_null();
}

/* ---- Copying a cell ---- */

/* Adds the size of the values to *bytes. Stops early above COPY_BYTES_MAX. */
static void measure(const struct retained *values, uint32_t count, size_t *bytes)
{
    for (const struct retained *value = values; value < values + count; value++) {
        *bytes += sizeof *value + value->length;
        for (uint32_t i = 0; value->form == RETAINED_LIST && i < value->length && *bytes <= COPY_BYTES_MAX; i++)
            measure(retained_list_item(value, i), 1, bytes);
    }
}

struct cell *cell_view_copy(const struct cell_view *view, struct stage *copy)
{
    OWNED(bytes_buffer) written = {0};
    struct store store = view->stage->store;
    store.losses = NULL;
    store.layout.budget = NULL;
    *copy = *view->stage;
    store_init(&copy->store, &store.layout, store.seed);

    size_t bytes = view->cell->rows_count * store.row_bytes;
    measure(view->cell->head, store.layout.head.values, &bytes);
    for (uint32_t i = 0; i < view->cell->rows_count && bytes <= COPY_BYTES_MAX; i++)
        measure(cell_row(&store, view->cell, i), store.layout.row.values, &bytes);
    work_record(&view->p->vm.work, bytes);
    if (bytes > COPY_BYTES_MAX) return NULL;

    store_write_cells(&store, &view->cell, 1, &written);
    struct bytes in = bytes_buffer_view(&written);
    return store_read(&copy->store, &in) == 0 ? copy->store.cells[0] : NULL;
}

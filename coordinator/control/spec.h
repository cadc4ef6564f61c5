/* The specification of a pipeline group: read from JSON with exact complaints, defaults filled in, written in one normal form.
 * Two specs are the same when their normal forms are equal bytes. Programs (VPL) are compiled by the caller, not here. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/diag.h"
#include "common/json/value.h"
#include "coordinator/control/fields.h"

struct label {                /* also one parameter of a connector */
    char *key;
    char *value;
};
struct label_list {           /* sorted by key, keys unique */
    struct label *items;
    uint32_t count;
};

struct spec_pipeline {
    char *name;
    char *source;
    char *worker_affinity;             /* NULL: none */
    struct label_list worker_selector;
    uint32_t replicas;                 /* from 1 */
    char *partition_key;               /* NULL: none */
    char *state_disk;                  /* "lazy", "sync", "off"; NULL: as its worker likes */
};

struct spec_route {
    char *from_pipeline;               /* a name or "_external" */
    char *to_pipeline;
    struct text_list event_types;      /* "A", "A*" or "*" */
};

struct spec {                          /* owned; spec_free */
    char *name;
    struct { struct spec_pipeline *items; uint32_t count; } pipelines;
    struct { struct spec_route *items; uint32_t count; } routes;
    char *dead_letter_connector;       /* NULL: no dead letter */
    char *dead_letter_topic;
};

/* `path_name` is the name in the URL of a PUT, or NULL: then `name` is required. The caller owns *out. Unknown fields are
 * dropped (spec_check_fields refuses them). On failure `why` gets one sentence:
 * ERR_TYPE     a field is missing or of the wrong JSON type (400 invalid_request)
 * ERR_INVALID  well-typed but wrong in content (422 invalid_spec)
 * ERR_TOO_BIG  over a limit of section 1.4 (422 invalid_spec) */
MUST_CHECK int spec_parse(struct spec **out, const struct json *body, const char *path_name, struct text_builder *why);
/* Of a command or a snapshot: without limits and rules, which may have been others when it was accepted. Fails only for what is no spec at all. */
MUST_CHECK int spec_read_stored(struct spec **out, const struct json *body);
/* ERR_INVALID with a sentence: a field that no specification has. For what people send, not for what is stored. */
MUST_CHECK int spec_check_fields(const struct json *body, struct text_builder *why);
/* The normal form, one JSON object: every field, defaults included, labels sorted. */
void spec_write(struct text_builder *out, const struct spec *spec);
struct spec *spec_of_normal_form(struct text normal);          /* what spec_write wrote; the caller owns it */
void spec_write_route(struct json_writer *w, const struct spec_route *route);     /* as it stands in a spec */
bool spec_equal(const struct spec *a, const struct spec *b);
/* How many instances it asks for. */
uint32_t spec_instances(const struct spec *spec);
const struct spec_pipeline *spec_pipeline_find(const struct spec *spec, struct text name);    /* NULL if missing */
/* Appends `px`, or `py#1` when the pipeline has several replicas. */
void spec_instance_name(struct text_builder *out, const struct spec_pipeline *pipeline, uint32_t replica);
/* "A" matches A, "A*" what begins with A, "*" everything. */
bool spec_event_type_matches(const char *pattern, struct text event_type);
void spec_free(struct spec *spec);                                                             /* NULL allowed */

/* ---- labels, also used for parameters ---- */
const char *label_get(const struct label_list *labels, const char *key);      /* NULL if missing */
/* Does `labels` hold every pair of `selector`? */
bool labels_match(const struct label_list *labels, const struct label_list *selector);
void labels_sort(struct label_list *labels);
bool labels_equal(const struct label_list *a, const struct label_list *b);
void labels_free(struct label_list *labels);
const struct fields *label_fields(void);

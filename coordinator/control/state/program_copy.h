/* Copies and views of a program, meaning a pipeline definition together with its connector settings. An instance holds
 * a copy only while it differs from its group's active version or uses older connector settings. The source of a move
 * also holds one if the target gets a different program. */
#pragma once

#include "coordinator/control/state/connector_spec.h"
#include "coordinator/control/state/spec.h"

struct connector_list {
    struct connector_spec *items;
    uint32_t count;
};

struct program_copy { /* Owned by an instance. */
    struct spec_pipeline pipeline;
    struct text_list connectors; /* Names of the cluster connectors that the program uses. */
    char *dead_letter_connector; /* May be NULL. */
    char *dead_letter_topic;
    struct connector_list contents; /* Older connector settings that override the stored ones. */
    uint32_t version; /* Group version at the time of assignment. */
    bool is_draining; /* The replica has unsubscribed. */
};

struct program_list {
    struct program_copy *items;
    uint32_t count;
};

struct program_view { /* A borrowed view with the same fields as program_copy. */
    const struct spec_pipeline *pipeline;
    const struct text_list *connectors;
    const char *dead_letter_connector;
    const char *dead_letter_topic;
    const struct connector_list *contents; /* NULL if the stored settings apply to all connectors. */
    uint32_t version;
    bool is_draining;
};

struct program_view program_view_of(const struct program_copy *program);
/* Returns a view of the pipeline at index `at`. `connectors` has one list per pipeline. */
struct program_view program_view_in(const struct spec *spec, const struct text_list *connectors, uint32_t at);
/* Compares pipeline definitions and connector names, but not connector settings. */
bool program_views_equal(struct program_view a, struct program_view b);
bool program_view_uses(struct program_view view, const char *connector);
struct program_copy *program_copy_of(struct program_view view);
void program_copy_free(struct program_copy *program); /* Accepts NULL. */

void program_list_free(struct program_list *list);

/* Returns NULL if not found. */
const struct connector_spec *connector_list_find(const struct connector_list *list, const char *name);
/* Adds a copy unless the name is already in the list. */
void connector_list_add(struct connector_list *list, const struct connector_spec *spec);
void connector_list_remove(struct connector_list *list, const char *name);

const struct fields *program_copy_fields(void);

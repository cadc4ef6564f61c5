/* What an instance runs, apart from the active spec of its group: the program of an older version that it has not left yet, or an
 * older content of a connector. Only instances that differ from the active version hold one, and so does the source of a move whose target gets
 * another program. */
#pragma once

#include "coordinator/control/connector_spec.h"
#include "coordinator/control/spec.h"

struct connector_list {
    struct connector_spec *items;
    uint32_t count;
};

struct program_copy {                       /* owned by its instance */
    struct spec_pipeline pipeline;
    struct text_list connectors;       /* cluster connectors it uses */
    char *dead_letter_connector;       /* NULL: none */
    char *dead_letter_topic;
    struct connector_list contents;    /* of those whose stored content is newer than what it runs with */
    uint32_t version;                  /* of the group, when it was assigned */
    bool is_draining;                  /* it has given up its subscriptions */
};

struct program_list {
    struct program_copy *items;
    uint32_t count;
};

struct program_view {                  /* the same without owning it */
    const struct spec_pipeline *pipeline;
    const struct text_list *connectors;
    const char *dead_letter_connector;
    const char *dead_letter_topic;
    const struct connector_list *contents;       /* NULL: all as they are stored */
    uint32_t version;
    bool is_draining;
};

struct program_view program_view_of(const struct program_copy *program);
/* Of pipeline `at` of a spec with the connectors that its programs use. */
struct program_view program_view_in(const struct spec *spec, const struct text_list *connectors, uint32_t at);
/* Names and texts alone, not the contents of connectors. */
bool program_views_equal(struct program_view a, struct program_view b);
bool program_view_uses(struct program_view view, const char *connector);
/* The contents of connectors too, and what is draining is not the same as what is not. */
bool program_views_same(struct program_view a, struct program_view b);
struct program_copy *program_copy_of(struct program_view view);
void program_copy_free(struct program_copy *program);                                /* NULL allowed */

/* Oldest first, each program once. Above count_max (from 2) the second oldest goes: what ran before all of them is the surest. */
void program_list_add(struct program_list *list, struct program_copy *program, uint32_t count_max);          /* takes it */
void program_list_free(struct program_list *list);

const struct connector_spec *connector_list_find(const struct connector_list *list, const char *name);       /* NULL: missing */
void connector_list_add(struct connector_list *list, const struct connector_spec *spec);                     /* unless the name is there */

const struct fields *program_copy_fields(void);

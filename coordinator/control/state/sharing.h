/* Queries on shared feeds (docs/internals/feeds.md).
 *
 * A carrier is a hidden instance with a generated program. It has the broker session, the state copies, the standby and
 * the placement. Its members are the user's pipelines. They run wherever the carrier runs. A pipeline without a
 * carrier is a solo. An instance never changes between these three roles. Users never see a carrier's name, so its
 * events and conditions are reported for its members. */
#pragma once

#include "common/json/value.h"
#include "coordinator/control/state/state.h"

/* Iterates over the user's pipelines that an entry of a worker's lists stands for: the members of a carrier, or else
 * the instance itself. Start with *at = 0. Returns NULL at the end. */
struct instance *sharing_next_pipeline(const struct instance *host, uint32_t *at);
/* Writes the names of a carrier's pipelines as the field "members". Writes nothing for NULL or a solo. */
void sharing_put_members(struct json_writer *w, const struct instance *host);
/* True if a move of the solo or carrier can lose inputs, because of a clean session or QoS 0. */
bool sharing_has_volatile_inputs(const struct instance *host);
uint32_t sharing_count_pipelines(const struct worker *worker); /* Counts the members in place of each carrier. */
/* True if the feed keeps the member's state and inputs. See run_feed.members. */
bool sharing_is_listed(const struct instance *member);
/* Returns the pipeline's instance if it has exactly one that is not being removed, otherwise NULL. */
struct instance *sharing_only_instance(const struct group *group, const char *pipeline);

/* Returns the setting that keeps two pipelines from using one session, such as "QoS", or NULL. Ignores their filters
 * and feed names. */
const char *sharing_difference(const struct spec_pipeline *a, const struct spec_pipeline *b);
/* True if two MQTT filters have common topics, but neither covers the other. They need separate sessions. */
bool sharing_overlaps_partly(const char *a, const char *b);
/* Returns a parameter of a cluster connector that `next` changes although a shared feed depends on it, or NULL. Such a
 * parameter is a default of .from, so only a compilation shows its effect. */
const char *sharing_fixed_param(const struct control *c, const struct connector_spec *next);

/* Returns the program that the carrier needs for its members, which the caller owns. Returns NULL if all members are
 * being removed. The program contains the settings of its cluster connector. */
struct program_copy *sharing_carrier_program(const struct control *c, const struct instance *carrier);
void sharing_append_string(struct text_builder *out, struct text value); /* Appends a VPL string literal. */

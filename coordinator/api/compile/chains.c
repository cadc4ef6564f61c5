/* Follows the topics upstream from the rules that count. */
#include "coordinator/api/compile/chains.h"

#include "common/base/mem.h"
#include "common/vpl/program/feedback.h"

struct chain_topic {
    struct text filter, last_level;
    const struct chain_topic *next;
};
struct chain_link {
    const struct chain_topic *sources, *sinks;
    bool is_counted;
};

static void add_topic(struct arena *arena, const struct chain_topic **list, const struct program_connector *connector,
                      struct text filter, struct text last_level)
{
    if (!text_is(connector->kind, "mqtt") || filter.length == 0) return;
    struct chain_topic *topic = arena_alloc(arena, sizeof *topic);
    *topic = (struct chain_topic){arena_text(arena, filter), arena_text(arena, last_level), *list};
    *list = topic;
}

/* Repeating the row of a lookup table is harmless. */
static void add_stream(struct arena *arena, struct chain_link *link, const struct program *program,
                       const struct program_stream *stream)
{
    for (uint32_t i = 0; i < stream->inputs_count; i++) {
        const struct program_from *from = &stream->inputs[i].from;
        if (stream->inputs[i].kind != PROGRAM_INPUT_FROM) continue;
        const struct program_connector *connector = &program->connectors[from->connector];
        if (!from->is_table_only) add_topic(arena, &link->sources, connector, from->topic, TEXT(""));
        add_topic(arena, &link->sinks, connector, from->dead_letter, TEXT(""));
    }
    for (uint32_t i = 0; i < stream->operators_count; i++) {
        const struct program_sink *sink = &stream->operators[i].sink;
        if (stream->operators[i].kind != OPERATOR_TO) continue;
        OWNED(text_builder) filter = {0};
        feedback_append_filter(&filter, program, sink);
        add_topic(arena, &link->sinks, &program->connectors[sink->connector], text_builder_view(&filter),
                  feedback_last_level(program, sink));
    }
}

void chains_add(struct chains *chains, const struct program *program, bool is_counting)
{
    struct chain_link link = {.is_counted = is_counting};
    for (uint32_t i = 0; program != NULL && i < program->streams_count; i++)
        add_stream(&chains->arena, &link, program, &program->streams[i]);
    chains->links = mem_realloc_array(chains->links, chains->count + 1, sizeof link);
    chains->links[chains->count++] = link;
}

static bool reaches(const struct topic_syntax *topics, const struct chain_link *writer, const struct chain_link *reader)
{
    for (const struct chain_topic *sink = writer->sinks; sink != NULL; sink = sink->next)
        for (const struct chain_topic *source = reader->sources; source != NULL; source = source->next)
            if (feedback_may_match(topics, source->filter, sink->filter, sink->last_level)) return true;
    return false;
}

void chains_resolve(struct chains *chains)
{
    const struct topic_syntax *topics = connector_topic_syntax(TEXT("mqtt"));
    uint32_t *readers = arena_alloc(&chains->arena, (chains->count + 1) * sizeof *readers), count = 0;
    for (uint32_t i = 0; i < chains->count; i++)
        if (chains->links[i].is_counted) readers[count++] = i;
    while (count > 0) {
        const struct chain_link *reader = &chains->links[readers[--count]];
        for (uint32_t i = 0; i < chains->count; i++) {
            if (chains->links[i].is_counted || !reaches(topics, &chains->links[i], reader)) continue;
            chains->links[i].is_counted = true;
            readers[count++] = i;
        }
    }
}

bool chains_is_counted(const struct chains *chains, uint32_t index)
{
    return chains->links[index].is_counted;
}

void chains_free(struct chains *chains)
{
    arena_free(&chains->arena);
    free(chains->links);
    *chains = (struct chains){0};
}

/* Lists the rules of a folder, and queues the messages between them. */
#include "cli/local/site.h"

#include <stdio.h>

#include "cli/client/folders.h"
#include "cli/client/imports.h"
#include "cli/core/input.h"
#include "cli/ui/screen.h"

#define LOOP_TOPICS_SHOWN 4u

int site_list_rules(const char *folder, struct option_list *out)
{
    OWNED(option_list) programs = {0};
    OWNED(map) imported = {0};
    int rc = folders_list_programs(folder, &programs);
    if (rc != 0) return rc;
    for (size_t i = 0; i < programs.count; i++) imports_collect(programs.items[i], &imported);
    for (size_t i = 0; i < programs.count; i++)
        if (!input_set_has(&imported, programs.items[i])) option_list_add(out, text_of(programs.items[i]));
    if (out->count > 0) return 0;
    fprintf(stderr, "perun test: %s contains no rules (*.vpl)\n", folder);
    return ERR_NOT_FOUND;
}

void site_broker_publish(struct site_broker *broker, struct site_message message)
{
    message.topic = arena_text(&broker->arena, message.topic);
    message.payload = arena_text(&broker->arena, message.payload);
    message.metadata.headers = arena_text(&broker->arena, message.metadata.headers);
    message.hops = broker->current.hops + 1;
    bytes_buffer_append(&broker->messages, &message, sizeof message);
}

static void report_loop(const struct site_message *last, size_t count)
{
    OWNED(text_builder) topics = {0};
    for (size_t i = LOOP_TOPICS_SHOWN; i-- > 0;) text_append_format(&topics, " %.*s", TEXT_ARGS((last - i)->topic));
    screen_sanitize(&topics);
    fprintf(stderr,
            "the rules form a loop: it was stopped after %zu messages, the last of them on%s\n"
            "publish to a topic that no earlier rule of the chain reads, or stop repeated values with `.changed`\n"
            "if timers keep the loop running on purpose, start the events file with `# simulate: --end drop`\n",
            count, text_builder_cstr(&topics));
}

bool site_broker_next(struct site_broker *broker)
{
    broker->current = (struct site_message){0};
    if (broker->has_loop || broker->next == broker->messages.length / sizeof broker->current) return false;
    const struct site_message *message = (const struct site_message *)(void *)broker->messages.data + broker->next++;
    broker->has_loop = message->hops > SITE_HOPS_MAX || broker->next > SITE_MESSAGES_MAX;
    if (broker->has_loop)
        report_loop(message, broker->next - 1);
    else
        broker->current = *message;
    return !broker->has_loop;
}

void site_broker_clear(struct site_broker *broker)
{
    broker->messages.length = broker->next = 0;
    arena_reset(&broker->arena);
}

void site_broker_free(struct site_broker *broker)
{
    bytes_buffer_free(&broker->messages);
    arena_free(&broker->arena);
}

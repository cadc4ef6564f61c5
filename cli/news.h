/* Events of the history as sentences, in the words of the dashboard. */
#pragma once

#include "common/json/value.h"

/* Since that time of the API; INT64_MAX: it is none. */
int64_t news_age_ms(const char *at);
/* "4 s", "4 m", "2 h" */
void news_append_age(struct text_builder *out, const char *at);
/* False: it is a step of something else. One loss, move or deployment is one line. */
bool news_is_news(const struct json *event);
/* "energy/hall-b moved from w1 to w4: asked for, 4 ms". The events behind it in its list say what came of a loss. */
void news_append(struct text_builder *out, const struct json *event);

struct news_loss {
    const struct json *event;                /* worker_lost; borrowed */
    uint64_t moved;
    int64_t after_ms;                        /* the last of these ran again */
};
/* For each event behind the loss. */
void news_count_move(void *loss, const struct json *event);
/* ": connection closed by peer; its 2 pipelines ran elsewhere after 6 ms" */
void news_append_loss(struct text_builder *out, const struct news_loss *loss);

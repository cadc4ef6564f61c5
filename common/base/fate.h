/* What becomes of an input, as people are told it. Counters call all "passed" that an operator has taken in; who looks learns whether it came out, is
 * held, or gave a result that was stopped. */
#pragma once

#include "common/base/map.h"
#include "common/base/text.h"

enum fate { FATE_OUT, FATE_NO, FATE_SKIP, FATE_HELD, FATE_REJECTED, FATE_FAILED, FATES };
extern const char *const fate_names[FATES];                  /* of the API */
extern const char *const fate_words[FATES + 1];              /* for people; FATES: it cannot be told */

#define FATE_LIST "out, no, skip, held, rejected and failed, with commas between them"

/* By its name or its word; FATES: there is none. */
enum fate fate_find(struct text name);
/* "no,skip": a bit for each. False: one is no fate. */
bool fate_parse_list(struct text list, uint32_t *out);

struct fate_reason {                                         /* why so many inputs went no further */
    enum fate fate;
    uint64_t line;                                           /* 0: at no operator */
    const char *text;
    const char *field;                                       /* the first one that it read */
    uint64_t count, numbers;                                 /* how often that was a number, */
    double low, high;                                        /* from and to */
};

/* Adds a copy of *more to `reasons`, a map to struct fate_reason: those of the same fate, line and text become one. */
void fate_reasons_add(struct map *reasons, const struct fate_reason *more);
void fate_reasons_free(struct map *reasons);                 /* it is empty again */

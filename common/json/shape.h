/* Messages of one source look alike: same members, same order, same blanks; only the scalars differ. A shape is what they have
 * in common, taken from a message that the strict walk accepted: the bytes between the scalars ("glue") and the kind of each
 * scalar. A message with the same glue and scalars of the same kinds is valid too, and its values stand where they stood in
 * the first one, counted from the scalars. So one comparison of a few bytes replaces the walk over a name, and every other
 * byte is still looked at: a shape accepts nothing that the strict walk refuses, and finds what it finds.
 *
 * Two passes. The first finds the marks, the commas outside strings: between two of them is at most one scalar. It is only a guess (it
 * knows no escapes, and as long as no string has commas it looks for no strings), made 64 bytes at a time without a branch. The second
 * compares the bytes from each mark to the next with one step of the shape, and is the judge: every byte of the message belongs to
 * exactly one step. Because the marks say beforehand where each step begins, none waits for the one before. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/json/scan.h"

#define SHAPE_GUESS_MAX 64u                                 /* bytes; longer steps are never guessed */
#define SHAPE_BYTES_MIN 32u                                 /* of a message: vectors may be loaded from its end backwards */
#define SHAPE_STEPS_MAX 128u
#define SHAPE_MARKS_MAX (SHAPE_STEPS_MAX + 1)               /* with one for the beginning of the message and one for its end */
#define SHAPE_MARKS_ROOM 64u                                /* behind them: written whole blocks at a time */
#define SHAPE_GUESSES 8u                                    /* a power of two */

/* ---- what a step is compared with ---- */
enum shape_scalar {
    SHAPE_STRING,             /* the glue has its quotes */
    SHAPE_NUMBER,
    SHAPE_WORD,               /* true, false, null */
    SHAPE_NOTHING,            /* all of the step is glue */
};

/* A layout that a step had before: for each byte of its glue and its scalar the least value that leaves the scalar valid, and how many
 * more do. Bytes behind them may be anything. */
#define SHAPE_SPAN 32u                                      /* bytes whose bounds share a cache line: mostly all of a step */
struct shape_span {
    unsigned char low[SHAPE_SPAN];
    unsigned char more[SHAPE_SPAN];
};
struct shape_guess {
    struct shape_span spans[SHAPE_GUESS_MAX / SHAPE_SPAN];
};

struct shape_step {           /* from one mark to the next: glue, a scalar, glue */
    uint8_t lengths[SHAPE_GUESSES];          /* of the guesses; a guess's place is given by its length's lowest bits */
    const char *glue;         /* of the shape: up to the scalar */
    const char *tail;         /* of the shape: from behind the scalar to the next mark */
    uint32_t glue_length;
    uint32_t tail_length;
    uint32_t missed_at;       /* the last message that no guess fitted */
    uint8_t scalar;           /* enum shape_scalar */
    uint8_t credit;           /* used up by layouts that change all the time */
    uint8_t unused[26];       /* the guesses begin cache lines */
    struct shape_guess guesses[SHAPE_GUESSES];
};

extern const uint64_t shape_counted[2 * SHAPE_SPAN / 8];   /* a span of zeros, then one of ones */
/* A step begins: no guesses. */
void shape_guess_none(struct shape_step *step);
/* This is the step in a message whose number is given; no guess fitted. Perhaps the next message is like that. */
void shape_guess_learn(struct shape_step *step, uint32_t message, const char *at, size_t length);

/* ---- one message ---- */
struct shape_walk {
    struct text source;
    uint32_t *marks;          /* the places of the first byte, of commas, and that behind the last byte */
    uint32_t number;          /* counts messages */
    bool has_escapes;         /* out: some string has, perhaps */
    bool has_commas;          /* inside strings: the last message that was asked. Then the next one is asked at once */
};

/* ---- shapes ---- */
struct shape_place {          /* marks[mark] + offset, modulo 2^32 */
    uint32_t mark;
    uint32_t offset;
};

struct shape_capture {
    struct shape_place from;
    struct shape_place to;
    uint32_t value;           /* whose value this is */
    uint8_t kind;             /* enum scan_kind; SCAN_MISSING: nothing; SCAN_TRUE: any of the three words; SCAN_STRING: or SCAN_ESCAPED */
};

struct shape {
    char *glue;               /* owned, of all steps; kept, like all that is owned, when another shape takes the place */
    size_t glue_capacity;
    void *memory;             /* owned: the steps, and some bytes before the first cache line */
    uint32_t steps_capacity;
    struct shape_step *steps;
    uint32_t steps_count;     /* one less than marks */
    struct shape_capture body;
    struct shape_capture type;
    struct shape_capture timestamp;
    struct shape_capture *values;            /* owned; those that are there */
    uint32_t values_count;
    bool is_whole;            /* the body is the message, from its first byte to its last */
    bool is_envelope;
};

/* Makes *shape that of a message in which the strict walk found *event and `values_count` values. False, and nothing is changed, if
 * it has none: escapes, too many steps. */
bool shape_learn(struct shape *shape, struct text source, const uint32_t *marks, uint32_t marks_count, const struct scan_event *event,
                 const struct scan_value *values, uint32_t values_count);
void shape_free(struct shape *shape);

/* ---- both passes, for vectors of one width ---- */
struct shapes;
struct shape_vectors {
    /* shapes_read: with all passes in one function. */
    bool (*find)(struct shapes *shapes, struct text source, struct scan_event *event, struct scan_value *values);
    /* Compares the message with the steps, one less than it has marks. Only their guesses change. */
    bool (*walk)(struct shape_walk *walk, struct shape_step *steps);
};
#define SHAPE_VECTORS 2u
extern const struct shape_vectors shape_vectors_portable, shape_vectors_avx2;
/* Those that this processor runs, the fastest first. Returns how many. */
uint32_t shape_vectors_here(const struct shape_vectors *out[SHAPE_VECTORS]);

/* ---- the shapes of one reader ---- */
#define SHAPES_MAX 12u                                      /* kinds of messages that take turns on one input */
#define SHAPES_CREDIT_MAX 256                               /* of a reader whose messages have known shapes */

struct shapes {
    const struct shape_vectors *vectors;
    struct shape *hot;        /* the last one that fitted; or NULL */
    uint32_t values_count;
    uint32_t pause;           /* messages left without a try */
    uint32_t marks_count;     /* of the current one; 0: it was not tried */
    int32_t credit;
    uint32_t count;
    uint32_t oldest;          /* the next to be replaced */
    struct shape *shapes[SHAPES_MAX];        /* owned; a reader that has seen no message takes next to no memory */
    struct shape_walk walk;   /* of the current message; owns marks: SHAPE_MARKS_MAX + SHAPE_MARKS_ROOM, or NULL: no message was tried yet */
};
void shapes_make_marks(struct shapes *shapes);

/* `values_count` places per message. `vectors` NULL: the fastest. */
struct shapes *shapes_create(uint32_t values_count, const struct shape_vectors *vectors);
void shapes_free(struct shapes *shapes);
/* True: the message has a known shape and *event and values are what the strict walk would have found. */
static inline bool shapes_read(struct shapes *shapes, struct text source, struct scan_event *event, struct scan_value *values)
{
    return shapes->vectors->find(shapes, source, event, values);
}
/* The same of a message whose marks are known: has it the hot shape, or one of the others? */
bool shapes_read_hot(struct shapes *shapes, struct scan_event *event, struct scan_value *values);
bool shapes_read_others(struct shapes *shapes, struct scan_event *event, struct scan_value *values);
/* A message that shapes_read did not know: is it worth learning? Asked once for each. */
bool shapes_may_learn(struct shapes *shapes);
/* Such a message, and what the strict walk found in it. */
void shapes_learn(struct shapes *shapes, struct text source, const struct scan_event *event, const struct scan_value *values);

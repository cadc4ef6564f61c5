/* Reporting a diagnostic from any pass of the front end: code, position, hint, message. */
#pragma once

#include "common/base/arena.h"
#include "common/base/diag.h"
#include "common/base/limits.h"
#include "common/base/nearest.h"
#include "common/base/text.h"
#include "common/vpl/program.h"

struct position {             /* line and column from 1; the column in code points */
    uint32_t line;
    uint32_t column;
    uint32_t origin;          /* index into front.origins + 1; 0: the text stands in the program as it is */
};

struct origin {               /* of text that was put in the place of other text: a copy of a loop's body, or an imported file */
    uint32_t outer;           /* as position.origin: where the loop or `import` stands */
    uint32_t file;            /* in which it is written, as vpl_files numbers them */
    uint32_t loops, imports;  /* how deep in them it is */
    struct text name;         /* of the loop's variable, or of the file */
    uint64_t value;
    bool is_file;
};

struct seam {                 /* from this byte of the source on, positions count on from `at` */
    uint32_t from;
    struct position at;
};

/* Arrays in the front's arena that grow by PUSH: no capacity is kept, it follows from the count. */
#define LIST_OF(type) \
    struct { \
        type *items; \
        uint32_t count; \
    }

enum code {
#define X(code, severity, hint) code,
#include "common/vpl/diagnostics.def"
#undef X
    CODE_COUNT
};

struct finding {              /* a diagnostic that may be shown */
    enum code code;
    struct position at;
    const char *message;
    const char *hint;
};

/* What every pass needs; lives for one vpl_compile. */
struct front {
    struct arena arena;       /* tokens' texts, syntax tree, tables: freed at the end */
    struct text source;       /* once expand_source has run, with declaration loops written out and imported files in their places */
    LIST_OF(struct seam) seams;               /* ascending; empty: the source is as it was written */
    LIST_OF(struct origin) origins;
    LIST_OF(uint32_t) imported;               /* numbers of files: each is taken once */
    const struct vpl_options *options;
    struct finding findings[LIMIT_VPL_DIAGNOSTICS_MAX];       /* by position; the first errors, then the first warnings, the others are only counted */
    uint32_t findings_count;
    uint32_t errors;          /* all of them */
    uint32_t dropped;
    uint32_t suggest_work;    /* see report.c */
};

/* hint NULL: the usual one of diagnostics.def; kept until report_finish. Reporting any number of mistakes takes linear time. A mistake in
 * several copies of a loop's body is one: the first is reported. */
void report(struct front *front, enum code code, struct position at, const char *hint, const char *format, ...) PRINTF_LIKE(5, 6);

uint32_t front_file(const struct front *front, struct position at);
/* "line 3", for a message at `from`; where that is another file "line 3 of lib.vpl". */
const char *front_line(struct front *front, struct position at, struct position from);

/* Moves what was found into `why`, by position. `written`: the source before expand_source. */
void report_finish(struct front *front, struct text written, struct diag_list *why);

#define PUSH(front, list, value) \
    ((list)->items = front_grow((front), (list)->items, (list)->count, sizeof *(list)->items), (list)->items[(list)->count++] = (value))
void *front_grow(struct front *front, void *items, uint32_t count, size_t size_bytes);
/* A formatted text in the front's arena, NUL-terminated. */
const char *front_format(struct front *front, const char *format, ...) PRINTF_LIKE(2, 3);

/* ---- what was probably meant: the word of another system, or the nearest name ----------------------------------------- */

/* When one compilation has compared too much already, nothing is near any more. */
struct suggest {
    struct front *front;
    struct nearest nearest;
    bool is_spent;
};

enum habit { HABIT_OPERATOR, HABIT_AGGREGATE, HABIT_FUNCTION, HABIT_PARAMETER, HABIT_WORD };

/* How the word of another system is said here; NULL: it is none. */
const char *suggest_habit(enum habit where, struct text word);

struct suggest suggest_start(struct front *front, struct text wanted);
void suggest_offer(struct suggest *suggest, struct text candidate);
#define SUGGESTION_BEGIN "did you mean `"
/* "did you mean `X`?", or `otherwise` if nothing is near. */
const char *suggest_hint(struct front *front, const struct suggest *suggest, const char *otherwise);

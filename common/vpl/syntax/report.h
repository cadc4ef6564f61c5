/* The compilation context (struct front) and the diagnostic reporting that all compiler passes share. */
#pragma once

#include "common/base/arena.h"
#include "common/base/diag.h"
#include "common/base/limits.h"
#include "common/base/nearest.h"
#include "common/base/text.h"
#include "common/vpl/program/program.h"

struct position { /* A source position. Lines and columns start at 1, and columns count code points. */
    uint32_t line;
    uint32_t column;
    uint32_t origin; /* 1 + an index into front.origins, or 0 if the text does not come from a loop or import. */
};

struct origin { /* The origin of expanded text: one iteration of a declaration loop, or an imported file. */
    uint32_t outer; /* Origin of the enclosing loop or `import`, encoded like position.origin. */
    uint32_t file; /* Number of the file that contains the text, as assigned by vpl_files. */
    uint32_t loops, imports; /* Nesting depth of loops and of imports. */
    struct text name; /* Name of the loop variable or the imported file. */
    uint64_t value;
    bool is_file;
};

struct source_mapping { /* A source map entry. Byte `from` of the expanded source was written at position `at`. */
    uint32_t from;
    struct position at;
};

/* A growable array in front.arena. Append with PUSH. The capacity is derived from the count. */
#define LIST_OF(type) \
    struct { \
        type *items; \
        uint32_t count; \
    }

enum code {
#define X(code, severity, hint) code,
#include "common/vpl/syntax/diagnostics.def"
#undef X
    CODE_COUNT
};

struct front_finding { /* A diagnostic that is buffered until report_finish(). */
    enum code code;
    struct position at;
    const char *message;
    const char *hint;
    const char *keeping; /* The advice of report_keeping(), or NULL. */
};

struct front_edit { /* Replaces bytes [from, to) of front.source. */
    uint32_t from, to;
    const char *replacement; /* NULL if the edit is unknown. */
    const char *hint; /* The result of front_corrected() for this edit, or NULL. */
};

/* The state that all passes of the compiler front end share during one vpl_compile() call. */
struct front {
    struct arena arena; /* Holds the tokens, the AST and temporary tables. Freed after compilation. */
    struct text source; /* The program text. expand_source() replaces it with the expanded text. */
    LIST_OF(struct source_mapping) source_map; /* Sorted by offset. Empty if nothing was expanded. */
    LIST_OF(struct origin) origins;
    LIST_OF(uint32_t) imported; /* Numbers of the files imported so far. Each file is imported once. */
    const struct vpl_options *options;
    /* Sorted by position. When the array is full, errors take priority over warnings, and earlier positions over later
     * ones. */
    struct front_finding findings[LIMIT_VPL_DIAGNOSTICS_MAX];
    uint32_t findings_count;
    uint32_t errors; /* Total number of errors, including those dropped from `findings`. */
    uint32_t new_errors; /* The findings of severity NEW_ERROR. They are not in `errors`, because they stop no pass. */
    uint32_t dropped;
    struct front_finding *latest; /* The finding of the latest report(), or NULL if it was not stored. */
    LIST_OF(struct front_edit) offered; /* The results of front_corrected() since the latest report(). */
    LIST_OF(struct front_edit) fixes; /* One edit for each of `new_errors`. */
    uint32_t suggest_work; /* Work spent on name suggestions, limited by WORK_MAX in report.c. */
};

/* Reports a diagnostic. A NULL `hint` selects the default from diagnostics.def. The hint must stay valid until
 * report_finish(). A diagnostic that recurs in several iterations of a declaration loop is reported once. The total
 * time is linear in the number of calls. */
void report(struct front *front, enum code code, struct position at, const char *hint, const char *format, ...)
    PRINTF_LIKE(5, 6);
/* Call it directly after reporting a NEW_ERROR, if replacing bytes [from, to) of the source ends the error and keeps
 * the results. For a deployed program, `advice` then replaces the hint. An example is "add `idle: null` to `.from`". */
void report_keeping(struct front *front, uint32_t from, uint32_t to, const char *replacement, const char *advice);
/* Returns the name of the finding's code if it is a NEW_ERROR, and otherwise NULL. */
const char *report_new_error_code(const struct front_finding *finding);

uint32_t front_file(const struct front *front, struct position at);
/* Describes `at` for a diagnostic located at `from`. Returns "line 3", or "line 3 of lib.vpl" if the files differ. */
const char *front_line(struct front *front, struct position at, struct position from);

/* Returns "write `LINE`", where LINE is the source line with bytes [from, to) of front->source replaced. The range may
 * be empty or span several lines. The result is a single line without comments. */
const char *front_corrected(struct front *front, uint32_t from, uint32_t to, const char *replacement);
/* Returns bytes [from, to) of front->source as a string. */
const char *front_source(struct front *front, uint32_t from, uint32_t to);
/* Appends VPL code without its comments, and with single spaces in place of other whitespace. */
void front_append_as_one_line(struct text_builder *out, const char *code);

/* Adds the buffered diagnostics to `why` in position order. `written` is the source before expansion. */
void report_finish(struct front *front, struct text written, struct diag_list *why);

#define PUSH(front, list, value) \
    ((list)->items = front_grow((front), (list)->items, (list)->count, sizeof *(list)->items), \
     (list)->items[(list)->count++] = (value))
void *front_grow(struct front *front, void *items, uint32_t count, size_t size_bytes);
/* Returns a formatted, NUL-terminated string allocated in front->arena. */
const char *front_format(struct front *front, const char *format, ...) PRINTF_LIKE(2, 3);

/* ---- "Did you mean" suggestions ---- */

/* A search for the most similar name. It finds nothing once the compilation has used up its work budget for
 * suggestions. */
struct suggest {
    struct front *front;
    struct nearest nearest;
    bool is_over_budget;
};

enum foreign_name_context { FOREIGN_OPERATOR, FOREIGN_AGGREGATE, FOREIGN_FUNCTION, FOREIGN_PARAMETER, FOREIGN_WORD };

/* Returns a hint with the VPL equivalent of a name from another language, or NULL. */
const char *suggest_equivalent(enum foreign_name_context where, struct text word);

struct suggest suggest_start(struct front *front, struct text wanted);
void suggest_offer(struct suggest *suggest, struct text candidate);
/* Offers the name of an operator, function or declaration, unless it is accepted only for compatibility. */
void suggest_offer_standard(struct suggest *suggest, const char *name);
#define SUGGESTION_PREFIX "did you mean `"
/* Returns "did you mean `X`?", or `otherwise` if no candidate is similar enough. */
const char *suggest_hint(struct front *front, const struct suggest *suggest, const char *otherwise);

#include "common/vpl/program.h"

#include "common/vpl/check.h"
#include "common/vpl/emit.h"
#include "common/vpl/expand.h"
#include "common/vpl/feedback.h"
#include "common/vpl/lexer.h"
#include "common/vpl/parser.h"

#define FRONT_BLOCK_BYTES (64u << 10)

/* Of the `.to` whose sink that is: the program knows its line and column only. */
static struct position place_of_sink(const struct stream_decl *stream, const struct program_sink *sink)
{
    uint32_t i = 0;
    while (stream->ops.items[i].name.at.line != sink->line || stream->ops.items[i].name.at.column != sink->column) i++;
    return stream->ops.items[i].name.at;
}

static void warn_of_feedback(struct front *front, const struct ast *ast, const struct program *program)
{
    struct feedback found[LIMIT_VPL_DIAGNOSTICS_MAX];
    uint32_t count = feedback_find(&program, 1, 1, found, ARRAY_COUNT(found));
    for (uint32_t i = 0; i < count; i++) {
        struct position at = place_of_sink(ast->streams.items[found[i].stream - program->streams], found[i].sink);
        struct text name = found[i].stream->name, taker = found[i].taker->name;
        if (found[i].taker == found[i].stream) report(front, W040, at, NULL, "`%.*s` takes what it publishes here", TEXT_ARGS(name));
        else report(front, W040, at, NULL, "what `%.*s` publishes here comes back to it through `%.*s`", TEXT_ARGS(name), TEXT_ARGS(taker));
    }
}

static struct program *compile(struct front *front)
{
    if (front->source.length > LIMIT_VPL_SOURCE_BYTES_MAX) {
        report(front, E019, (struct position){ .line = 1, .column = 1 }, NULL, "source larger than %u KiB", LIMIT_VPL_SOURCE_BYTES_MAX >> 10);
        return NULL;
    }
    if (!expand_source(front)) return NULL;
    struct ast *ast = parser_run(front, lexer_run(front));
    check_run(front, ast);
    if (front->errors > 0) return NULL;
    struct program *program = emit_run(front, ast);
    warn_of_feedback(front, ast, program);
    return program;
}

int vpl_compile(struct program **out, struct text source, const struct vpl_options *options, struct diag_list *why)
{
    static const struct vpl_options defaults = { .mode = VPL_CHECK };
    struct front front = { .arena = { .block_bytes = FRONT_BLOCK_BYTES }, .source = source.data == NULL ? TEXT("") : source,
                           .options = options == NULL ? &defaults : options };
    struct program *program = compile(&front);
    report_finish(&front, source, why);
    arena_free(&front.arena);
    if (program == NULL) return ERR_INVALID;
    *out = program;
    return 0;
}

void program_free(struct program *program)
{
    if (program == NULL) return;
    struct arena arena = program->arena;         /* which holds the program, too */
    arena_free(&arena);
}

bool program_remembers(const struct program_stream *stream)
{
    for (uint32_t i = 0; i < stream->operators_count; i++) {
        switch (stream->operators[i].kind) {
        case OPERATOR_WHERE: case OPERATOR_SELECT: case OPERATOR_EMIT: case OPERATOR_PROCESS: case OPERATOR_TO: case OPERATOR_PRINT: case OPERATOR_LOG:
        case OPERATOR_PARTITION_BY: break;
        default: return true;
        }
    }
    return false;
}

const char *opcode_name(enum opcode opcode)
{
    static const char *const names[OP_COUNT] = {
#define X(name, text, operand, pops, pushes) text,
#include "common/vpl/opcodes.def"
#undef X
    };
    return names[opcode];
}

const char *builtin_name(enum builtin builtin)
{
    static const char *const names[BUILTIN_COUNT] = {
#define X(name, text, args_min, args_max, kind, signature) text,
#include "common/vpl/builtins.def"
#undef X
    };
    return names[builtin];
}

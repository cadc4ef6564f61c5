#include "tests/unit/common/vpl/compiled.h"

#include <stdlib.h>

#include "tests/unit/common/vpl/dump.h"

static struct text_builder result;
static struct text_builder source_built;

/* Compiles a tightly sized heap copy of the source, so that AddressSanitizer detects reads past its end. */
static int compile(struct program **out, struct text source, struct vpl_options options, struct diag_list *why)
{
    const struct program_param params[] = {{TEXT("host"), TEXT("b1")}, {TEXT("topic"), TEXT("default/in")}};
    const struct vpl_connector connectors[] = {{TEXT("Cluster"), TEXT("mqtt"), params, 2}};
    options.connectors = connectors;
    options.connectors_count = 1;
    options.has_all_connectors = true;
    char *exact = malloc(source.length + 1);
    if (source.length > 0) memcpy(exact, source.data, source.length);
    int rc = vpl_compile(out, text_slice(exact, source.length), &options, why);
    free(exact);
    return rc;
}

const char *codes_of_text(struct text source, enum vpl_mode mode)
{
    struct diag_list why = {0};
    struct program *program = NULL;
    int rc = compile(&program, source, (struct vpl_options){.mode = mode}, &why);
    text_builder_clear(&result);
    for (uint32_t i = 0; i < why.count; i++)
        text_append_format(&result, "%s%s %u:%u", i > 0 ? "|" : "", why.items[i].code, why.items[i].line,
                           why.items[i].column);
    if (why.dropped > 0) text_append_format(&result, "|+%u", why.dropped);
    if ((rc == 0) != (why.errors == 0)) text_append_cstr(&result, " rc and errors differ");
    diag_list_free(&why);
    program_free(program);
    return text_builder_cstr(&result);
}

const char *codes_of(const char *source)
{
    return codes_of_text(text_of(source), VPL_CHECK);
}

const char *messages_of(const char *source)
{
    struct diag_list why = {0};
    struct program *program = NULL;
    text_builder_clear(&result);
    if (compile(&program, text_of(source), (struct vpl_options){.mode = VPL_CHECK}, &why) == 0) program_free(program);
    vpl_diag_text(&result, &(struct vpl_file){.name = "f"}, &why);
    diag_list_free(&why);
    return text_builder_cstr(&result);
}

static const char *compile_and_dump(const char *source, bool was_accepted)
{
    struct diag_list why = {0};
    struct program *program = NULL;
    text_builder_clear(&result);
    struct vpl_options options = {.mode = VPL_CHECK, .was_accepted = was_accepted};
    if (compile(&program, text_of(source), options, &why) == 0) {
        program_dump(program, &result);
        program_free(program);
    }
    diag_list_free(&why);
    return text_builder_cstr(&result);
}

const char *dump_of(const char *source)
{
    return compile_and_dump(source, false);
}

const char *deployed_dump_of(const char *source)
{
    return compile_and_dump(source, true);
}

struct text repeated(const char *before, const char *piece, unsigned count, const char *after)
{
    text_builder_clear(&source_built);
    text_append_cstr(&source_built, before);
    for (unsigned i = 0; i < count; i++) text_append_cstr(&source_built, piece);
    text_append_cstr(&source_built, after);
    return text_builder_view(&source_built);
}

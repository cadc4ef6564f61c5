/* Fuzzes the VPL compiler. Every diagnostic must have a position, and every compiled program must be printable. The
 * input length selects the compiler mode, so that unmodified VPL files can serve as seeds. */
#include "tests/unit/common/vpl/dump.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const struct vpl_connector connector = {.name = TEXT("Mq"), .kind = TEXT("mqtt")};
    static const enum vpl_mode modes[] = {VPL_CHECK, VPL_SIMULATE, VPL_RUN, VPL_DEPLOY};
    struct vpl_options options = {.mode = modes[size % ARRAY_COUNT(modes)],
                                  .connectors = &connector,
                                  .connectors_count = 1,
                                  .partition_key = size % 3 == 0 ? "topic(1)" : "dev"};
    struct diag_list why = {0};
    struct program *program = NULL;
    int rc = vpl_compile(&program, text_slice((const char *)data, size), &options, &why);
    INVARIANT((rc == 0) == (why.errors == 0));
    for (uint32_t i = 0; i < why.count; i++)
        INVARIANT(why.items[i].line >= 1 && why.items[i].column >= 1 && why.items[i].message[0] != '\0');
    if (rc == 0) {
        struct text_builder dump = {0};
        program_dump(program, &dump);
        text_builder_free(&dump);
    }
    program_free(program);
    diag_list_free(&why);
    return 0;
}

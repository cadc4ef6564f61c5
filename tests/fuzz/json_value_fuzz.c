/* Fuzzes the JSON parser. A rejected input must have an error location. An accepted input must survive printing and
 * parsing unchanged. */
#include "common/json/value.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct json *first = NULL, *second = NULL;
    struct json_error why = {0};
    if (json_parse(&first, text_slice((const char *)data, size), &why) != 0) {
        INVARIANT(why.message != NULL && why.line >= 1);
        return 0;
    }
    struct text_builder printed = {0};
    struct json_writer w = json_writer_of(&printed);
    json_put_value(&w, first);
    INVARIANT(json_parse(&second, text_builder_view(&printed), &why) == 0);
    INVARIANT(json_equal(first, second));
    json_free(first);
    json_free(second);
    text_builder_free(&printed);
    return 0;
}

/* Builds the path of an output. common/base/workdir.h decides whether the file may be written. */
#include "common/catalog/file_syntax.h"

#include <limits.h>

#include "common/base/topic.h"

#define PATH_BYTES_MAX 1024u

static bool is_valid_path(struct text path)
{
    if (path.length > PATH_BYTES_MAX || !text_is_utf8_without_nul(path)) return false;
    for (bool is_folder = true; is_folder;) {
        struct text name;
        is_folder = text_cut(path, '/', &name, &path);
        if (is_folder && text_is(name, ".")) continue;
        if (name.length == 0 || name.length > NAME_MAX || name.data[0] == '.') return false;
    }
    return true;
}

/* Percent-encoding keeps a value within one name, and gives different values different files. */
static void append_name(struct text_builder *out, struct text value)
{
    for (size_t i = 0; i < value.length; i++) {
        uint8_t c = (uint8_t)value.data[i];
        if (c < ' ' || c == 0x7f || c == '/' || c == '\\' || c == '%' || (c == '.' && i == 0))
            text_append_format(out, "%%%02X", c);
        else
            text_append_char(out, (char)c);
    }
}

const struct topic_syntax file_paths = {
    .argument = "path",
    .is_optional = true,
    .separator = '/',
    .any_level = '+',
    .is_valid = is_valid_path,
    .invalid_hint = "a path must be relative to --workdir, and each name must have 1 to 255 bytes and no leading dot",
    .append_level = append_name,
    .matches = topic_matches,
    .covers = topic_filter_covers,
    .overlaps = topic_filters_overlap,
};

/* Writes commands that users can paste into a shell. */
#pragma once

#include "common/base/text.h"

/* Appends one argument, in single quotes if a POSIX shell would otherwise interpret it. Returns all of *out. */
static inline const char *shell_append_word(struct text_builder *out, const char *word)
{
    size_t plain = strspn(word, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-./:,+@");
    bool is_quoted = plain == 0 || word[plain] != '\0';
    if (is_quoted) text_append_char(out, '\'');
    for (const char *at = word; *at != '\0'; at++) text_append(out, *at == '\'' ? TEXT("'\\''") : text_slice(at, 1));
    if (is_quoted) text_append_char(out, '\'');
    return text_builder_cstr(out);
}

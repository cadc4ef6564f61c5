/* Matches and validates NATS subjects. */
#include "common/catalog/nats_syntax.h"

#define SUBJECT_BYTES_MAX 1024u /* A server disconnects a client whose control line exceeds 4 KiB. */

bool subject_covers(struct text filter, struct text other)
{
    for (;;) {
        struct text wide, narrow;
        bool filter_has_more = text_cut(filter, '.', &wide, &filter);
        bool other_has_more = text_cut(other, '.', &narrow, &other);
        if (text_is(wide, ">")) return true;
        if (text_is(wide, "*") ? text_is(narrow, ">") : !text_equal(wide, narrow)) return false;
        if (!filter_has_more || !other_has_more) return filter_has_more == other_has_more;
    }
}

bool subjects_overlap(struct text a, struct text b)
{
    for (;;) {
        struct text left, right;
        bool a_has_more = text_cut(a, '.', &left, &a), b_has_more = text_cut(b, '.', &right, &b);
        if (text_is(left, ">") || text_is(right, ">")) return true;
        if (!text_is(left, "*") && !text_is(right, "*") && !text_equal(left, right)) return false;
        if (!a_has_more || !b_has_more) return a_has_more == b_has_more;
    }
}

static bool is_token_byte(char c)
{
    return (uint8_t)c > ' ' && c != 0x7f && c != '.' && c != '*' && c != '>';
}

static bool has_valid_tokens(struct text rest, bool allows_wildcards)
{
    if (rest.length > SUBJECT_BYTES_MAX || !text_is_utf8(rest)) return false;
    for (bool has_more = true; has_more;) {
        struct text token;
        has_more = text_cut(rest, '.', &token, &rest);
        if (token.length == 0) return false;
        if (allows_wildcards && (text_is(token, "*") || (text_is(token, ">") && !has_more))) continue;
        for (size_t i = 0; i < token.length; i++)
            if (!is_token_byte(token.data[i])) return false;
    }
    return true;
}

/* Event data must not be able to address the server's API. */
static bool is_subject(struct text subject)
{
    return has_valid_tokens(subject, false) && !text_starts_with(subject, "$JS.") &&
           !text_starts_with(subject, "$SYS.");
}

/* True if one of the `wildcards` is a whole level, with either dots or slashes as separators. */
static bool has_wildcard(struct text filter, const char *wildcards)
{
    for (size_t start = 0, i = 0; i <= filter.length; i++) {
        if (i < filter.length && filter.data[i] != '.' && filter.data[i] != '/') continue;
        if (i == start + 1 && memchr(wildcards, filter.data[start], strlen(wildcards)) != NULL) return true;
        start = i + 1;
    }
    return false;
}

bool nats_has_wildcard(struct text filter)
{
    return has_wildcard(filter, "*>");
}

static const char *filter_problem(struct text filter, const char **hint)
{
    if (has_wildcard(filter, "+#")) {
        *hint = "write `*` for `+`, `>` for `#` and `.` for `/`, as in \"plant.*.temperature\" or \"plant.>\"";
        return "a NATS subject cannot contain the MQTT wildcards `+` and `#`";
    }
    if (has_valid_tokens(filter, true)) return NULL;
    if (filter.length > 0 && memchr(filter.data, '>', filter.length - 1) != NULL) {
        *hint = "use `*` to match one token, as in \"plant.*.temperature\"";
        return "`>` must be the last token of a subject";
    }
    *hint = "write a NATS subject such as \"plant.*.temperature\" or \"plant.>\", without spaces or empty tokens; "
            "a wildcard must be a whole token between dots";
    return "invalid subject filter";
}

static void append_token(struct text_builder *out, struct text value)
{
    if (value.length == 0) text_append_char(out, '_');
    for (size_t i = 0; i < value.length; i++) text_append_char(out, is_token_byte(value.data[i]) ? value.data[i] : '_');
}

const struct topic_syntax nats_subjects = {
    .argument = "topic",
    .separator = '.',
    .any_level = '*',
    .any_levels = '>',
    .is_valid = is_subject,
    .invalid_hint = "a subject must not contain spaces, `*`, `>` or empty tokens, or start with `$JS.` or `$SYS.`",
    .append_level = append_token,
    .filter_problem = filter_problem,
    .matches = subject_covers,
    .covers = subject_covers,
    .overlaps = subjects_overlap,
};

bool nats_servers_are_valid(struct text servers, bool *has_tls)
{
    for (uint32_t count = 0; count < NATS_SERVERS_MAX; count++) {
        struct text server;
        bool has_more = text_cut(servers, ',', &server, &servers);
        server = text_trim(server);
        bool is_tls = text_starts_with(server, "tls://");
        size_t host_at = is_tls ? strlen("tls://") : text_starts_with(server, "nats://") ? strlen("nats://") : 0;
        *has_tls |= is_tls;
        if (host_at == server.length) return false;
        for (size_t i = host_at; i < server.length; i++)
            if (strchr("/@ \"", server.data[i]) != NULL) return false;
        if (!has_more) return true;
    }
    return false;
}

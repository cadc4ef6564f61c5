/* Matches and validates MQTT topics and filters. */
#include "common/base/topic.h"

#include "common/base/utf8.h"

#define TRACE_FILTER_BYTES_MAX 512u
#define TOPIC_BYTES_MAX 65535u

static const char *level_end(const char *at, const char *end)
{
    while (at < end && *at != '/') at++;
    return at;
}

bool topic_matches(struct text filter, struct text topic)
{
    const char *f = filter.data, *f_end = f + filter.length, *t = topic.data, *t_end = t + topic.length;
    bool starts_with_wildcard = filter.length > 0 && (*f == '+' || *f == '#');
    if (starts_with_wildcard && topic.length > 0 && *t == '$') return false;
    for (;;) {
        if (f_end - f == 1 && *f == '#') return true;
        if (f < f_end && *f == '+') {
            f++;
            t = level_end(t, t_end);
        }
        while (f < f_end && t < t_end && *f == *t && *f != '/') f++, t++;
        bool filter_has_more = f < f_end, topic_has_more = t < t_end;
        if ((filter_has_more && *f != '/') || (topic_has_more && *t != '/')) return false;
        if (!filter_has_more) return !topic_has_more;
        if (!topic_has_more) return f_end - f == 2 && f[1] == '#'; /* "a/#" also matches "a". */
        f++, t++;
    }
}

static size_t levels_count(struct text filter)
{
    size_t count = 1;
    for (size_t i = 0; i < filter.length; i++) count += filter.data[i] == '/';
    return count;
}

/* Matches `other` as if it were a topic. In addition, a "#" in `other` is covered only by a "#" at the same or an
 * earlier level. */
bool topic_filter_covers(struct text filter, struct text other)
{
    bool ends_in_hash = filter.length > 0 && filter.data[filter.length - 1] == '#',
         other_ends_in_hash = other.length > 0 && other.data[other.length - 1] == '#';
    return topic_matches(filter, other) &&
           (!other_ends_in_hash || (ends_in_hash && levels_count(filter) <= levels_count(other)));
}

bool topic_filters_overlap(struct text a, struct text b)
{
    bool a_has_more = true, b_has_more = true;
    /* Fast path, because most pairs differ in their literal prefix. */
    for (size_t i = 0;
         i < a.length && i < b.length && a.data[i] != '+' && a.data[i] != '#' && b.data[i] != '+' && b.data[i] != '#';
         i++)
        if (a.data[i] != b.data[i]) return false;
    if (text_starts_with(a, "$") != text_starts_with(b, "$")) return false;
    while (a_has_more && b_has_more) {
        struct text left, right;
        a_has_more = text_cut(a, '/', &left, &a);
        b_has_more = text_cut(b, '/', &right, &b);
        if (text_is(left, "#") || text_is(right, "#")) return true;
        if (!text_is(left, "+") && !text_is(right, "+") && !text_equal(left, right)) return false;
    }
    return a_has_more == b_has_more || text_is(a_has_more ? a : b, "#");
}

/* Returns the length of the character at offset `at`. Returns 0 for malformed UTF-8, a control character or a Unicode
 * noncharacter, on which a broker may disconnect (MQTT 5.0, section 1.5.4). */
static inline uint32_t allowed_length(struct text text, size_t at)
{
    uint32_t point = (uint8_t)text.data[at];
    if (point >= 0x20 && point < 0x7f) return 1;
    if (utf8_length(text.data + at, text.data + text.length) == 0) return 0;
    uint32_t length = utf8_decode(text.data + at, &point);
    bool is_noncharacter = (point >= 0xfdd0 && point <= 0xfdef) || (point & 0xfffe) == 0xfffe;
    return point < 0xa0 || is_noncharacter ? 0 : length;
}

static inline bool is_valid_string(struct text text, bool allows_wildcards)
{
    for (size_t at = 0, length; at < text.length; at += length) {
        length = allowed_length(text, at);
        if (length == 0 || (!allows_wildcards && (text.data[at] == '+' || text.data[at] == '#'))) return false;
    }
    return text.length > 0 && text.length <= TOPIC_BYTES_MAX;
}

bool topic_is_trace_filter(struct text filter)
{
    return filter.length <= TRACE_FILTER_BYTES_MAX && topic_is_filter(filter);
}

void topic_append_level(struct text_builder *out, struct text value)
{
    size_t copied = 0;
    for (size_t at = 0, length; at < value.length; at += length) {
        char c = value.data[at];
        length = allowed_length(value, at);
        if (length > 0 && c != '/' && c != '+' && c != '#') continue;
        length = utf8_length(value.data + at, value.data + value.length);
        if (length == 0) length = 1;
        text_append(out, text_slice(value.data + copied, at - copied));
        text_append_char(out, '_');
        copied = at + length;
    }
    text_append(out, value.length == 0 ? TEXT("_") : text_slice(value.data + copied, value.length - copied));
}

void topic_append_escaped(struct text_builder *out, struct text topic)
{
    if (LIKELY(text_is_utf8(topic))) {
        text_append(out, topic);
        return;
    }
    for (const char *at = topic.data, *end = at + topic.length; at < end;) {
        uint32_t length = utf8_length(at, end);
        if (length == 0)
            text_append_format(out, "%%%02X", (unsigned char)*at);
        else
            text_append(out, text_slice(at, length));
        at += length == 0 ? 1 : length;
    }
}

bool topic_is_valid(struct text topic)
{
    return is_valid_string(topic, false);
}

bool topic_is_filter(struct text filter)
{
    if (!is_valid_string(filter, true)) return false;
    for (size_t i = 0; i < filter.length; i++) {
        bool is_start = i == 0 || filter.data[i - 1] == '/', is_last = i + 1 == filter.length;
        if (filter.data[i] == '#' && (!is_start || !is_last)) return false;
        if (filter.data[i] == '+' && (!is_start || (!is_last && filter.data[i + 1] != '/'))) return false;
    }
    return true;
}

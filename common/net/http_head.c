/* Parses and validates the start line and headers of HTTP messages. */
#include "common/net/http_head.h"

#include <ctype.h>

#include "common/base/utf8.h"

static const struct {
    const char *name;
    enum http_method method;
} methods[] = {
    {"GET", HTTP_GET},       {"HEAD", HTTP_HEAD},       {"POST", HTTP_POST},   {"PUT", HTTP_PUT},
    {"DELETE", HTTP_DELETE}, {"OPTIONS", HTTP_OPTIONS}, {"PATCH", HTTP_PATCH},
};

const char *http_method_name(enum http_method method)
{
    for (size_t i = 0; i < ARRAY_COUNT(methods); i++)
        if (methods[i].method == method) return methods[i].name;
    return "OTHER";
}

static bool refuse(struct http_problem *why, unsigned status, const char *code, const char *text)
{
    *why = (struct http_problem){.status = status, .code = code, .text = text};
    return false;
}

static bool malformed(struct http_problem *why, const char *text)
{
    return refuse(why, 400, "invalid_request", text);
}

/* Trims only spaces and tabs (OWS in RFC 9110). text_trim would also remove a stray CR, which is_value must reject. */
static struct text trim_blanks(struct text t)
{
    while (t.length > 0 && (t.data[0] == ' ' || t.data[0] == '\t')) t = text_slice(t.data + 1, t.length - 1);
    while (t.length > 0 && (t.data[t.length - 1] == ' ' || t.data[t.length - 1] == '\t')) t.length--;
    return t;
}

static bool is_token_char(char c)
{
    return isalnum((unsigned char)c) || (c != '\0' && strchr("!#$%&'*+-.^_`|~", c) != NULL);
}

static bool is_token(struct text t)
{
    for (size_t i = 0; i < t.length; i++)
        if (!is_token_char(t.data[i])) return false;
    return t.length > 0;
}

/* ---- Finding the end of the head ---- */
size_t http_head_end(struct text bytes, size_t *scanned)
{
    size_t at = *scanned;
    const char *found;
    while (at < bytes.length && (found = memchr(bytes.data + at, '\n', bytes.length - at)) != NULL) {
        size_t line_feed = (size_t)(found - bytes.data);
        if (line_feed == 0 || found[-1] != '\r') return HTTP_HEAD_MALFORMED;
        if (line_feed >= 3 && found[-2] == '\n') return line_feed + 1;
        at = line_feed + 1;
    }
    *scanned = bytes.length;
    return 0;
}

bool http_head_is_over_limit(struct text bytes, struct http_problem *why)
{
    const char *line_end = bytes.length == 0 ? NULL : memchr(bytes.data, '\n', bytes.length);
    size_t line_length = line_end == NULL ? bytes.length : (size_t)(line_end - bytes.data) + 1;
    if (line_length > LIMIT_URL_BYTES_MAX + 64)
        return !refuse(why, 414, "url_too_long", "the request target exceeds 4096 bytes");
    if (bytes.length - line_length > LIMIT_HEADERS_BYTES_MAX)
        return !refuse(why, 431, "headers_too_large", "the headers exceed 16384 bytes");
    return false;
}

/* ---- Lines ---- */
static bool next_line(struct text *rest, struct text *line)
{
    const char *line_feed = rest->length == 0 ? NULL : memchr(rest->data, '\n', rest->length);
    if (line_feed == NULL) return false;
    size_t length = (size_t)(line_feed - rest->data);
    *line = text_slice(rest->data, length - 1); /* Drop the CR. http_head_end has verified that it is present. */
    *rest = text_slice(rest->data + length + 1, rest->length - length - 1);
    return true;
}

static bool is_value(struct text value)
{
    for (size_t i = 0; i < value.length; i++) {
        unsigned char c = (unsigned char)value.data[i];
        if ((c < 0x20 && c != '\t') || c == 0x7f) return false;
    }
    return true;
}

static bool read_length(struct http_head *head, struct text value, struct http_problem *why)
{
    if (head->has_length) return malformed(why, "the request has more than one Content-Length header");
    int rc = text_parse_u64(value, UINT64_MAX / 2, &head->length);
    /* Clamp on overflow, so that the client gets 413 rather than 400. */
    if (rc == ERR_TOO_BIG)
        head->length = UINT64_MAX / 2;
    else if (rc != 0)
        return malformed(why, "Content-Length is not a number");
    head->has_length = true;
    return true;
}

static bool read_header(struct http_head *head, char *line, size_t length, struct http_problem *why)
{
    if (length > LIMIT_HEADER_BYTES_MAX) return refuse(why, 431, "headers_too_large", "a header exceeds 8192 bytes");
    if (head->headers_count == LIMIT_HEADERS_COUNT_MAX)
        return refuse(why, 431, "headers_too_large", "the request has more than 64 headers");
    char *colon = memchr(line, ':', length);
    if (colon == NULL) return malformed(why, "a header line has no colon");
    size_t name_length = (size_t)(colon - line);
    if (!is_token(text_slice(line, name_length))) return malformed(why, "a header name contains invalid characters");
    for (size_t i = 0; i < name_length; i++) line[i] = (char)tolower((unsigned char)line[i]);
    *colon = '\0';
    struct text value = trim_blanks(text_slice(colon + 1, length - name_length - 1));
    if (!is_value(value)) return malformed(why, "a header value contains control characters");
    size_t value_at = value.length == 0 ? name_length + 1 : (size_t)(value.data - line);
    line[value_at + value.length] = '\0'; /* Overwrites trailing whitespace or the CR of this line. */
    head->headers[head->headers_count++] = (struct http_header){.name = line, .value = line + value_at};
    if (strcmp(line, "content-length") == 0) return read_length(head, value, why);
    return true;
}

static bool read_headers(struct http_head *head, struct text rest, struct http_problem *why)
{
    struct text line;
    if (rest.length > LIMIT_HEADERS_BYTES_MAX + 2)
        return refuse(why, 431, "headers_too_large", "the headers exceed 16384 bytes");
    while (next_line(&rest, &line) && line.length > 0)
        if (!read_header(head, (char *)(uintptr_t)line.data, line.length, why)) return false;
    head->has_transfer_coding = http_head_value(head, "transfer-encoding") != NULL;
    head->is_chunked = http_head_has_token(head, "transfer-encoding", "chunked");
    head->keep_alive = head->is_http_1_0 ? http_head_has_token(head, "connection", "keep-alive")
                                         : !http_head_has_token(head, "connection", "close");
    return true;
}

/* ---- Requests ---- */
static bool read_version(struct http_head *head, struct text version, struct http_problem *why)
{
    if (!text_is(version, "HTTP/1.1") && !text_is(version, "HTTP/1.0"))
        return malformed(why, "the version is not HTTP/1.1 or HTTP/1.0");
    head->is_http_1_0 = text_is(version, "HTTP/1.0");
    return true;
}

static bool read_method(struct http_head *head, struct text name, struct http_problem *why)
{
    if (!is_token(name) || name.length > 32) return malformed(why, "the request method is invalid");
    head->method = HTTP_OTHER;
    for (size_t i = 0; i < ARRAY_COUNT(methods); i++)
        if (text_is(name, methods[i].name)) head->method = methods[i].method;
    return true;
}

/* Accepts the origin form, "*" and the absolute form (RFC 9112, section 3.2). The scheme and authority of the absolute
 * form are discarded. */
static bool read_target(struct http_head *head, struct text target, struct http_problem *why)
{
    if (target.length > LIMIT_URL_BYTES_MAX)
        return refuse(why, 414, "url_too_long", "the request target exceeds 4096 bytes");
    for (size_t i = 0; i < target.length; i++)
        if (target.data[i] <= 0x20 || target.data[i] >= 0x7f || target.data[i] == '#')
            return malformed(why, "the request target contains characters that must be percent-encoded");
    if (text_starts_with(target, "http://") || text_starts_with(target, "https://")) {
        size_t authority = target.data[4] == 's' ? 8 : 7;
        const char *path = memchr(target.data + authority, '/', target.length - authority);
        target = path == NULL ? TEXT("/") : text_slice(path, target.length - (size_t)(path - target.data));
    }
    if (!text_starts_with(target, "/") && !(text_is(target, "*") && head->method == HTTP_OPTIONS))
        return malformed(why, "the request target is not a path");
    head->target = target;
    return true;
}

static size_t count_headers(const struct http_head *head, const char *name)
{
    size_t count = 0;
    for (size_t i = 0; i < head->headers_count; i++) count += strcmp(head->headers[i].name, name) == 0;
    return count;
}

/* Accepts only framing that every proxy reads in the same way (RFC 9112, section 6.1). */
static bool check_transfer_coding(const struct http_head *head, struct http_problem *why)
{
    if (head->has_length) return malformed(why, "the request has both Content-Length and Transfer-Encoding");
    if (head->is_http_1_0) return malformed(why, "HTTP/1.0 does not support Transfer-Encoding");
    if (count_headers(head, "transfer-encoding") == 1 &&
        text_equal_ignore_case(text_of(http_head_value(head, "transfer-encoding")), TEXT("chunked")))
        return true;
    return refuse(why, 411, "length_required",
                  "send Content-Length, or Transfer-Encoding: chunked without another coding");
}

bool http_head_read_request(char *data, size_t length, struct http_head *out, struct http_problem *why)
{
    *out = (struct http_head){.method = HTTP_OTHER};
    struct text rest = text_slice(data, length), line, method, target, version;
    if (!next_line(&rest, &line) || !text_cut(line, ' ', &method, &line) || !text_cut(line, ' ', &target, &version))
        return malformed(why, "the request line is not `method target version`");
    if (!read_method(out, method, why) || !read_target(out, target, why) || !read_version(out, version, why))
        return false;
    if (!read_headers(out, rest, why)) return false;
    if (out->has_transfer_coding && !check_transfer_coding(out, why)) return false;
    size_t hosts = count_headers(out, "host");
    if (hosts > 1 || (hosts == 0 && !out->is_http_1_0)) return malformed(why, "exactly one Host header is required");
    return true;
}

bool http_head_read_response(char *data, size_t length, struct http_head *out, struct http_problem *why)
{
    *out = (struct http_head){.method = HTTP_OTHER};
    struct text rest = text_slice(data, length), line, version, status, reason;
    if (!next_line(&rest, &line) || !text_cut(line, ' ', &version, &line)) return malformed(why, "no status line");
    text_cut(line, ' ', &status, &reason);
    uint64_t number = 0;
    if (!read_version(out, version, why) || status.length != 3 || text_parse_u64(status, 999, &number) != 0 ||
        number < 100)
        return malformed(why, "no status line");
    out->status = (unsigned)number;
    return read_headers(out, rest, why);
}

bool http_head_try_read_response(struct bytes_buffer *in, size_t *scanned, struct http_head *out, size_t *length)
{
    struct http_problem why;
    struct text bytes = text_slice((const char *)in->data, in->length);
    *length = http_head_end(bytes, scanned);
    if (*length == 0 && !http_head_is_over_limit(bytes, &why)) return false;
    bool is_parsed =
        *length != 0 && *length != HTTP_HEAD_MALFORMED && http_head_read_response((char *)in->data, *length, out, &why);
    if (!is_parsed) out->status = 0;
    return true;
}

/* ---- Header values ---- */
const char *http_head_value(const struct http_head *head, const char *name)
{
    for (size_t i = 0; i < head->headers_count; i++)
        if (strcmp(head->headers[i].name, name) == 0) return head->headers[i].value;
    return NULL;
}

bool http_head_has_token(const struct http_head *head, const char *name, const char *token)
{
    for (size_t i = 0; i < head->headers_count; i++) {
        if (strcmp(head->headers[i].name, name) != 0) continue;
        struct text rest = text_of(head->headers[i].value), item;
        bool has_more = true;
        while (has_more) {
            has_more = text_cut(rest, ',', &item, &rest);
            if (text_equal_ignore_case(trim_blanks(item), text_of(token))) return true;
        }
    }
    return false;
}

bool http_decode(struct arena *arena, struct text source, bool plus_is_space, struct text *out)
{
    char *decoded = arena_alloc(arena, source.length + 1);
    size_t length = 0;
    for (size_t i = 0; i < source.length; i++) {
        char c = source.data[i];
        if (c == '+' && plus_is_space) c = ' ';
        if (source.data[i] == '%') {
            int high = i + 2 < source.length ? hex_value(source.data[i + 1]) : -1;
            int low = i + 2 < source.length ? hex_value(source.data[i + 2]) : -1;
            if (high < 0 || low < 0) return false;
            c = (char)(high * 16 + low);
            i += 2;
        }
        decoded[length++] = c;
    }
    decoded[length] = '\0';
    *out = text_slice(decoded, length);
    return true;
}

const char *http_reason(unsigned status)
{
    static const struct {
        unsigned status;
        const char *reason;
    } reasons[] = {
        {101, "Switching Protocols"},
        {200, "OK"},
        {201, "Created"},
        {202, "Accepted"},
        {204, "No Content"},
        {304, "Not Modified"},
        {308, "Permanent Redirect"},
        {400, "Bad Request"},
        {401, "Unauthorized"},
        {403, "Forbidden"},
        {404, "Not Found"},
        {405, "Method Not Allowed"},
        {408, "Request Timeout"},
        {409, "Conflict"},
        {410, "Gone"},
        {411, "Length Required"},
        {412, "Precondition Failed"},
        {413, "Content Too Large"},
        {414, "URI Too Long"},
        {415, "Unsupported Media Type"},
        {421, "Misdirected Request"},
        {422, "Unprocessable Content"},
        {426, "Upgrade Required"},
        {429, "Too Many Requests"},
        {431, "Request Header Fields Too Large"},
        {500, "Internal Server Error"},
        {502, "Bad Gateway"},
        {503, "Service Unavailable"},
    };
    for (size_t i = 0; i < ARRAY_COUNT(reasons); i++)
        if (reasons[i].status == status) return reasons[i].reason;
    return "Status";
}

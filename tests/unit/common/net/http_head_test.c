/* Tests the parser for HTTP request lines, status lines and headers. */
#include "common/net/http_head.h"
#include "tests/unit/test.h"

#include <stdlib.h>

#include "common/base/mem.h"
#include "common/base/rng.h"

/* Returns 0 if the request head is valid, 1 if it is incomplete, and the HTTP error status otherwise. */
static unsigned read_request(const char *source)
{
    struct http_problem why = {0};
    size_t scanned = 0, length = http_head_end(text_of(source), &scanned);
    if (length == HTTP_HEAD_MALFORMED) return 400;
    if (length == 0) return 1;
    char *copy = mem_strndup(source, length);
    struct http_head head;
    bool is_good = http_head_read_request(copy, length, &head, &why);
    free(copy);
    return is_good ? 0 : why.status;
}

TEST(request_head_is_parsed_with_lowercase_header_names)
{
    char source[] =
        "GET /a%20b?x=1 HTTP/1.1\r\nHost: h\r\nX-API-Key:  secret \r\nTraceparent:\r\nContent-Length: 12\r\n\r\nrest";
    struct http_head head;
    struct http_problem why;
    size_t scanned = 0, length = http_head_end(text_of(source), &scanned);
    CHECK_INT(length, strlen(source) - 4);
    CHECK(http_head_read_request(source, length, &head, &why));
    CHECK_INT(head.method, HTTP_GET);
    CHECK_TEXT(head.target, "/a%20b?x=1");
    CHECK_STR(http_head_value(&head, "x-api-key"), "secret");
    CHECK_STR(http_head_value(&head, "traceparent"), "");
    CHECK(http_head_value(&head, "x-missing") == NULL);
    CHECK(head.has_length && head.length == 12 && head.keep_alive);
}

TEST(ambiguous_requests_are_rejected_to_prevent_smuggling)
{
#define HOST "Host: h\r\n"
    CHECK_INT(read_request("GET / HTTP/1.1\r\n" HOST "\r\n"), 0);
    CHECK_INT(read_request("GET / HTTP/1.1\n" HOST "\r\n"), 400);
    CHECK_INT(read_request("GET / HTTP/1.1\r\nHost: h\n\n"), 400);
    CHECK_INT(read_request("GET / HTTP/1.1\r\n" HOST "A: b\r\n c\r\n\r\n"), 400); /* Obsolete line folding. */
    CHECK_INT(read_request("GET / HTTP/1.1\r\n" HOST "A : b\r\n\r\n"), 400);
    CHECK_INT(read_request("GET / HTTP/1.1\r\n" HOST "A: b\r\r\n\r\n"), 400);
    CHECK_INT(read_request("GET / HTTP/1.1\r\n" HOST "no colon\r\n\r\n"), 400);
    CHECK_INT(read_request("GET / HTTP/1.1\r\n" HOST ": b\r\n\r\n"), 400);
    CHECK_INT(read_request("GET / HTTP/1.1\r\n" HOST HOST "\r\n"), 400);
    CHECK_INT(read_request("GET / HTTP/1.1\r\n\r\n"), 400);
    CHECK_INT(read_request("GET / HTTP/1.0\r\n\r\n"), 0);
    CHECK_INT(read_request("POST / HTTP/1.1\r\n" HOST "Content-Length: 5\r\nContent-Length: 5\r\n\r\n"), 400);
    CHECK_INT(read_request("POST / HTTP/1.1\r\n" HOST "Content-Length: 5, 5\r\n\r\n"), 400);
    CHECK_INT(read_request("POST / HTTP/1.1\r\n" HOST "Content-Length: +5\r\n\r\n"), 400);
    CHECK_INT(read_request("POST / HTTP/1.1\r\n" HOST "Content-Length: -1\r\n\r\n"), 400);
    CHECK_INT(read_request("POST / HTTP/1.1\r\n" HOST "Content-Length: 0x5\r\n\r\n"), 400);
    CHECK_INT(read_request("POST / HTTP/1.1\r\n" HOST "Content-Length:\r\n\r\n"), 400);
    CHECK_INT(read_request("POST / HTTP/1.1\r\n" HOST "Transfer-Encoding: gzip, chunked\r\n\r\n"), 411);
    CHECK_INT(read_request("POST / HTTP/1.1\r\n" HOST "Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n"), 400);
    CHECK_INT(read_request("POST / HTTP/1.1\r\n" HOST "Transfer-Encoding: identity\r\n\r\n"), 411);
}

TEST(request_line_is_parsed_strictly)
{
    CHECK_INT(read_request("GET  / HTTP/1.1\r\n" HOST "\r\n"), 400);
    CHECK_INT(read_request("GET / HTTP/1.1 \r\n" HOST "\r\n"), 400);
    CHECK_INT(read_request("GET /\r\n" HOST "\r\n"), 400);
    CHECK_INT(read_request("GET / HTTP/2.0\r\n" HOST "\r\n"), 400);
    CHECK_INT(read_request("PRI * HTTP/2.0\r\n\r\n"), 400);
    CHECK_INT(read_request("G(T / HTTP/1.1\r\n" HOST "\r\n"), 400);
    CHECK_INT(read_request("GET nopath HTTP/1.1\r\n" HOST "\r\n"), 400);
    CHECK_INT(read_request("GET /a\x01 HTTP/1.1\r\n" HOST "\r\n"), 400);
    CHECK_INT(read_request("GET /a#b HTTP/1.1\r\n" HOST "\r\n"), 400);
    CHECK_INT(read_request("OPTIONS * HTTP/1.1\r\n" HOST "\r\n"), 0);
    CHECK_INT(read_request("CONNECT h:80 HTTP/1.1\r\n" HOST "\r\n"), 400);
    CHECK_INT(read_request("BREW /pot HTTP/1.1\r\n" HOST "\r\n"), 0);
}

TEST(absolute_form_target_is_reduced_to_path_and_query)
{
    char source[] = "GET http://h:80/a?b HTTP/1.1\r\nHost: h\r\n\r\n";
    struct http_head head;
    struct http_problem why;
    CHECK(http_head_read_request(source, strlen(source), &head, &why));
    CHECK_TEXT(head.target, "/a?b");
}

static struct text repeated(struct text_builder *out, const char *head, const char *piece, size_t count,
                            const char *tail)
{
    text_builder_clear(out);
    text_append_cstr(out, head);
    for (size_t i = 0; i < count; i++) text_append_cstr(out, piece);
    text_append_cstr(out, tail);
    return text_builder_view(out);
}

TEST(url_and_header_limits_are_enforced)
{
    struct text_builder out = {0};
    CHECK_INT(read_request(repeated(&out, "GET /", "a", LIMIT_URL_BYTES_MAX - 1, " HTTP/1.1\r\n" HOST "\r\n").data), 0);
    CHECK_INT(read_request(repeated(&out, "GET /", "a", LIMIT_URL_BYTES_MAX, " HTTP/1.1\r\n" HOST "\r\n").data), 414);
    CHECK_INT(read_request(repeated(&out, "GET / HTTP/1.1\r\n" HOST, "a: b\r\n", 63, "\r\n").data), 0);
    CHECK_INT(read_request(repeated(&out, "GET / HTTP/1.1\r\n" HOST, "a: b\r\n", 64, "\r\n").data), 431);
    CHECK_INT(
        read_request(repeated(&out, "GET / HTTP/1.1\r\n" HOST "a:", "b", LIMIT_HEADER_BYTES_MAX - 2, "\r\n\r\n").data),
        0);
    CHECK_INT(
        read_request(repeated(&out, "GET / HTTP/1.1\r\n" HOST "a:", "b", LIMIT_HEADER_BYTES_MAX - 1, "\r\n\r\n").data),
        431);
    CHECK_INT(read_request(repeated(&out, "GET / HTTP/1.1\r\n" HOST, "0123456789: 0123456789\r\n", 60, "\r\n").data),
              0);
    struct http_problem why;
    CHECK(http_head_is_over_limit(repeated(&out, "GET /", "a", LIMIT_URL_BYTES_MAX + 64, ""), &why));
    CHECK_INT(why.status, 414);
    CHECK(http_head_is_over_limit(repeated(&out, "GET / HTTP/1.1\r\n", "a", LIMIT_HEADERS_BYTES_MAX + 1, ""), &why));
    CHECK_INT(why.status, 431);
    CHECK(!http_head_is_over_limit(repeated(&out, "GET / HTTP/1.1\r\n", "a", LIMIT_HEADERS_BYTES_MAX, ""), &why));
    text_builder_free(&out);
}

TEST(end_of_head_is_detected_in_incremental_input)
{
    const char *source = "GET / HTTP/1.1\r\nHost: h\r\n\r\nbody\n";
    size_t scanned = 0, length = strlen(source) - 5;
    for (size_t i = 0; i < length; i++) CHECK_INT(http_head_end(text_slice(source, i), &scanned), 0);
    CHECK_INT(http_head_end(text_slice(source, length), &scanned), length);
}

TEST(connection_header_controls_keep_alive)
{
    struct http_head head;
    struct http_problem why;
    char close[] = "GET / HTTP/1.1\r\nHost: h\r\nConnection: foo, Close\r\n\r\n";
    CHECK(http_head_read_request(close, strlen(close), &head, &why) && !head.keep_alive);
    char old[] = "GET / HTTP/1.0\r\n\r\n";
    CHECK(http_head_read_request(old, strlen(old), &head, &why) && !head.keep_alive);
    char old_alive[] = "GET / HTTP/1.0\r\nConnection: Keep-Alive\r\n\r\n";
    CHECK(http_head_read_request(old_alive, strlen(old_alive), &head, &why) && head.keep_alive);
}

TEST(percent_escapes_are_decoded)
{
    struct arena arena = {0};
    struct text out;
    CHECK(http_decode(&arena, TEXT("a%20b+c%2F"), false, &out));
    CHECK_TEXT(out, "a b+c/");
    CHECK(http_decode(&arena, TEXT("a+b"), true, &out));
    CHECK_TEXT(out, "a b");
    CHECK(!http_decode(&arena, TEXT("a%2"), false, &out));
    CHECK(!http_decode(&arena, TEXT("%zz"), false, &out));
    arena_free(&arena);
}

TEST(response_head_is_parsed)
{
    char source[] = "HTTP/1.1 421 Misdirected Request\r\nContent-Length: 0\r\n\r\n";
    struct http_head head;
    struct http_problem why;
    CHECK(http_head_read_response(source, strlen(source), &head, &why));
    CHECK_INT(head.status, 421);
    char without_reason[] = "HTTP/1.1 200\r\n\r\n";
    CHECK(http_head_read_response(without_reason, strlen(without_reason), &head, &why));
    char broken[] = "HTTP/1.1 2x0 OK\r\n\r\n";
    CHECK(!http_head_read_response(broken, strlen(broken), &head, &why));
}

TEST(random_mutations_do_not_crash_the_head_parser)
{
    static const char source[] =
        "POST /a%20b?x=1 HTTP/1.1\r\nHost: h\r\nX-A: b, c\r\nConnection: close\r\nContent-Length: 12\r\n\r\n";
    struct rng rng;
    rng_init(&rng, 7);
    unsigned good = 0;
    for (int round = 0; round < 20000; round++) {
        char *copy = mem_strndup(source, sizeof source - 1);
        for (uint64_t changes = rng_below(&rng, 4); changes > 0; changes--)
            copy[rng_below(&rng, sizeof source - 1)] = (char)rng_next(&rng);
        struct http_head head;
        struct http_problem why;
        size_t scanned = 0, length = http_head_end(text_slice(copy, sizeof source - 1), &scanned);
        if (length != 0 && length != HTTP_HEAD_MALFORMED) {
            /* Use a buffer of the exact size so that AddressSanitizer detects overreads. */
            char *exact = mem_strndup(copy, length);
            good += http_head_read_request(exact, length, &head, &why);
            free(exact);
        }
        free(copy);
    }
    CHECK(good > 5000 && good < 20000);
}

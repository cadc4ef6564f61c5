/* JSON tree, implemented as an opaque wrapper around cJSON. cJSON accepts some invalid input, so json_validate runs
 * first. Recursion over a tree is bounded by LIMIT_JSON_DEPTH_MAX. */
#include "common/json/value.h"

#include <cjson/cJSON.h>
#include <math.h>

#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/json/number.h"
#include "common/json/validate.h"

#define EXACT_MAX 9007199254740991.0 /* 2^53-1 */

static const cJSON *node_of(const struct json *value)
{
    return (const cJSON *)(const void *)value;
}

static const struct json *value_of(const cJSON *node)
{
    return (const struct json *)(const void *)node;
}

/* ---- Parsing ---- */
/* Returns the next number in validated JSON, skipping strings and keys, and advances *rest past it. */
static struct text next_number(struct text *rest)
{
    const char *at = rest->data, *end = at + rest->length;
    for (; *at != '-' && (*at < '0' || *at > '9'); at++)
        if (*at == '"')
            for (at++; *at != '"'; at++) at += *at == '\\';
    struct text number = text_slice(at, number_length(at, end));
    *rest = text_slice(at + number.length, (size_t)(end - at) - number.length);
    return number;
}

/* Saves the original spelling of numbers that would not round-trip. cJSON stores only doubles, so 7.0 would become 7
 * and 2^53 + 1 would be rounded. */
static void preserve_number_text(cJSON *node, struct text *rest)
{
    for (; node != NULL; node = node->next) {
        if (!cJSON_IsNumber(node)) {
            preserve_number_text(node->child, rest);
            continue;
        }
        struct text number = next_number(rest);
        if (!number_is_shortest(number) || text_ends_with(number, ".0"))
            node->valuestring = mem_strndup(number.data, number.length);
    }
}

int json_parse_bounded(struct json **out, struct text source, uint32_t nodes_max, struct json_error *why)
{
    int rc = json_validate(source, nodes_max, why);
    if (rc != 0) return rc;
    cJSON *root = cJSON_ParseWithLength(source.data, source.length);
    INVARIANT(root != NULL); /* The input is valid, so cJSON can only fail by running out of memory. */
    preserve_number_text(root, &source);
    *out = (struct json *)(void *)root;
    return 0;
}

int json_parse_trusted(struct json **out, struct text source)
{
    cJSON *root = cJSON_ParseWithLength(source.data, source.length);
    *out = (struct json *)(void *)root;
    return root == NULL ? ERR_PARSE : 0;
}

int json_parse(struct json **out, struct text source, struct json_error *why)
{
    return json_parse_bounded(out, source, LIMIT_JSON_NODES_MAX, why);
}

void json_free(struct json *root)
{
    cJSON_Delete((cJSON *)(void *)root);
}

/* ---- Reading ---- */
enum json_kind json_kind(const struct json *value)
{
    const cJSON *node = node_of(value);
    if (cJSON_IsBool(node)) return JSON_BOOL;
    if (cJSON_IsNumber(node)) return JSON_NUMBER;
    if (cJSON_IsString(node)) return JSON_STRING;
    if (cJSON_IsArray(node)) return JSON_ARRAY;
    if (cJSON_IsObject(node)) return JSON_OBJECT;
    return JSON_NULL;
}

bool json_is(const struct json *value, enum json_kind kind)
{
    return value != NULL && json_kind(value) == kind;
}

const struct json *json_get(const struct json *object, const char *key)
{
    if (!json_is(object, JSON_OBJECT)) return NULL;
    return value_of(cJSON_GetObjectItemCaseSensitive(node_of(object), key));
}

const struct json *json_first(const struct json *value)
{
    if (!json_is(value, JSON_ARRAY) && !json_is(value, JSON_OBJECT)) return NULL;
    return value_of(node_of(value)->child);
}

const struct json *json_next(const struct json *value)
{
    return value == NULL ? NULL : value_of(node_of(value)->next);
}

uint32_t json_count(const struct json *value)
{
    uint32_t count = 0;
    for (const struct json *at = json_first(value); at != NULL; at = json_next(at)) count++;
    return count;
}

const char *json_key(const struct json *member)
{
    const char *key = member == NULL ? NULL : node_of(member)->string;
    return key == NULL ? "" : key;
}

static int expect_kind(const struct json *value, enum json_kind kind)
{
    if (value == NULL) return ERR_NOT_FOUND;
    return json_kind(value) == kind ? 0 : ERR_TYPE;
}

int json_as_text(const struct json *value, struct text *out)
{
    int rc = expect_kind(value, JSON_STRING);
    if (rc == 0) *out = text_of(node_of(value)->valuestring);
    return rc;
}

int json_as_bool(const struct json *value, bool *out)
{
    int rc = expect_kind(value, JSON_BOOL);
    if (rc == 0) *out = cJSON_IsTrue(node_of(value));
    return rc;
}

int json_as_f64(const struct json *value, double *out)
{
    int rc = expect_kind(value, JSON_NUMBER);
    if (rc != 0) return rc;
    if (!isfinite(node_of(value)->valuedouble)) return ERR_TOO_BIG;
    *out = node_of(value)->valuedouble;
    return 0;
}

static int text_as_u64(struct text digits, uint64_t max, uint64_t *out)
{
    int rc = text_parse_u64(digits, max, out);
    return rc == ERR_PARSE ? ERR_TYPE : rc;
}

int json_as_number_text(const struct json *value, struct text *out)
{
    int rc = expect_kind(value, JSON_NUMBER);
    if (rc != 0) return rc;
    if (node_of(value)->valuestring == NULL) return ERR_NOT_FOUND;
    *out = text_of(node_of(value)->valuestring);
    return 0;
}

int json_as_u64(const struct json *value, uint64_t *out)
{
    if (json_is(value, JSON_STRING)) return text_as_u64(text_of(node_of(value)->valuestring), UINT64_MAX, out);
    double number;
    int rc = json_as_f64(value, &number);
    if (rc != 0) return rc;
    if (number < 0 || number > EXACT_MAX || floor(number) < number) return ERR_TOO_BIG;
    *out = (uint64_t)number;
    return 0;
}

static int text_as_i64(struct text digits, int64_t *out)
{
    bool is_negative = text_starts_with(digits, "-");
    if (is_negative) digits = text_slice(digits.data + 1, digits.length - 1);
    uint64_t magnitude;
    int rc = text_as_u64(digits, (uint64_t)INT64_MAX + is_negative, &magnitude);
    if (rc == 0) *out = (int64_t)(is_negative ? 0 - magnitude : magnitude);
    return rc;
}

int json_as_i64(const struct json *value, int64_t *out)
{
    if (json_is(value, JSON_STRING)) return text_as_i64(text_of(node_of(value)->valuestring), out);
    double number;
    int rc = json_as_f64(value, &number);
    if (rc != 0) return rc;
    if (fabs(number) > EXACT_MAX || floor(number) < number) return ERR_TOO_BIG;
    *out = (int64_t)number;
    return 0;
}

const char *json_text_or(const struct json *object, const char *key, const char *fallback)
{
    const struct json *member = json_get(object, key);
    return json_is(member, JSON_STRING) ? node_of(member)->valuestring : fallback;
}

uint64_t json_u64_or(const struct json *object, const char *key, uint64_t fallback)
{
    uint64_t value;
    return json_as_u64(json_get(object, key), &value) == 0 ? value : fallback;
}

double json_f64_or(const struct json *object, const char *key, double fallback)
{
    double value;
    return json_as_f64(json_get(object, key), &value) == 0 ? value : fallback;
}

bool json_bool_or(const struct json *object, const char *key, bool fallback)
{
    bool value;
    return json_as_bool(json_get(object, key), &value) == 0 ? value : fallback;
}

/* ---- Equality (fields are sorted by key to compare large objects in O(n log n)) ---- */
static int compare_members(const void *a, const void *b)
{
    return strcmp(json_key(*(const struct json *const *)a), json_key(*(const struct json *const *)b));
}

static const struct json **sorted_members(const struct json *object, uint32_t count)
{
    const struct json **members = mem_zalloc_array(count, sizeof *members);
    uint32_t at = 0;
    for (const struct json *member = json_first(object); member != NULL; member = json_next(member))
        members[at++] = member;
    qsort(members, count, sizeof *members, compare_members);
    return members;
}

static bool objects_equal(const struct json *a, const struct json *b)
{
    uint32_t count = json_count(a);
    if (count != json_count(b)) return false;
    if (count == 0) return true;
    const struct json **left = sorted_members(a, count), **right = sorted_members(b, count);
    bool is_equal = true;
    for (uint32_t i = 0; i < count && is_equal; i++)
        is_equal = strcmp(json_key(left[i]), json_key(right[i])) == 0 && json_equal(left[i], right[i]);
    free(left);
    free(right);
    return is_equal;
}

static bool arrays_equal(const struct json *a, const struct json *b)
{
    const struct json *left = json_first(a), *right = json_first(b);
    for (; left != NULL && right != NULL; left = json_next(left), right = json_next(right))
        if (!json_equal(left, right)) return false;
    return left == NULL && right == NULL;
}

bool json_equal(const struct json *a, const struct json *b)
{
    if (a == NULL || b == NULL) return a == b;
    if (json_kind(a) != json_kind(b)) return false;
    switch (json_kind(a)) {
    case JSON_NULL: return true;
    case JSON_BOOL: return cJSON_IsTrue(node_of(a)) == cJSON_IsTrue(node_of(b));
    case JSON_NUMBER:
        return !(node_of(a)->valuedouble < node_of(b)->valuedouble) &&
               !(node_of(a)->valuedouble > node_of(b)->valuedouble);
    case JSON_STRING: return strcmp(node_of(a)->valuestring, node_of(b)->valuestring) == 0;
    case JSON_ARRAY: return arrays_equal(a, b);
    case JSON_OBJECT: return objects_equal(a, b);
    }
    UNREACHABLE();
}

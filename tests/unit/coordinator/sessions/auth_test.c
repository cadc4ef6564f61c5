/* Tests key file parsing and worker authorization. */
#include "coordinator/sessions/auth.h"
#include "tests/unit/test.h"

static int parse(const char *file, struct auth_keys *keys, char why[160])
{
    struct text_builder text = {0};
    int rc = auth_keys_parse(keys, text_of(file), &text);
    (void)snprintf(why, 160, "%s", text_builder_cstr(&text));
    text_builder_free(&text);
    return rc;
}

TEST(key_file_defines_keys_roles_and_names)
{
    struct auth_keys keys = {0};
    char why[160];
    CHECK_INT(
        parse("{\"keys\":[{\"key\":\"a\",\"role\":\"read\",\"name\":\"eye\"},{\"key\":\"b\",\"role\":\"superadmin\"}]}",
              &keys, why),
        0);
    CHECK_INT(keys.count, 2);
    CHECK_INT(keys.items[0].role, API_ROLE_VIEWER);
    CHECK_STR(keys.items[0].name, "eye");
    CHECK_STR(keys.items[1].name, "superadmin");
    CHECK_INT(auth_strongest_role(&keys), API_ROLE_ADMIN);
    auth_keys_free(&keys);
    CHECK_INT(keys.count, 0);
}

/* From: printf %s abc | sha256sum */
#define ABC_HASH "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
#define EMPTY_HASH "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"

#define ADMIN_ENTRY "{\"key\":\"abc\",\"role\":\"admin\"}"
#define WORKER_ENTRY(fields) "{\"key\":\"w\",\"role\":\"worker\"," fields "}"
#define PRESS_ENTRY WORKER_ENTRY("\"workers\":\"press-*\",\"expires\":\"2030-01-01\"")

static void digest_of(const char *entries, const char *internal_key, char out[API_KEY_HASH_BYTES])
{
    struct auth_keys keys = {0};
    char file[512], why[160];
    (void)snprintf(file, sizeof file, "{\"keys\":[%s]}", entries);
    CHECK_INT(parse(file, &keys, why), 0);
    auth_keys_add(&keys, &(struct api_key){.key = internal_key, .role = API_ROLE_ADMIN, .name = "perun-run"});
    keys.internal_count = 1;
    auth_keys_digest(&keys, out);
    auth_keys_free(&keys);
}

TEST(digest_depends_only_on_the_configured_keys_and_their_rights)
{
    static const char *const same[] = {
        PRESS_ENTRY " ,\n" ADMIN_ENTRY,
        "{\"role\":\"superadmin\",\"name\":\"ann\",\"sha256\":\"" ABC_HASH "\",\"comment\":1}," PRESS_ENTRY,
        ADMIN_ENTRY "," WORKER_ENTRY("\"expires\":\"2030-01-01T01:00:00+01:00\",\"workers\":\"press-*\"")};
    static const char *const different[] = {
        ADMIN_ENTRY,
        "{\"key\":\"abd\",\"role\":\"admin\"}," PRESS_ENTRY,
        "{\"key\":\"abc\",\"role\":\"operator\"}," PRESS_ENTRY,
        ADMIN_ENTRY "," WORKER_ENTRY("\"workers\":\"press-*\""),
        ADMIN_ENTRY "," WORKER_ENTRY("\"workers\":\"press-*\",\"expires\":\"2030-01-02\""),
        ADMIN_ENTRY "," WORKER_ENTRY("\"workers\":\"*\",\"expires\":\"2030-01-01\"")};
    char first[API_KEY_HASH_BYTES], other[API_KEY_HASH_BYTES];
    digest_of(ADMIN_ENTRY "," PRESS_ENTRY, "one", first);
    CHECK_STR(first,
              "4514d32b15987ef368d6a4e69bad497e37d29c2aea697f7e38fc6a5e843f4a4f"); /* Other versions compare it. */
    for (size_t i = 0; i < ARRAY_COUNT(same); i++) {
        digest_of(same[i], "two", other);
        CHECK_STR(other, first);
    }
    for (size_t i = 0; i < ARRAY_COUNT(different); i++) {
        digest_of(different[i], "one", other);
        CHECK(strcmp(other, first) != 0);
    }
}

static enum api_role role_of(const struct auth_keys *keys, const char *key)
{
    const char *actor;
    return api_role_of(keys->items, keys->count, text_of(key), &actor);
}

TEST(hashed_key_is_valid_and_its_hash_is_not)
{
    struct auth_keys keys = {0};
    char why[160];
    CHECK_INT(parse("{\"keys\":[{\"sha256\":\"" ABC_HASH "\",\"role\":\"admin\",\"name\":\"o'neil+ci@example.com\"}]}",
                    &keys, why),
              0);
    CHECK_INT(role_of(&keys, "abc"), API_ROLE_ADMIN);
    CHECK_INT(role_of(&keys, ABC_HASH), API_ROLE_NONE);
    CHECK_INT(role_of(&keys, ""), API_ROLE_NONE);
    CHECK(keys.warnings.count == 0);
    auth_keys_free(&keys);
}

TEST(key_expires_at_a_date_or_a_time)
{
    struct auth_keys keys = {0};
    OWNED(text_builder) refused = {0};
    char why[160];
    CHECK_INT(parse("{\"keys\":[{\"key\":\"a\",\"role\":\"admin\",\"expires\":\"1970-01-01\"},"
                    "{\"key\":\"b\",\"role\":\"admin\",\"expires\":\"2001-01-01T02:00:00+02:00\"},"
                    "{\"key\":\"c\",\"role\":\"admin\",\"expires\":\"2200-01-01\"}]}",
                    &keys, why),
              0);
    CHECK_INT(role_of(&keys, "a"), API_ROLE_NONE);
    CHECK_INT(role_of(&keys, "c"), API_ROLE_ADMIN);
    CHECK_INT(keys.items[2].expires_ms, 7258118400000);
    CHECK_STR(auth_worker_refusal(&keys, TEXT("b"), "w1", NULL, &refused), "invalid_api_key");
    CHECK_STR(text_builder_cstr(&refused), "The API key 'admin' expired at 2001-01-01T00:00:00.000Z");
    auth_keys_free(&keys);
}

TEST(unknown_fields_are_reported_without_revealing_a_key)
{
    struct auth_keys keys = {0};
    char why[160];
    CHECK_INT(
        parse(
            "{\"keys\":[{\"key\":\"a\",\"role\":\"admin\",\"name\":\"ann\",\"expires_at\":1,\"hidden\":1,\"x7Qp2\":1},"
            "{\"key\":\"hidden\",\"role\":\"viewer\",\"nmae\":\"b\"}],\"note\":1}",
            &keys, why),
        0);
    OWNED(text_builder) lines = {0};
    for (size_t i = 0; i < keys.warnings.count; i++) {
        text_append_format(&lines, "%s\n", keys.warnings.items[i].message);
        CHECK(keys.warnings.items[i].is_misspelled == (i == 1 || i == 4));
    }
    CHECK_STR(text_builder_cstr(&lines),
              "the key file has an unknown field \"note\"\n"
              "entry 1 (ann) of the key file has an unknown field \"expires_at\" (did you mean `expires`?)\n"
              "entry 1 (ann) of the key file has an unknown field\n"
              "entry 1 (ann) of the key file has an unknown field\n"
              "entry 2 of the key file has an unknown field \"nmae\" (did you mean `name`?)\n");
    auth_keys_free(&keys);
}

TEST(invalid_key_file_is_rejected_without_revealing_a_key)
{
    static const char *const files[] = {
        "{}",
        "[]",
        "{\"keys\":[]}",
        "{\"keys\":{}}",
        "{\"keys\":[{\"role\":\"admin\"}]}",
        "{\"keys\":[{\"key\":\"\",\"role\":\"admin\"}]}",
        "{\"keys\":[{\"key\":\"hidden\",\"role\":\"king\"}]}",
        "{\"keys\":[{\"key\":\"hidden\"}]}",
        "{\"keys\":[{\"key\":\"hidden\",\"role\":\"admin\"},{\"key\":\"hidden\",\"role\":\"viewer\"}]}",
        "{\"keys\":[{\"key\":\"hidden\",\"role\":\"admin\",\"name\":\"a b\"}]}",
        "{\"keys\":[",
        "{\"keys\":[{\"sha256\":\"hidden\",\"role\":\"admin\"}]}",
        "{\"keys\":[{\"sha256\":\"" EMPTY_HASH "\",\"role\":\"admin\"}]}",
        "{\"keys\":[{\"sha256\":\"" ABC_HASH "\",\"key\":\"hidden\",\"role\":\"admin\"}]}",
        "{\"keys\":[{\"sha256\":\"" ABC_HASH "\",\"role\":\"admin\"},{\"key\":\"abc\",\"role\":\"viewer\"}]}",
        "{\"keys\":[{\"key\":\"hidden\",\"role\":\"admin\",\"expires\":\"2030-02-30\"}]}",
        "{\"keys\":[{\"key\":\"hidden\",\"role\":\"admin\",\"expires\":\"2030-02-03x\"}]}",
        "{\"keys\":[{\"key\":\"hidden\",\"role\":\"admin\",\"expires\":1900000000}]}",
        "{\"keys\":[{\"key\":\"hidden\",\"role\":\"admin\",\"name\":\"a\\n@b\"}]}",
        "",
        "{\"keys\":[{\"key\":\"a\",\"role\":\"admin\"},{\"key\":\"hidden\",\"role\":\"worker\"}]}",
        "{\"keys\":[{\"key\":\"a\",\"role\":\"admin\"},{\"key\":\"hidden\",\"role\":\"worker\",\"workers\":\"a b*\"}]}",
        "{\"keys\":[{\"key\":\"a\",\"role\":\"admin\"},{\"key\":\"hidden\",\"role\":\"worker\",\"workers\":7}]}",
        "{\"keys\":[{\"key\":\"hidden\",\"role\":\"admin\",\"workers\":\"w-1\"}]}",
        "{\"keys\":[{\"key\":\"hidden\",\"role\":\"worker\",\"workers\":\"*\"}]}",
    };
    for (size_t i = 0; i < ARRAY_COUNT(files); i++) {
        struct auth_keys keys = {0};
        char why[160];
        CHECK(parse(files[i], &keys, why) != 0);
        CHECK(why[0] != '\0' && strstr(why, "hidden") == NULL);
        CHECK_INT(keys.count, 0);
    }
}

TEST(single_key_is_an_admin_key_and_empty_key_disables_authentication)
{
    struct auth_keys keys;
    auth_keys_single(&keys, TEXT("k"));
    CHECK_INT(keys.items[0].role, API_ROLE_ADMIN);
    CHECK_STR(keys.items[0].name, "admin");
    auth_keys_free(&keys);
    auth_keys_single(&keys, TEXT(""));
    CHECK_INT(keys.count, 0);
    CHECK_INT(auth_strongest_role(&keys), API_ROLE_NONE);
}

/* Returns "" if `key` may register the worker `id`, and the error code otherwise. */
static const char *refusal(const struct auth_keys *keys, const char *key, const char *id, const char *registered)
{
    struct text_builder why = {0};
    const char *code = auth_worker_refusal(keys, text_of(key), id, registered, &why);
    INVARIANT((code == NULL) == (why.length == 0));
    text_builder_free(&why);
    return code == NULL ? "" : code;
}

TEST(worker_key_is_valid_only_for_its_worker_ids)
{
    struct auth_keys keys = {0};
    char why[160];
    CHECK_INT(parse("{\"keys\":[{\"key\":\"root\",\"role\":\"admin\"},{\"key\":\"op\",\"role\":\"operator\"},{\"key\":"
                    "\"eye\",\"role\":\"viewer\"},"
                    "{\"key\":\"one\",\"role\":\"worker\",\"workers\":\"a-1\"},{\"key\":\"some\",\"role\":\"worker\","
                    "\"workers\":\"a-*\"}]}",
                    &keys, why),
              0);
    CHECK_STR(refusal(&keys, "one", "a-1", NULL), "");
    CHECK_STR(refusal(&keys, "one", "a-11", NULL), "forbidden");
    CHECK_STR(refusal(&keys, "some", "a-", "one"), "");
    CHECK_STR(refusal(&keys, "some", "a-11", "one"), "");
    CHECK_STR(refusal(&keys, "some", "b-1", NULL), "forbidden");
    CHECK_STR(refusal(&keys, "some", "a", NULL), "forbidden");
    CHECK_STR(refusal(&keys, "root", "b-1", "one"), "");
    CHECK_STR(refusal(&keys, "op", "b-1", NULL), "forbidden");
    CHECK_STR(refusal(&keys, "op", "b-1", "op"), "forbidden");
    CHECK_STR(refusal(&keys, "eye", "b-1", NULL), "forbidden");
    CHECK_STR(refusal(&keys, "", "a-1", NULL), "invalid_api_key");
    auth_keys_free(&keys);
    CHECK_STR(refusal(&keys, "", "a-1", "x"), "");
}

TEST(operator_keys_own_the_workers_they_register_if_there_are_no_worker_keys)
{
    struct auth_keys keys = {0};
    char why[160];
    CHECK_INT(parse("{\"keys\":[{\"key\":\"op\",\"role\":\"operator\"},"
                    "{\"key\":\"ci\",\"role\":\"operator\"},{\"key\":\"eye\",\"role\":\"viewer\"}]}",
                    &keys, why),
              0);
    CHECK_STR(refusal(&keys, "op", "w-1", NULL), "");
    CHECK_STR(refusal(&keys, "op", "w-1", "op"), "");
    CHECK_STR(refusal(&keys, "op", "w-1", "ci"), "forbidden");
    /* The worker's original key is no longer in the key file. */
    CHECK_STR(refusal(&keys, "op", "w-1", "replaced"), "");
    CHECK_STR(refusal(&keys, "eye", "w-1", NULL), "forbidden");
    auth_keys_free(&keys);
}

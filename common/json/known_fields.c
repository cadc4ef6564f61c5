/* Checks user input for unknown fields and suggests the closest valid name. */
#include "common/json/known_fields.h"

#include <stdio.h>

#include "common/base/nearest.h"

int known_fields_check(const struct json *object, const char *known, const char *where, struct text_builder *why)
{
    if (!json_is(object, JSON_OBJECT)) return 0; /* The caller reports a wrong type. */
    for (const struct json *member = json_first(object); member != NULL; member = json_next(member)) {
        struct nearest nearest = nearest_start(text_of(json_key(member)));
        struct text rest = text_of(known), name = {0};
        while (rest.length > 0 && !text_equal(name, nearest.wanted)) (void)text_cut(rest, ' ', &name, &rest);
        if (text_equal(name, nearest.wanted)) continue;
        for (rest = text_of(known); rest.length > 0;) {
            (void)text_cut(rest, ' ', &name, &rest);
            nearest_offer(&nearest, name);
        }
        text_builder_clear(why);
        text_append_format(why, "%s%.64s is not a known field", where, json_key(member));
        nearest_append(&nearest, "", why);
        return ERR_INVALID;
    }
    return 0;
}

int known_fields_check_list(const struct json *list, const char *known, const char *name, struct text_builder *why)
{
    char where[64];
    unsigned at = 0;
    int rc = 0;
    if (!json_is(list, JSON_ARRAY)) return 0;
    for (const struct json *item = json_first(list); item != NULL && rc == 0; item = json_next(item)) {
        snprintf(where, sizeof where, "%s[%u].", name, at++);
        rc = known_fields_check(item, known, where, why);
    }
    return rc;
}

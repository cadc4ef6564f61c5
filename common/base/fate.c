#include "common/base/fate.h"

const char *const fate_names[FATES] = { "out", "no", "skip", "held", "rejected", "failed" };
const char *const fate_words[FATES + 1] = { "out", "no", "not taken", "held", "rejected", "failed", "unknown" };

enum fate fate_find(struct text name)
{
    enum fate fate = FATE_OUT;
    while (fate < FATES && !text_is(name, fate_names[fate]) && !text_is(name, fate_words[fate])) fate++;
    return fate;
}

bool fate_parse_list(struct text list, uint32_t *out)
{
    struct text one;
    *out = 0;
    for (bool has_more = true; has_more;) {
        has_more = text_cut(list, ',', &one, &list);
        *out |= 1u << fate_find(text_trim(one));
    }
    return *out >> FATES == 0;
}

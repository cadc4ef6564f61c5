/* Matches rule files with deployed pipelines by their names and programs. */
#include "cli/client/renames.h"

#include "common/base/mem.h"

/* The kinds of evidence that a pipeline belongs to a file, from the strongest to the weakest. */
enum evidence { UNCHANGED, EDITED, RENAMED, RECORDED_NAME, DEFAULT_NAME, EVIDENCE_KINDS };

static bool has_same_name(const struct rule_file *file, const struct deployed_pipeline *p)
{
    return strcmp(file->part.name, p->rule_name) == 0 && strcmp(file->group, p->rule_group) == 0;
}

static bool has_same_program(const struct rule_file *file, uint64_t hash, const struct deployed_pipeline *p)
{
    return file->source != NULL &&
           (strcmp(file->source, p->source) == 0 || hash == p->hashes.accepted || hash == p->hashes.last_read);
}

static bool matches(enum evidence evidence, const struct rule_file *file, uint64_t hash,
                    const struct deployed_pipeline *p)
{
    switch (evidence) {
    case UNCHANGED: return has_same_name(file, p) && has_same_program(file, hash, p);
    case EDITED: /* A copy of the earlier content must not take the pipeline away from the edited file. */
        return has_same_name(file, p) && (file->source == NULL || deployed_has_endpoints_of(p, file->source));
    case RENAMED: return p->is_in_scope && has_same_program(file, hash, p);
    case RECORDED_NAME: return has_same_name(file, p) && p->has_rule;
    case DEFAULT_NAME: return has_same_name(file, p);
    case EVIDENCE_KINDS: break;
    }
    UNREACHABLE();
}

static struct deployed_pipeline *find(enum evidence evidence, const struct rule_file *file, struct deployed *deployed)
{
    uint64_t hash = part_hash(&file->part);
    for (size_t i = 0; i < deployed->count; i++) {
        struct deployed_pipeline *p = &deployed->items[i];
        if (!p->is_claimed && matches(evidence, file, hash, p)) return p;
    }
    return NULL;
}

static bool claim(enum evidence evidence, struct rule_file *file, struct deployed *deployed)
{
    struct deployed_pipeline *p = file->pipeline == NULL ? find(evidence, file, deployed) : NULL;
    /* A file with the program of an unclaimed pipeline may have taken the name of a similar rule. */
    if (p == NULL || (evidence == EDITED && find(RENAMED, file, deployed) != NULL)) return false;
    p->is_claimed = true;
    file->pipeline = p;
    return true;
}

void renames_match(struct rule_file *files, size_t count, struct deployed *deployed)
{
    for (enum evidence evidence = 0; evidence < EVIDENCE_KINDS;) {
        bool has_claimed = false; /* A claim can rule out the rename of another file, so the round is repeated. */
        for (size_t i = 0; i < count; i++) has_claimed |= claim(evidence, &files[i], deployed);
        if (!has_claimed) evidence++;
    }
}

static bool is_taken(const struct rule_file *files, size_t count, const struct rule_file *file, const char *name,
                     const struct deployed *deployed)
{
    for (size_t i = 0; i < deployed->count; i++) {
        const struct deployed_pipeline *p = &deployed->items[i];
        if (strcmp(p->group, file->group) == 0 && strcmp(p->name, name) == 0) return true;
    }
    for (const struct rule_file *other = files; other < files + count; other++)
        if (other != file && other->pipeline == NULL && strcmp(other->group, file->group) == 0 &&
            strcmp(other->part.name, name) == 0)
            return true;
    return false;
}

void renames_name_pipeline(struct rule_file *files, size_t count, size_t at, const struct deployed *deployed)
{
    struct rule_file *file = &files[at];
    OWNED(text_builder) name = {0}, rule = {0};
    text_append_cstr(&name, file->pipeline != NULL ? file->pipeline->name : file->part.name);
    for (unsigned n = 2; file->pipeline == NULL && is_taken(files, count, file, name.data, deployed); n++) {
        text_builder_clear(&name);
        text_append_format(&name, "%.120s-%u", file->part.name, n);
    }
    bool is_implied = file->pipeline != NULL ? has_same_name(file, file->pipeline)
                                             : file->root == NULL && text_is(text_builder_view(&name), file->part.name);
    if (file->root != NULL) text_append_format(&rule, "%s/", file->root);
    text_append_format(&rule, "%s/%s", file->group, file->part.name);
    if (!is_implied) file->part.rule = text_builder_take(&rule);
    mem_replace(&file->part.name, text_builder_cstr(&name));
}

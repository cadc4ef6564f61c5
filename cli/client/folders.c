/* Finds the spec files and rules in folders, and assigns each rule to a group. */
#include "cli/client/folders.h"

#include <dirent.h>
#include <errno.h>
#include <libgen.h>
#include <sys/stat.h>
#include <unistd.h>

#include "cli/client/renames.h"
#include "cli/core/input.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/vpl/syntax/secrets.h"

#define NAME_SYNTAX "start with a letter or digit, and have at most 128 letters, digits, '_', '.' and '-'"

struct file_list {
    struct found_file {
        char *path; /* Owned. */
        const char *root; /* The folder argument that contains the file. NULL if an argument names the file itself. */
    } * items;
    size_t count;
};

struct reader {
    struct spec_items *items;
    struct folders_options options;
    struct file_list files;
    struct rule_file *rules;
    size_t rules_count;
    struct deployed deployed;
    struct map folders; /* The set of the groups for which a folder has rules. */
    struct map referenced; /* The file set (input.h) that programs import or read data from. */
    struct map listed; /* The file set that spec files name as a `source_file`. */
    struct map included; /* The file set that rules and listed programs import. */
};

/* ---- Listing files ---- */

static bool is_program(const char *path)
{
    return input_has_extension(path, ".vpl");
}

static bool is_directory(const char *path)
{
    struct stat info;
    return stat(path, &info) == 0 && S_ISDIR(info.st_mode);
}

static int is_visible(const struct dirent *entry)
{
    return entry->d_name[0] != '.';
}

static void add_file(struct file_list *files, const char *path, const char *root)
{
    files->items = mem_realloc_array(files->items, files->count + 1, sizeof *files->items);
    files->items[files->count++] = (struct found_file){mem_strdup(path), root};
}

static void file_list_free(struct file_list *files)
{
    for (size_t i = 0; i < files->count; i++) free(files->items[i].path);
    free(files->items);
}

/* Adds the programs and spec files of a folder. Includes its subfolders unless `root` is NULL. Prints an error if a
 * folder cannot be read, and continues with the others. */
static int list_folder(struct file_list *files, const char *folder, const char *root)
{
    struct dirent **names;
    int count = scandir(folder, &names, is_visible, alphasort), rc = 0;
    if (count < 0) {
        fprintf(stderr, "perun: %s: %s\n", folder, strerror(errno));
        return ERR_IO;
    }
    for (int i = 0; i < count; i++) {
        OWNED(text_builder) joined = {0};
        struct stat info;
        text_append_format(&joined, "%s%s%s", folder, text_ends_with(text_of(folder), "/") ? "" : "/",
                           names[i]->d_name);
        const char *path = text_builder_cstr(&joined);
        if (!is_directory(path)) {
            if (is_program(path) || spec_file_has_suffix(path)) add_file(files, path, root);
        } else if (root != NULL && lstat(path, &info) == 0 && S_ISLNK(info.st_mode)) { /* Links could form a cycle. */
            fprintf(stderr, "perun: %s: skipped, because it is a link to a folder; pass it as a separate argument\n",
                    path);
        } else if (root != NULL && list_folder(files, path, root) != 0) {
            rc = ERR_IO;
        }
        free(names[i]);
    }
    free(names);
    return rc;
}

static int list_argument(struct file_list *files, const char *path)
{
    size_t before = files->count;
    if (!is_directory(path)) {
        add_file(files, path, NULL);
        return 0;
    }
    int rc = list_folder(files, path, path);
    if (rc != 0 || files->count > before) return rc;
    fprintf(stderr, "perun: %s: the directory contains no .vpl, .json, .yaml or .yml files\n", path);
    return ERR_NOT_FOUND;
}

static struct part *add_failed_file(const struct reader *r, const char *path)
{
    return parts_add(&r->items->failed_files, PART_FILE, path, path);
}

/* A subfolder that cannot be read does not block the other files. */
static int list_paths(struct reader *r)
{
    for (size_t i = 0; i < r->options.paths->count; i++) {
        OWNED(capture) capture = {0};
        const char *path = r->options.paths->items[i];
        size_t before = r->files.count;
        capture_begin(&capture, NULL);
        int rc = list_argument(&r->files, path);
        const char *error = capture_end_and_print(&capture);
        if (rc != 0 && r->files.count == before) return EXIT_FAILED;
        if (rc != 0) part_settle(add_failed_file(r, path), PART_DEFERRED, error);
    }
    return EXIT_OK;
}

/* ---- Reading spec files ---- */

/* A spec file with an error may list programs, which must not become rules meanwhile. */
static void exclude_mentioned_programs(struct reader *r, const char *spec_path)
{
    OWNED(text_builder) text = {0}, ignored = {0};
    if (file_load(spec_path, INPUT_BYTES_MAX, &text, &ignored) != 0) return;
    for (size_t i = 0; i < r->files.count; i++) {
        const char *path = r->files.items[i].path, *slash = strrchr(path, '/'), *name = slash ? slash + 1 : path;
        const char *at = is_program(path) ? strstr(text_builder_cstr(&text), name) : NULL;
        while (at != NULL && at > text.data && strchr("\"' /", at[-1]) == NULL) at = strstr(at + 1, name);
        if (at != NULL && input_set_add(&r->listed, path))
            part_fail(add_failed_file(r, path), PART_REJECTED, "left out, because %s lists it and has an error",
                      spec_path);
    }
}

static int read_spec(struct reader *r, const struct found_file *file)
{
    OWNED(capture) capture = {0};
    bool is_merged = file->root != NULL || r->options.known != NULL;
    capture_begin(&capture, NULL);
    int rc = file->root != NULL ? input_check_regular(file->path) : 0;
    if (rc == 0) rc = spec_file_read(r->items, file->path, is_merged);
    if (rc != 0 && rc != ERR_REFUSED && file->root != NULL)
        fprintf(stderr,
                "  If %s is not a spec file, move it out of the folder or give it another suffix, such as .ndjson\n",
                file->path);
    const char *error = capture_end_and_print(&capture);
    if (rc == 0) return EXIT_OK;
    /* A missing variable suggests the wrong environment, so a command applies nothing. A site must keep running. */
    if (!is_merged || (rc == ERR_REFUSED && r->options.known == NULL)) return EXIT_FAILED;
    part_settle(add_failed_file(r, file->path), PART_REJECTED, error);
    exclude_mentioned_programs(r, file->path);
    return EXIT_OK;
}

static int read_specs(struct reader *r)
{
    bool has_folder = r->options.known != NULL;
    for (size_t i = 0; i < r->files.count; i++)
        if (is_program(r->files.items[i].path)) imports_collect(r->files.items[i].path, &r->referenced);
    for (size_t i = 0; i < r->files.count; i++) {
        const struct found_file *file = &r->files.items[i];
        has_folder |= file->root != NULL;
        if (is_program(file->path) || (file->root != NULL && input_set_has(&r->referenced, file->path))) continue;
        if (read_spec(r, file) != EXIT_OK) return EXIT_FAILED;
    }
    for (size_t i = 0; i < r->items->count; i++) {
        PARTS_EACH (part, &r->items->items[i].parts) {
            if (part->map.count == 0) continue;
            (void)input_set_add(&r->listed, part->path);
            imports_collect(part->path, &r->included);
        }
    }
    return spec_items_reject_namesakes(r->items) || has_folder ? EXIT_OK : EXIT_FAILED;
}

/* ---- Reading rules ---- */

/* Returns the name of a folder, also if the path refers to it as "." or "..". The caller frees it. */
static char *name_of_folder(const char *folder)
{
    OWNED(text_builder) child = {0};
    text_append_format(&child, "%s/.", folder);
    return input_folder_name(child.data);
}

/* Returns the group of a rule that is given without its folder, or NULL after rejecting the rule. */
static char *find_single_group(const struct reader *r, struct part *rule)
{
    OWNED(file_list) siblings = {0};
    OWNED(text_builder) group = {0};
    char *folder = input_folder_of(rule->path);
    if (list_folder(&siblings, folder, NULL) != 0) part_settle(rule, PART_REJECTED, "its folder cannot be read");
    const char **paths = mem_zalloc_array(siblings.count + 1, sizeof *paths);
    for (size_t i = 0; i < siblings.count; i++) paths[i] = siblings.items[i].path;
    bool is_found = rule->status == PART_PENDING && deployed_find_group(&r->deployed, rule, paths, &group);
    free((void *)paths);
    free(folder);
    return is_found ? text_builder_take(&group) : NULL;
}

/* Returns false after rejecting a rule that cannot be a pipeline of `group`. */
static bool check_identity(const struct reader *r, struct part *rule, const char *group)
{
    const struct spec_item *item = spec_items_find_group(r->items, group);
    struct part *other = item == NULL ? NULL : parts_find_pipeline(&item->parts, text_of(rule->name));
    for (struct rule_file *file = r->rules; file != NULL && file < r->rules + r->rules_count; file++)
        if (strcmp(file->part.name, rule->name) == 0 && strcmp(file->group, group) == 0) other = &file->part;
    if (!text_is_name(text_of(group), LIMIT_NAME_BYTES_MAX)) {
        part_fail(rule, PART_REJECTED,
                  "'%s' is not a valid group name; rename the folder, or use perun apply --group NAME. The name "
                  "must " NAME_SYNTAX,
                  group);
    } else if (!text_is_name(text_of(rule->name), LIMIT_NAME_BYTES_MAX)) {
        part_fail(rule, PART_REJECTED, "'%s' is not a valid pipeline name; rename the file, which must " NAME_SYNTAX,
                  rule->name);
    } else if (other != NULL) {
        part_fail(rule, PART_REJECTED, "pipeline %s/%s is already defined in %s; rename one of them", group, rule->name,
                  other->kind == PART_RULE ? other->path : "a spec file");
        /* Either file could be that of the deployed pipeline. */
        if (other->kind == PART_RULE) part_settle(other, PART_REJECTED, rule->error);
    } else {
        return true;
    }
    return false;
}

static void read_rule(struct reader *r, const struct found_file *file)
{
    OWNED(text_builder) masked = {0};
    struct rule_file rule = {.is_in_folder = file->root != NULL};
    spec_rule_read(&rule.part, file->path);
    rule.group = r->options.group != NULL ? mem_strdup(r->options.group)
                 : rule.is_in_folder      ? input_folder_name(file->path)
                                          : find_single_group(r, &rule.part);
    if (rule.group == NULL || !check_identity(r, &rule.part, rule.group)) {
        part_settle(add_failed_file(r, file->path), PART_REJECTED, rule.part.error);
        part_free(&rule.part);
        free(rule.group);
        return;
    }
    char *folder = input_folder_of(file->path);
    if (rule.is_in_folder && r->options.group == NULL && !input_is_same_file(folder, file->root))
        rule.root = name_of_folder(file->root);
    free(folder);
    vpl_append_masked(&masked, text_of(json_text_or(rule.part.content, "source", "")));
    if (rule.part.content != NULL) rule.source = mem_strdup(text_builder_cstr(&masked));
    if (rule.is_in_folder) map_put_cstr(&r->folders, rule.group, r);
    r->rules = mem_realloc_array(r->rules, r->rules_count + 1, sizeof *r->rules);
    r->rules[r->rules_count++] = rule;
}

/* True if the arguments lead to the file more than once, and another occurrence is used. */
static bool is_repeated(const struct reader *r, const struct found_file *file)
{
    for (const struct found_file *other = r->files.items; other < r->files.items + r->files.count; other++) {
        bool is_preferred = (other->root != NULL) == (file->root != NULL) ? other < file : other->root != NULL;
        bool is_same_argument = other->root != NULL && other->root == file->root;
        if (is_preferred && !is_same_argument && input_is_same_file(other->path, file->path)) return true;
    }
    return false;
}

static void read_rules(struct reader *r)
{
    for (size_t i = 0; i < r->files.count; i++) {
        const char *path = r->files.items[i].path;
        if (is_program(path) && !input_set_has(&r->referenced, path)) imports_collect(path, &r->included);
    }
    for (size_t i = 0; i < r->files.count; i++) {
        const struct found_file *file = &r->files.items[i];
        if (!is_program(file->path) || input_set_has(&r->listed, file->path) ||
            input_set_has(&r->included, file->path) || is_repeated(r, file))
            continue;
        if (input_set_has(&r->referenced, file->path))
            part_fail(add_failed_file(r, file->path), PART_REJECTED,
                      "only a cycle of imports leads to this file; remove one of the imports");
        else
            read_rule(r, file);
    }
}

/* ---- Assigning rules to pipelines ---- */

/* True if the pipeline's file would be in the folder `path`, or would be next to the rule `path` but is gone. */
static bool is_in_scope_of(const struct deployed_pipeline *p, const char *path)
{
    bool is_folder = is_directory(path);
    char *name = is_folder ? name_of_folder(path) : input_folder_name(path);
    char *stem = input_resolve_path(path, p->rule_name), *sibling = input_with_extension(text_of(stem), ".vpl");
    bool is_in_scope = is_folder ? strcmp(name, p->rule_group) == 0 || strcmp(name, p->rule_root) == 0
                                 : is_program(path) && strcmp(name, p->rule_group) == 0 && access(sibling, F_OK) != 0;
    free(sibling);
    free(stem);
    free(name);
    return is_in_scope;
}

static void prepare_matching(const struct reader *r, struct deployed_pipeline *p)
{
    OWNED(text_builder) key = {0};
    const struct spec_item *item = spec_items_find_group(r->items, p->group);
    const struct option_list *paths = r->options.paths;
    p->is_claimed = item != NULL && spec_item_defines(item, p->name);
    p->is_in_scope = map_get_cstr(&r->folders, p->rule_group) != NULL;
    for (size_t i = 0; i < paths->count && r->options.group == NULL; i++)
        p->is_in_scope = p->is_in_scope || is_in_scope_of(p, paths->items[i]);
    if (r->options.known == NULL) return;
    text_append_format(&key, "%s/%s", p->group, p->name);
    const struct rule_hashes *hashes = map_get_cstr(r->options.known, key.data);
    if (hashes != NULL) p->hashes = *hashes;
    p->is_in_scope |= r->folders.count > 0;
}

/* Two folders with the same name would share a group, and pruning either would delete the rules of the other. */
static void refuse_namesake_folder(const struct reader *r, struct rule_file *rule)
{
    char *folder = input_folder_of(rule->part.path);
    for (size_t i = 0; i < r->rules_count && rule->part.status == PART_PENDING; i++) {
        if (!r->rules[i].is_in_folder || strcmp(r->rules[i].group, rule->group) != 0) continue;
        char *other = input_folder_of(r->rules[i].part.path);
        if (!input_is_same_file(folder, other))
            part_fail(&rule->part, PART_REJECTED, "group %s is already defined in %s; rename one of the folders",
                      rule->group, other);
        free(other);
    }
    free(folder);
}

/* Moves the part to the item of its group. A rule joins the group that a spec file defines with that name. */
static void add_to_group(const struct reader *r, struct rule_file *rule)
{
    const char *group = rule->pipeline != NULL ? rule->pipeline->group : rule->group;
    struct spec_item *item = spec_items_find_group(r->items, group);
    if (item == NULL) item = spec_items_add(r->items, false, group, rule->part.path);
    if (rule->is_in_folder && !item->is_folder) {
        free(item->path);
        item->path = input_folder_of(rule->part.path);
    }
    item->is_folder |= rule->is_in_folder;
    item->is_merged = item->has_rules = true;
    struct part *part = parts_add(&item->parts, PART_RULE, "", "");
    part_free(part);
    *part = rule->part;
}

/* The group of a file that is given without its folder is only a guess. A renamed file stays in its recorded folder. */
static void keep_recorded_folder(struct rule_file *rule)
{
    char *folder_name = input_folder_name(rule->part.path);
    if (strcmp(folder_name, rule->pipeline->rule_group) == 0) {
        mem_replace(&rule->group, folder_name);
        if (rule->pipeline->rule_root[0] != '\0') mem_replace(&rule->root, rule->pipeline->rule_root);
    }
    free(folder_name);
}

static void assign_rules(struct reader *r)
{
    for (size_t i = 0; i < r->deployed.count; i++) prepare_matching(r, &r->deployed.items[i]);
    renames_match(r->rules, r->rules_count, &r->deployed);
    for (size_t i = 0; i < r->rules_count; i++) {
        struct rule_file *rule = &r->rules[i];
        bool is_new = rule->pipeline == NULL && rule->source != NULL;
        if (is_new && rule->is_in_folder && r->options.group == NULL) refuse_namesake_folder(r, rule);
        if (is_new) deployed_refuse_duplicate(&r->deployed, rule->group, &rule->part, rule->source);
        if (rule->pipeline != NULL && !rule->is_in_folder && r->options.group == NULL) keep_recorded_folder(rule);
        renames_name_pipeline(r->rules, r->rules_count, i, &r->deployed);
    }
    for (size_t i = 0; i < r->rules_count; i++) add_to_group(r, &r->rules[i]);
    for (size_t i = 0; i < r->deployed.count; i++) {
        const struct deployed_pipeline *p = &r->deployed.items[i];
        struct spec_item *item = spec_items_find_group(r->items, p->group);
        if (!p->is_claimed && p->is_in_scope && item != NULL && item->is_folder)
            parts_add(&item->parts, PART_ORPHAN, p->name, item->path)->status =
                r->options.prunes ? PART_PENDING : PART_SKIPPED;
    }
}

/* ---- Files that are no longer rules ---- */

static bool includes_file(const struct part *part, const char *path)
{
    for (size_t i = 0; i < part->map.count; i++)
        if (input_is_same_file(part->map.parts[i].path, path)) return true;
    return false;
}

/* Keeps the programs that now list or import the file `path` from running next to `p`, the rule that it was. */
static void refuse_former_rule(const struct reader *r, const char *path, const struct deployed_pipeline *p)
{
    OWNED(text_builder) fix = {0};
    const struct spec_item *own = spec_items_find_group(r->items, p->group);
    if (p->is_claimed || (own != NULL && !own->has_rules)) return; /* Applying the items replaces or removes it. */
    deployed_append_delete_command(&fix, p);
    for (const struct spec_item *item = r->items->items; item < r->items->items + r->items->count; item++) {
        PARTS_EACH (part, &item->parts) {
            if (part->status != PART_PENDING || !includes_file(part, path)) continue;
            if (item == own && parts_find_pipeline(&item->parts, text_of(p->name)) != NULL)
                mem_replace(&part->replaces, p->name);
            else
                part_fail(part, PART_DEFERRED,
                          "a rule would run twice, because %s already runs as pipeline %s/%s\n"
                          "  To move it without its state, first run: %s",
                          path, p->group, p->name, fix.data);
        }
    }
}

static void refuse_former_rules(const struct reader *r)
{
    for (size_t i = 0; i < r->files.count && r->items->count > 0; i++) {
        const char *path = r->files.items[i].path;
        if (r->files.items[i].root == NULL || !is_program(path)) continue;
        if (!input_set_has(&r->listed, path) && !input_set_has(&r->included, path)) continue;
        const struct deployed_pipeline *p = deployed_find_rule(&r->deployed, path, r->options.group);
        if (p != NULL) refuse_former_rule(r, path, p);
    }
}

/* ---- Entry points ---- */

int folders_list_specs(const char *path, struct option_list *out)
{
    struct file_list files = {0};
    char *copy = mem_strdup(path);
    int rc = is_directory(path) ? list_folder(&files, path, path) : list_folder(&files, dirname(copy), NULL);
    free(copy);
    for (size_t i = 0; i < files.count; i++)
        if (!is_program(files.items[i].path)) option_list_add(out, text_of(files.items[i].path));
    file_list_free(&files);
    return rc;
}

int folders_list_programs(const char *path, struct option_list *out)
{
    struct file_list files = {0};
    int rc = list_argument(&files, path);
    for (size_t i = 0; i < files.count; i++)
        if (files.items[i].root == NULL || is_program(files.items[i].path))
            option_list_add(out, text_of(files.items[i].path));
    file_list_free(&files);
    return rc;
}

static void reader_free(struct reader *r)
{
    for (size_t i = 0; i < r->rules_count; i++) {
        free(r->rules[i].group);
        free(r->rules[i].root);
        free(r->rules[i].source);
    }
    free(r->rules);
    deployed_free(&r->deployed);
    file_list_free(&r->files);
    map_free(&r->folders);
    map_free(&r->referenced);
    map_free(&r->listed);
    map_free(&r->included);
}

int folders_read(struct spec_items *items, struct client *client, struct folders_options options)
{
    OWNED(reader) r = {.items = items, .options = options};
    bool has_programs = false;
    int exit_code = list_paths(&r);
    if (exit_code == EXIT_OK) exit_code = read_specs(&r);
    for (size_t i = 0; i < r.files.count; i++) has_programs |= is_program(r.files.items[i].path);
    if (exit_code != EXIT_OK) return exit_code;
    if (has_programs && client != NULL) exit_code = deployed_read(&r.deployed, client);
    read_rules(&r); /* Prints the errors of the files even if the cluster is unreachable. */
    if (exit_code != EXIT_OK) return options.known == NULL && spec_items_have_failed(items) ? EXIT_FAILED : exit_code;
    assign_rules(&r);
    refuse_former_rules(&r);
    return EXIT_OK;
}

/* Finds the spec files and rules in folders, and assigns each rule to a group. */
#include "cli/client/folders.h"

#include <dirent.h>
#include <errno.h>
#include <sys/stat.h>

#include "cli/client/deployed.h"
#include "cli/client/rules.h"
#include "cli/core/input.h"
#include "common/base/limits.h"
#include "common/base/mem.h"

#define NAME_SYNTAX "start with a letter or digit, and have at most 128 letters, digits, '_', '.' and '-'"

struct file_list {
    struct found_file {
        char *path; /* Owned. */
        bool is_in_folder; /* Otherwise an argument names the file itself. */
    } * items;
    size_t count;
};

struct reader {
    struct spec_items *items;
    struct client *client;
    const char *group; /* The value of --group, or NULL. */
    bool prunes;
    struct file_list files;
    struct map referenced; /* The file set (input.h) that programs import or read data from. */
    struct map listed; /* The file set that spec files name as a `source_file`. */
    struct map included; /* The file set that rules and listed programs import. */
};

/* ---- Listing files ---- */

static bool is_program(const char *path)
{
    return text_ends_with(text_of(path), ".vpl");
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

static void add_file(struct file_list *files, const char *path, bool is_in_folder)
{
    files->items = mem_realloc_array(files->items, files->count + 1, sizeof *files->items);
    files->items[files->count++] = (struct found_file){mem_strdup(path), is_in_folder};
}

static void file_list_free(struct file_list *files)
{
    for (size_t i = 0; i < files->count; i++) free(files->items[i].path);
    free(files->items);
}

/* Adds the programs and spec files of a folder. Prints an error if a folder cannot be read. */
static int list_folder(struct file_list *files, const char *folder, bool is_recursive)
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
            if (is_program(path) || spec_file_has_suffix(path)) add_file(files, path, true);
        } else if (is_recursive && lstat(path, &info) == 0 && S_ISLNK(info.st_mode)) { /* Links could form a cycle. */
            fprintf(stderr, "perun: %s: skipped, because it is a link to a folder; pass it as a separate argument\n",
                    path);
        } else if (is_recursive && rc == 0) {
            rc = list_folder(files, path, true);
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
        add_file(files, path, false);
        return 0;
    }
    int rc = list_folder(files, path, true);
    if (rc != 0 || files->count > before) return rc;
    fprintf(stderr, "perun: %s: the directory contains no .vpl, .json, .yaml or .yml files\n", path);
    return ERR_NOT_FOUND;
}

/* ---- Reading spec files ---- */

static int read_specs(struct reader *r)
{
    for (size_t i = 0; i < r->files.count; i++)
        if (is_program(r->files.items[i].path)) imports_collect(r->files.items[i].path, &r->referenced);
    for (size_t i = 0; i < r->files.count; i++) {
        const struct found_file *file = &r->files.items[i];
        if (is_program(file->path) || (file->is_in_folder && input_set_has(&r->referenced, file->path))) continue;
        int rc = file->is_in_folder ? input_check_regular(file->path) : 0;
        if (rc == 0) rc = spec_file_read(r->items, file->path);
        if (rc != 0 && file->is_in_folder)
            fprintf(stderr,
                    "  Nothing is applied until this is fixed. If %s is not a spec file, move it out of the folder "
                    "or give it another suffix, such as .ndjson\n",
                    file->path);
        if (rc != 0) return rc;
    }
    for (size_t i = 0; i < r->items->count; i++) {
        for (size_t k = 0; k < r->items->items[i].sources.count; k++) {
            const char *path = r->items->items[i].sources.items[k].map.parts[0].path;
            (void)input_set_add(&r->listed, path);
            imports_collect(path, &r->included);
        }
    }
    return 0;
}

/* ---- Assigning rules to groups ---- */

/* Returns the item for the group of a rule. A rule joins the group that a spec file defines with that name. */
static struct spec_item *group_item(struct reader *r, const char *name, const struct found_file *file)
{
    char *folder = file->is_in_folder ? input_folder_of(file->path) : NULL;
    struct spec_item *found = NULL;
    for (size_t i = 0; i < r->items->count && found == NULL; i++) {
        struct spec_item *item = &r->items->items[i];
        /* Two folders with the same name get separate items, which spec_items_are_unique rejects. */
        bool is_other_folder =
            r->group == NULL && folder != NULL && item->is_folder && !input_is_same_file(item->path, folder);
        if (!item->is_connector && strcmp(item->name, name) == 0 && !is_other_folder) found = item;
    }
    if (found == NULL) found = spec_items_add(r->items, false, name, file->path);
    if (folder != NULL && !found->is_folder) mem_replace(&found->path, folder);
    found->is_folder |= folder != NULL;
    free(folder);
    return found;
}

/* Takes ownership of *rule. */
static void add_rule(struct reader *r, const struct found_file *file, const char *group, struct spec_rule *rule)
{
    if (!text_is_name(text_of(group), LIMIT_NAME_BYTES_MAX)) {
        fprintf(stderr,
                "perun: %s: '%s' is not a valid group name; pass --group NAME or rename the folder. The name "
                "must " NAME_SYNTAX "\n",
                file->path, group);
        r->items->has_failed_rules = true;
        spec_rule_free(rule);
    } else if (!rules_add(group_item(r, group, file), rule)) {
        r->items->has_failed_rules = true;
    }
}

/* Finds the group of a rule that is given without its folder, and adds the rule to it. */
static int add_single_rule(struct reader *r, const struct found_file *file, struct spec_rule *rule)
{
    OWNED(file_list) siblings = {0};
    OWNED(deployed) deployed = {0};
    OWNED(text_builder) group = {0};
    char *folder = input_folder_of(file->path);
    int exit_code = deployed_read(&deployed, r->client);
    if (exit_code == EXIT_OK && list_folder(&siblings, folder, false) != 0) exit_code = EXIT_FAILED;
    const char **paths = mem_zalloc_array(siblings.count + 1, sizeof *paths);
    for (size_t i = 0; i < siblings.count; i++) paths[i] = siblings.items[i].path;
    if (exit_code == EXIT_OK && deployed_find_group(&deployed, rule, paths, &group)) {
        add_rule(r, file, text_builder_cstr(&group), rule);
    } else {
        r->items->has_failed_rules = true;
        spec_rule_free(rule);
    }
    free((void *)paths);
    free(folder);
    return exit_code;
}

static int read_rule(struct reader *r, const struct found_file *file)
{
    struct spec_rule rule;
    spec_rule_read(&rule, file->path);
    if (!text_is_name(text_of(rule.name), LIMIT_NAME_BYTES_MAX)) {
        fprintf(stderr, "perun: %s: '%s' is not a valid pipeline name; rename the file, which must " NAME_SYNTAX "\n",
                file->path, rule.name);
        spec_rule_fail(&rule);
    }
    r->items->has_failed_rules |= rule.program == NULL;
    /* A folder's group needs even a failed rule, because that prevents pruning. */
    if (r->group != NULL || file->is_in_folder) {
        char *folder_name = input_folder_name(file->path);
        add_rule(r, file, r->group != NULL ? r->group : folder_name, &rule);
        free(folder_name);
    } else if (rule.program != NULL) {
        return add_single_rule(r, file, &rule);
    } else {
        spec_rule_free(&rule);
    }
    return EXIT_OK;
}

static bool is_covered_by_folder(const struct reader *r, const struct found_file *file)
{
    for (size_t i = 0; !file->is_in_folder && i < r->files.count; i++)
        if (r->files.items[i].is_in_folder && input_is_same_file(r->files.items[i].path, file->path)) return true;
    return false;
}

static int read_rules(struct reader *r)
{
    int exit_code = EXIT_OK;
    for (size_t i = 0; i < r->files.count; i++) {
        const char *path = r->files.items[i].path;
        if (is_program(path) && !input_set_has(&r->referenced, path)) imports_collect(path, &r->included);
    }
    for (size_t i = 0; i < r->files.count && exit_code == EXIT_OK; i++) {
        const struct found_file *file = &r->files.items[i];
        if (!is_program(file->path) || input_set_has(&r->listed, file->path) ||
            input_set_has(&r->included, file->path) || is_covered_by_folder(r, file))
            continue;
        if (input_set_has(&r->referenced, file->path)) {
            fprintf(stderr, "perun: %s: only a cycle of imports leads to this file; remove one of the imports\n",
                    file->path);
            return EXIT_FAILED;
        }
        exit_code = read_rule(r, file);
    }
    return exit_code;
}

/* ---- Files that are no longer rules ---- */

/* True if applying the items neither replaces nor removes the pipeline. Marks a group that depends on pruning. */
static bool is_left_running(const struct reader *r, const struct deployed_pipeline *p)
{
    for (size_t i = 0; i < r->items->count; i++) {
        struct spec_item *item = &r->items->items[i];
        if (item->is_connector || strcmp(item->name, p->group) != 0) continue;
        if (item->rules.count == 0 || spec_item_defines(item, p->name)) return false;
        item->has_former_rule = true;
        return !r->prunes || !item->is_folder;
    }
    return true;
}

/* Fails if a file that is now listed or imported would also keep running as the rule that it was. */
static int refuse_former_rules(const struct reader *r)
{
    OWNED(deployed) deployed = {0};
    int exit_code = EXIT_OK;
    bool has_read = false;
    for (size_t i = 0; i < r->files.count && exit_code == EXIT_OK; i++) {
        const char *path = r->files.items[i].path;
        bool is_listed = input_set_has(&r->listed, path);
        if (!r->files.items[i].is_in_folder || !is_program(path) || !(is_listed || input_set_has(&r->included, path)))
            continue;
        if (!has_read) exit_code = deployed_read(&deployed, r->client);
        has_read = true;
        const struct deployed_pipeline *p = deployed_find_rule(&deployed, path, r->group);
        if (p == NULL || !is_left_running(r, p)) continue;
        fprintf(stderr, "perun: %s: %s, but it already runs as pipeline %s/%s\n  To move it without its state, ", path,
                is_listed ? "a spec file lists this file" : "a program imports this file", p->group, p->name);
        deployed_print_delete_command(p);
        exit_code = EXIT_FAILED;
    }
    return exit_code;
}

int folders_list_specs(const char *folder, struct option_list *out)
{
    struct file_list files = {0};
    int rc = list_folder(&files, folder, true);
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
        if (!files.items[i].is_in_folder || is_program(files.items[i].path))
            option_list_add(out, text_of(files.items[i].path));
    file_list_free(&files);
    return rc;
}

int folders_read(struct spec_items *items, struct client *client, struct folders_options options)
{
    struct reader r = {.items = items, .client = client, .group = options.group, .prunes = options.prunes};
    int rc = 0;
    for (size_t i = 0; i < options.paths->count && rc == 0; i++) rc = list_argument(&r.files, options.paths->items[i]);
    if (rc == 0) rc = read_specs(&r);
    int exit_code = rc == 0 ? read_rules(&r) : EXIT_FAILED;
    if (exit_code == EXIT_OK) exit_code = spec_items_are_unique(items) ? refuse_former_rules(&r) : EXIT_FAILED;
    file_list_free(&r.files);
    map_free(&r.referenced);
    map_free(&r.listed);
    map_free(&r.included);
    return exit_code;
}

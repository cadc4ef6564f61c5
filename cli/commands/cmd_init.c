/* Implements `perun init`, which writes a starter folder for `perun run` and `perun test`. */
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "cli/client/discovery.h"
#include "cli/core/commands.h"
#include "cli/core/input.h"
#include "cli/core/variables.h"
#include "common/base/limits.h"
#include "common/base/shell.h"
#include "common/base/url.h"
#include "common/json/value.h"

struct init_options {
    char *broker;
};
static const struct option option_rows[] = {
    OPTION_ROW(struct init_options, broker, "broker", TEXT, "127.0.0.1:1883",
               "the MQTT broker, as HOST[:PORT] or a URL such as mqtts://HOST")};

struct starter_file {
    const char *name, *content;
    bool has_secret;
};

static const char connectors_head[] =
    "# The brokers and databases that rules refer to by name.\n"
    "connectors:\n"
    "  - name: plant\n"
    "    connector_type: mqtt\n"
    "    params:\n"
    "      # username: perun\n"
    "      # password: file:plant-password  # A file in the folder that --secrets-dir names.\n"
    "      url: ";

static const char rule[] = "# Raises an alarm for each sensor that reports over 80 degrees, and clears it below 75.\n"
                           "stream TooHot = Reading.from(plant, topic: \"sensors/+\")\n"
                           "    .partition_by(topic(1))\n"
                           "    .alarm(when: temperature > 80, clear: temperature < 75)\n"
                           "    .to(plant, topic: \"alarms/${key}/${alarm}\", retain: true)\n";

static const char events[] = "# The input of `perun test`, which compares the rule's output with too-hot.out.\n"
                             "@0s >sensors/oven1 {\"temperature\": 70}\n"
                             "@10s >sensors/oven1 {\"temperature\": 85}\n"
                             "@20s >sensors/oven1 {\"temperature\": 78}\n"
                             "@30s >sensors/oven1 {\"temperature\": 72}\n";

static const char outputs[] =
    "alarms/oven1/TooHot\t{\"event_type\":\"TooHot\",\"timestamp\":\"1970-01-01T00:00:10.000Z\",\"temperature\":85,"
    "\"alarm\":\"TooHot\",\"key\":\"oven1\",\"transition\":\"raised\",\"active\":true,"
    "\"since\":\"1970-01-01T00:00:10.000Z\"}\n"
    "alarms/oven1/TooHot\t{\"event_type\":\"TooHot\",\"timestamp\":\"1970-01-01T00:00:30.000Z\",\"temperature\":72,"
    "\"alarm\":\"TooHot\",\"key\":\"oven1\",\"transition\":\"cleared\",\"active\":false,"
    "\"since\":\"1970-01-01T00:00:10.000Z\"}\n";

static bool path_exists(const char *folder, const char *name, struct text_builder *path)
{
    text_append_format(path, "%s%s%s", folder, text_ends_with(text_of(folder), "/") ? "" : "/", name);
    return lstat(text_builder_cstr(path), &(struct stat){0}) == 0;
}

static bool write_file(const char *folder, struct starter_file file)
{
    OWNED(text_builder) path = {0};
    if (path_exists(folder, file.name, &path)) {
        printf("kept %s; add this line to it: %s", text_builder_cstr(&path), file.content);
        return true;
    }
    int fd = open(text_builder_cstr(&path), O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, file.has_secret ? 0600 : 0666);
    if (fd >= 0 && file.has_secret) discovery_share_with_service(text_builder_cstr(&path), fd);
    bool is_written = fd >= 0 && file_write(fd, file.content, strlen(file.content)) && close(fd) == 0;
    if (is_written)
        printf("created %s%s\n", text_builder_cstr(&path),
               file.has_secret ? " (private, because it has a secret)" : "");
    else
        fprintf(stderr, "perun init: cannot write %s: %s\n", text_builder_cstr(&path), strerror(errno));
    return is_written;
}

static int write_folder(const char *folder, const char *connectors, bool has_secret)
{
    const struct starter_file files[] = {{"connectors.yaml", connectors, has_secret},
                                         {"too-hot.vpl", rule, false},
                                         {"too-hot.evt", events, false},
                                         {"too-hot.out", outputs, false}};
    for (size_t i = 0; i < ARRAY_COUNT(files); i++) {
        OWNED(text_builder) path = {0};
        if (!path_exists(folder, files[i].name, &path)) continue;
        fprintf(stderr, "perun init: %s already exists, so nothing was written; choose another folder\n",
                text_builder_cstr(&path));
        return EXIT_FAILED;
    }
    if (mkdir(folder, 0777) != 0 && errno != EEXIST) {
        fprintf(stderr, "perun init: cannot create %s: %s\n", folder, strerror(errno));
        return EXIT_FAILED;
    }
    for (size_t i = 0; i < ARRAY_COUNT(files); i++)
        if (!write_file(folder, files[i])) return EXIT_FAILED;
    if (!write_file(folder, (struct starter_file){".gitignore", ".perun/\n", false})) return EXIT_FAILED;
    OWNED(text_builder) quoted = {0};
    shell_append_word(&quoted, folder);
    printf("\nTest the rule: perun test %s\nRun it:        perun run %s --watch\n", quoted.data, quoted.data);
    puts("Add your own:  see docs/getting-started/language.md");
    return EXIT_OK;
}

static bool is_group_name(const char *folder)
{
    OWNED(text_builder) path = {0};
    text_append_format(&path, "%s/", folder);
    char *name = input_folder_name(text_builder_cstr(&path));
    bool is_valid = text_is_name(text_of(name), LIMIT_NAME_BYTES_MAX);
    free(name);
    return is_valid;
}

static int init(const char *folder, const char *broker)
{
    OWNED(text_builder) url = {0}, escaped = {0}, connectors = {0};
    const char *why = "";
    text_append_format(&url, "%s%s", strstr(broker, "://") == NULL ? "mqtt://" : "", broker);
    if (url_parse(&(struct url){0}, text_builder_cstr(&url), URL_MQTT | URL_WEBSOCKET, &why) != 0)
        return command_usage("init", "--broker %s", why);
    if (!is_group_name(folder))
        return command_usage("init", "the folder's name becomes the name of the group, so it must start with a letter "
                                     "or digit, and contain only letters, digits, '_', '.' and '-'");
    text_append_cstr(&connectors, connectors_head);
    variables_append_escaped(&escaped, text_builder_view(&url));
    json_append_text(&connectors, text_builder_view(&escaped));
    text_append_char(&connectors, '\n');
    return write_folder(folder, text_builder_cstr(&connectors), url_secret(text_builder_view(&url), 0).length > 0);
}

int cmd_init(int argc, char **argv)
{
    struct init_options options = {0};
    OWNED(option_rest) rest = {0};
    int exit_code = EXIT_OK;
    if (!command_options("init", option_rows, ARRAY_COUNT(option_rows), &options, argc, argv, &rest, &exit_code))
        return exit_code;
    if (rest.positional_count > 1)
        exit_code = command_usage("init", "unexpected argument '%s'", rest.positional[1]);
    else
        exit_code = init(rest.positional_count == 0 ? "." : rest.positional[0], options.broker);
    options_free(option_rows, ARRAY_COUNT(option_rows), &options);
    return exit_code;
}

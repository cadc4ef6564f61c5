/* Parses the name of a group or pipeline. See pipeline_name.h. */
#include "cli/core/pipeline_name.h"

#include "cli/core/commands.h"
#include "common/base/mem.h"

bool pipeline_name_parse(const char *command, const char *argument, struct pipeline_name *out)
{
    const char *slash = strchr(argument, '/'), *instance = slash == NULL ? NULL : slash + 1;
    size_t group_length = strcspn(argument, "/"), pipeline_length = slash == NULL ? 0 : strcspn(instance, "#");
    if (group_length == 0 || (slash != NULL && (pipeline_length == 0 || strchr(instance, '/') != NULL))) {
        command_usage(command,
                      "'%s' is not a name of the form GROUP or GROUP/PIPELINE; 'perun get pipelines' lists them",
                      argument);
        return false;
    }
    *out = (struct pipeline_name){.group = mem_strndup(argument, group_length),
                                  .pipeline = slash == NULL ? NULL : mem_strndup(instance, pipeline_length),
                                  .instance = slash == NULL ? NULL : mem_strdup(instance)};
    return true;
}

bool pipeline_name_check_whole(const char *command, const struct pipeline_name *name)
{
    if (name->pipeline == NULL || strcmp(name->pipeline, name->instance) == 0) return true;
    command_usage(command, "this changes all replicas of a pipeline, so name the pipeline: %s/%s", name->group,
                  name->pipeline);
    return false;
}

void pipeline_name_free(struct pipeline_name *name)
{
    free(name->group);
    free(name->pipeline);
    free(name->instance);
    *name = (struct pipeline_name){0};
}

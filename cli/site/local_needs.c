/* Examines the cluster's connectors and those that programs declare. */
#include "cli/site/local_needs.h"

#include "cli/client/colocation.h"
#include "cli/client/deployed.h"
#include "cli/local/deployed_program.h"
#include "common/base/tzdata.h"
#include "common/catalog/connector_params.h"

static bool is_loopback_param(struct text type, const struct program_param *param)
{
    const struct connector_rule *rule = connector_rule_find(type, param->name);
    struct text rest = param->value, item;
    bool is_address = rule != NULL && (rule->value == CONNECTOR_HOST || rule->value == CONNECTOR_HOSTS ||
                                       rule->value == CONNECTOR_URL || rule->value == CONNECTOR_BROKER ||
                                       text_is(param->name, "servers") || text_is(param->name, "brokers"));
    for (bool has_more = is_address; has_more;) {
        has_more = text_cut(rest, ',', &item, &rest);
        if (colocation_is_loopback(item)) return true;
    }
    return false;
}

static void check_connector(struct text_builder *out, const char *owner, struct vpl_connector c, const char *address)
{
    OWNED(text_builder) prefix = {0};
    text_append_format(&prefix, "warning: %sconnector %.*s:", owner, TEXT_ARGS(c.name));
    if (text_is(c.kind, "file"))
        text_append_format(out,
                           "%s a file sink writes on the machine that runs its pipeline; start every machine with "
                           "--workdir, or use another sink\n",
                           prefix.data);
    if (text_is(c.kind, "console"))
        text_append_format(out, "%s a console sink prints on the machine that runs its pipeline\n", prefix.data);
    for (const struct program_param *p = c.params; p != NULL && p < c.params + c.params_count; p++) {
        const char *fix = text_starts_with(p->value, "env:")    ? "is a secret; set that variable on"
                          : text_starts_with(p->value, "file:") ? "is a secret; copy that file to the --secrets-dir of"
                          : connector_param_is_file(p->name)    ? "is a local file; copy it to the same path on"
                          : is_loopback_param(c.kind, p) ? "is a loopback address; use one that is reachable from"
                                                         : NULL;
        if (fix != NULL && p->value.length > 0)
            text_append_format(out, "%s %.*s %.*s %s %s\n", prefix.data, TEXT_ARGS(p->name), TEXT_ARGS(p->value), fix,
                               address);
    }
}

static void check_pipeline(struct text_builder *out, struct client *client, const struct deployed_pipeline *pipeline,
                           const char *address)
{
    OWNED(deployed_program) deployed = {0};
    OWNED(diag_list) ignored = {0};
    OWNED(text_builder) owner = {0};
    struct program *program = NULL;
    text_append_format(&owner, "pipeline %s/%s: ", pipeline->group, pipeline->name);
    int exit_code = deployed_program_fetch(&deployed, client, pipeline->group, pipeline->name);
    deployed.vpl.mode = VPL_RUN;
    deployed.vpl.has_masks = true;
    deployed.vpl.zones = &tzdata;
    if (exit_code != EXIT_OK || vpl_compile(&program, text_of(deployed.source), &deployed.vpl, &ignored) != 0) {
        text_append_format(out, "warning: %scannot examine its connectors; check that they work on %s\n", owner.data,
                           address);
        return;
    }
    for (uint32_t i = 0; i < program->connectors_count; i++) {
        const struct program_connector *c = &program->connectors[i];
        struct vpl_connector declared = {
            .name = c->name, .kind = c->kind, .params = c->params, .params_count = c->params_count};
        if (!c->is_external) check_connector(out, owner.data, declared, address);
    }
    program_free(program);
}

int local_needs_print(struct client *client, const char *address)
{
    OWNED(known_connectors) known = {0};
    OWNED(deployed) deployed = {0};
    OWNED(text_builder) warnings = {0};
    int exit_code = known_connectors_fetch(&known, client);
    if (exit_code == EXIT_OK) exit_code = deployed_read(&deployed, client);
    for (uint32_t i = 0; i < known.count; i++) check_connector(&warnings, "", known.items[i], address);
    for (size_t i = 0; i < deployed.count; i++) check_pipeline(&warnings, client, &deployed.items[i], address);
    fputs(text_builder_cstr(&warnings), stderr);
    return exit_code;
}

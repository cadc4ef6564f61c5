/* Compares the parameters that identify a session, and plans the sessions of both versions as a worker does. */
#include "coordinator/api/compile/session_change.h"

#include "common/base/mem.h"
#include "common/catalog/connector_params.h"
#include "common/catalog/connector_type.h"
#include "common/catalog/session_layout.h"
#include "common/catalog/session_list.h"
#include "common/vpl/program/feed.h"

static bool has_sessions(const struct instance *instance)
{
    return instance->has_run || instance_host(instance)->has_run;
}

static struct text layout_of(const struct instance *instance)
{
    return session_list_first(instance_host(instance)->sessions).layout;
}

/* ---- Parameters ---- */

static struct text value_or_default(const struct program_connector *connector, const struct connector_type *type,
                                    const char *name)
{
    struct text value = program_connector_param(connector, text_of(name));
    return value.length > 0 ? value : text_of(connector_param_default(type->name, name));
}

static bool has_other_session(const struct program_connector *before, const struct program_connector *after)
{
    const struct connector_type *type = connector_type_find(before->kind);
    if (type == NULL || type->session == NULL) return false;
    if (!text_equal(before->kind, after->kind)) return true;
    for (const char *const *name = type->session; *name != NULL; name++)
        if (!text_equal(value_or_default(before, type, *name), value_or_default(after, type, *name))) return true;
    return false;
}

static uint32_t hash_params(const struct program_connector *connector, const char *const *names)
{
    uint64_t hash = BYTES_HASH_SEED;
    for (; *names != NULL; names++) hash = text_hash(hash, program_connector_param(connector, text_of(*names)));
    return (uint32_t)hash;
}

static uint32_t address_of(const struct program_connector *connector)
{
    return hash_params(connector, (const char *const[]){"host", "port", "url", "servers", "brokers", NULL});
}

static uint32_t broker_of(const struct program_connector *connector)
{
    return address_of(connector) ^ hash_params(connector, (const char *const[]){"username", NULL});
}

/* ---- Subscriptions ---- */

struct version { /* The subscriptions of a program, and their sessions. */
    const struct program *program;
    struct program_subscription *all;
    struct layout_subscription *planned; /* Indexed like `all`. */
    uint32_t count;
    struct session_layout layout;
};

static const struct program_connector *connector_of(const struct version *version, uint32_t at)
{
    return &version->program->connectors[version->all[at].connector];
}

static struct version version_plan(const struct program *program, struct text previous_layout)
{
    struct version version = {.program = program};
    version.all = program_subscriptions(program, &version.count);
    while (version.count > 0 && version.all[version.count - 1].query != NULL) version.count--;
    version.planned = mem_zalloc_array(version.count + 1, sizeof *version.planned);
    for (uint32_t i = 0; i < version.count; i++) {
        const struct program_connector *connector = connector_of(&version, i);
        uint32_t connection = 0;
        while (!feed_shares_connection(&program->connectors[connection], connector)) connection++;
        version.planned[i] = (struct layout_subscription){.connection = connection,
                                                          .broker = broker_of(connector),
                                                          .connector = connector->name,
                                                          .filter = version.all[i].filter,
                                                          .share = version.all[i].share,
                                                          .filters_conflict = version.all[i].topics->overlaps};
    }
    session_layout_plan(&version.layout, previous_layout, version.planned, version.count);
    return version;
}

static void version_free(struct version *version)
{
    session_layout_free(&version->layout);
    free(version->planned);
    free(version->all);
}

static bool reads_address(const struct version *version, uint32_t address)
{
    for (uint32_t i = 0; i < version->count; i++)
        if (address_of(connector_of(version, i)) == address) return true;
    return false;
}

struct subscription {
    const struct version *version;
    uint32_t at;
};

static uint32_t tag_of(struct subscription s)
{
    return s.version->layout.sessions[s.version->planned[s.at].session].tag;
}

/* The position in a log belongs to the consumer, which all sessions of a pipeline share. */
static bool is_same_session(struct subscription a, struct subscription b)
{
    const struct program_connector *connector = connector_of(a.version, a.at);
    return !has_other_session(connector, connector_of(b.version, b.at)) &&
           text_equal(a.version->all[a.at].share, b.version->all[b.at].share) &&
           (tag_of(a) == tag_of(b) || program_connector_has(connector, CONNECTOR_LOG));
}

static bool is_unchanged_in(struct subscription s, const struct version *other)
{
    for (uint32_t i = 0; i < other->count; i++)
        if (text_equal(other->all[i].filter, s.version->all[s.at].filter) &&
            is_same_session(s, (struct subscription){other, i}))
            return true;
    return false;
}

/* An address that an edit adds may lead to the same broker as one that it removes. */
static bool may_get_same_messages(struct subscription removed, struct subscription added)
{
    const struct program_connector *old = connector_of(removed.version, removed.at),
                                   *new = connector_of(added.version, added.at);
    bool is_replaced =
        !reads_address(added.version, address_of(old)) && !reads_address(removed.version, address_of(new));
    return text_equal(old->kind, new->kind) && (is_replaced || address_of(old) == address_of(new)) &&
           old->topics->overlaps(removed.version->all[removed.at].filter, added.version->all[added.at].filter);
}

static bool moves_to_other_session(struct subscription old, const struct version *after)
{
    if (is_unchanged_in(old, after)) return false;
    for (struct subscription new = {after, 0}; new.at < after->count; new.at++)
        if (!is_same_session(old, new) && may_get_same_messages(old, new) && !is_unchanged_in(new, old.version))
            return true;
    return false;
}

bool session_change_in_program(const struct instance *instance, const struct program *before,
                               const struct program *after)
{
    if (!has_sessions(instance)) return false;
    for (const struct program_connector *a = before->connectors; a < before->connectors + before->connectors_count; a++)
        for (const struct program_connector *b = after->connectors; b < after->connectors + after->connectors_count;
             b++)
            if (text_equal(a->name, b->name) && has_other_session(a, b)) return true;
    /* The stored layout has the addresses that a worker resolved, so the old version is planned again. */
    OWNED(version) old = version_plan(before, layout_of(instance));
    OWNED(version) new = version_plan(after, text_builder_view(&old.layout.text));
    for (uint32_t i = 0; i < old.count; i++)
        if (moves_to_other_session((struct subscription){&old, i}, &new)) return true;
    return false;
}

/* ---- Cluster connectors ---- */

static struct program_connector as_declared(const struct connector_spec *spec, struct arena *arena)
{
    struct program_param *params = arena_alloc(arena, (spec->params.count + 1) * sizeof *params);
    for (uint32_t i = 0; i < spec->params.count; i++)
        params[i] = (struct program_param){.name = text_of(spec->params.items[i].key),
                                           .value = text_of(spec->params.items[i].value)};
    return (struct program_connector){
        .kind = text_of(spec->type), .params = params, .params_count = spec->params.count};
}

/* Connectors with equal parameters share a session. An edit of only one of them divides that session. */
bool session_change_in_connector(const struct instance *instance, const struct connector_spec *before,
                                 const struct connector_spec *after)
{
    OWNED(arena) arena = {0};
    if (instance_is_carrier(instance) || !has_sessions(instance) || !instance_uses(instance, before->name))
        return false;
    struct program_connector old = as_declared(before, &arena), new = as_declared(after, &arena);
    return has_other_session(&old, &new) ||
           (!feed_shares_connection(&old, &new) && !program_connector_has(&old, CONNECTOR_LOG) &&
            session_layout_is_shared(layout_of(instance), text_of(before->name)));
}

/* Compares the addresses of connectors with those of the members. */
#include "cli/client/colocation.h"

#include <ifaddrs.h>
#include <netdb.h>

#include "cli/client/deployed.h"
#include "common/base/clock.h"
#include "common/catalog/connector_params.h"
#include "common/vpl/connectors.h"

/* An alias of every address of this machine, which can have several networks. */
#define THIS_MACHINE "(this machine)"
#define DEBIAN_OWN_ADDRESS "127.0.1.1" /* Debian maps a machine's own name to this address. */
#define SILENT_DNS_MS 3000u /* A lookup that fails after this time has waited for name servers that do not respond. */

struct search {
    struct map own; /* Set of the IP addresses of this machine. */
    struct map machines; /* Maps each alias of a machine to its host. */
    struct map checked; /* Set of connector names with their addresses. */
    struct arena arena; /* Owns the hosts and the declarations. */
    void (*visit)(void *arg, const char *connector, const char *machine);
    void *arg;
    bool is_dns_silent; /* Further names are not looked up, because each would wait as long. */
};

struct text colocation_host_of(struct text address)
{
    struct text host = text_trim(address), before, after;
    const char *scheme_end = host.length == 0 ? NULL : memmem(host.data, host.length, "://", 3);
    if (scheme_end != NULL) host = text_slice(scheme_end + 3, host.length - (size_t)(scheme_end + 3 - host.data));
    if (text_starts_with(host, "/")) return host; /* A path names a Unix socket. */
    (void)text_cut(host, '/', &host, &after);
    if (text_cut(host, '@', &before, &after)) host = after;
    char end = text_consume(&host, '[') ? ']' : ':';
    (void)text_cut(host, end, &before, &after);
    bool is_bare_ipv6 = end == ':' && after.length > 0 && memchr(after.data, ':', after.length) != NULL;
    return is_bare_ipv6 ? host : before;
}

static void add_ip(struct map *set, const struct sockaddr *address)
{
    char ip[NI_MAXHOST];
    if (address == NULL || (address->sa_family != AF_INET && address->sa_family != AF_INET6)) return;
    socklen_t bytes = address->sa_family == AF_INET ? sizeof(struct sockaddr_in) : sizeof(struct sockaddr_in6);
    if (getnameinfo(address, bytes, ip, sizeof ip, NULL, 0, NI_NUMERICHOST) == 0) (void)map_put_cstr(set, ip, set);
}

/* Adds the host, its IP addresses, and finally THIS_MACHINE if that applies. */
static void list_aliases(struct map *out, struct search *s, struct text host)
{
    struct addrinfo *found = NULL, hints = {.ai_socktype = SOCK_STREAM};
    uint64_t started_ms = clock_monotonic_ms();
    bool is_own = false;
    (void)map_put(out, host, out);
    if (s->is_dns_silent) hints.ai_flags = AI_NUMERICHOST;
    int rc = getaddrinfo(arena_text(&s->arena, host).data, NULL, &hints, &found);
    s->is_dns_silent |= rc == EAI_AGAIN && clock_monotonic_ms() - started_ms >= SILENT_DNS_MS;
    if (rc != 0) return;
    for (const struct addrinfo *at = found; at != NULL; at = at->ai_next) add_ip(out, at->ai_addr);
    freeaddrinfo(found);
    MAP_EACH (alias, out) is_own |= map_get_cstr(&s->own, alias->key) != NULL;
    if (is_own) (void)map_put_cstr(out, THIS_MACHINE, out);
}

static void add_machine(struct search *s, const char *host)
{
    OWNED(map) aliases = {0};
    char *copy = arena_strndup(&s->arena, host, strlen(host));
    list_aliases(&aliases, s, text_of(host));
    MAP_EACH (alias, &aliases) (void)map_put_cstr(&s->machines, alias->key, copy);
}

/* Returns NULL if the host is none of the machines. */
static const char *find_machine(struct search *s, struct text host)
{
    OWNED(map) aliases = {0};
    list_aliases(&aliases, s, host);
    MAP_EACH (alias, &aliases)
        if (map_get_cstr(&s->machines, alias->key) != NULL) return map_get_cstr(&s->machines, alias->key);
    return NULL;
}

/* `value` can list several servers. The connector is reported only if all of them are on one machine. */
static void check_param(struct search *s, const char *connector, const char *param, struct text value)
{
    OWNED(text_builder) key = {0};
    struct text name = text_of(param);
    if (!text_is(name, "host") && !text_is(name, "url") && !text_is(name, "servers") && !text_is(name, "brokers"))
        return;
    text_append_format(&key, "%s %.*s", connector, TEXT_ARGS(value));
    if (connector_param_is_reference(value) || map_put_cstr(&s->checked, key.data, s) != NULL) return;
    const char *machine = NULL;
    for (struct text item; value.length > 0;) {
        (void)text_cut(value, ',', &item, &value);
        const char *found = find_machine(s, colocation_host_of(item));
        if (found == NULL || (machine != NULL && found != machine)) return;
        machine = found;
    }
    if (machine != NULL) s->visit(s->arg, connector, machine);
}

static void check_stored(void *arg, const struct json *connector)
{
    const char *name = json_text_or(connector, "name", "");
    struct text value;
    for (const struct json *param = json_first(json_get(connector, "params")); param != NULL; param = json_next(param))
        if (json_as_text(param, &value) == 0) check_param(arg, name, json_key(param), value);
}

static void check_declared(struct search *s, const char *source)
{
    uint32_t count;
    const struct connector_def *connectors = vpl_declared_connectors(text_of(source), &s->arena, &count);
    for (const struct connector_def *c = connectors; c < connectors + count; c++)
        for (uint32_t i = 0; i < c->params_count; i++)
            check_param(s, c->name, c->params[i].name, text_of(c->params[i].value));
}

int colocation_each(struct client *client, const struct json *members, const char *invited,
                    void (*visit)(void *arg, const char *connector, const char *machine), void *arg)
{
    OWNED(map) hosts = {0};
    OWNED(deployed) deployed = {0};
    for (const struct json *m = json_first(json_get(members, "members")); m != NULL; m = json_next(m))
        (void)map_put(&hosts, colocation_host_of(text_of(json_text_or(m, "address", ""))), &hosts);
    if (invited != NULL) (void)map_put_cstr(&hosts, invited, &hosts);
    if (hosts.count < 2) return EXIT_OK;
    struct search s = {.visit = visit, .arg = arg};
    struct ifaddrs *interfaces = NULL;
    (void)map_put_cstr(&s.own, DEBIAN_OWN_ADDRESS, &s);
    if (getifaddrs(&interfaces) == 0) {
        for (const struct ifaddrs *at = interfaces; at != NULL; at = at->ifa_next) add_ip(&s.own, at->ifa_addr);
        freeifaddrs(interfaces);
    }
    MAP_EACH (host, &hosts) add_machine(&s, host->key);
    int exit_code = client_each(client, "/connectors", "connectors", check_stored, &s);
    if (exit_code == EXIT_OK) exit_code = deployed_read(&deployed, client);
    for (size_t i = 0; i < deployed.count; i++) check_declared(&s, deployed.items[i].source);
    if (s.is_dns_silent)
        fputs("warning: a DNS lookup timed out, so not all connectors were checked for servers that run on the "
              "cluster's machines; check the name servers\n",
              client->errors);
    map_free(&s.own);
    map_free(&s.machines);
    map_free(&s.checked);
    arena_free(&s.arena);
    return exit_code;
}

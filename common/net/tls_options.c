/* Validates the --tls-* options and selects the files for each direction. */
#include "common/net/tls_options.h"

#include "common/base/file.h"

int tls_options_check_files(const struct tls_options *o, struct text_builder *why)
{
    const char *const files[][2] = {{"--tls-cert", o->cert},
                                    {"--tls-key", o->key},
                                    {"--tls-ca-cert", o->ca_cert},
                                    {"--tls-client-cert", o->client_cert},
                                    {"--tls-client-key", o->client_key}};
    int rc = 0;
    for (size_t i = 0; i < ARRAY_COUNT(files) && rc == 0; i++)
        rc = file_check_credential(files[i][0], files[i][1], why);
    return rc;
}

static bool is_required(const struct tls_options *o)
{
    return o->client_auth != NULL && strcmp(o->client_auth, "required") == 0;
}

static const char *find_conflict(const struct tls_options *o)
{
    if ((o->cert == NULL) != (o->key == NULL)) return "--tls-cert and --tls-key must be used together";
    if ((o->client_cert == NULL) != (o->client_key == NULL))
        return "--tls-client-cert and --tls-client-key must be used together";
    if (o->client_auth == NULL || strcmp(o->client_auth, "none") == 0) return NULL;
    if (!is_required(o)) return "--tls-client-auth must be required or none";
    if (o->cert == NULL) return "--tls-client-auth required needs --tls-cert and --tls-key";
    if (o->ca_cert == NULL)
        return "client certificates cannot be verified without a CA; set --tls-ca-cert, or --tls-client-auth none";
    return NULL;
}

int tls_options_resolve(struct tls_setup *out, const struct tls_options *o, struct text_builder *why)
{
    const char *conflict = find_conflict(o);
    if (conflict != NULL) text_append_cstr(why, conflict);
    if (conflict != NULL || tls_options_check_files(o, why) != 0) return ERR_INVALID;
    bool has_client_cert = o->client_cert != NULL;
    out->server = (struct tls_files){.ca = is_required(o) ? o->ca_cert : NULL, .cert = o->cert, .key = o->key};
    out->client = (struct tls_files){.ca = o->ca_cert,
                                     .cert = has_client_cert ? o->client_cert : o->cert,
                                     .key = has_client_cert ? o->client_key : o->key};
    return 0;
}

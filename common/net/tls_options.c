/* Validates the --tls-* options and selects the files for each direction. */
#include "common/net/tls_options.h"

#include <errno.h>
#include <unistd.h>

#include "common/base/file.h"

int tls_options_check_files(const struct tls_options *o, struct text_builder *why)
{
    const char *const files[][2] = {{"--tls-cert", o->cert},
                                    {"--tls-key", o->key},
                                    {"--tls-ca-cert", o->ca_cert},
                                    {"--tls-client-cert", o->client_cert},
                                    {"--tls-client-key", o->client_key}};
    int rc = 0;
    for (size_t i = 0; i < ARRAY_COUNT(files) && rc == 0; i++) {
        rc = file_check_credential(files[i][0], files[i][1], why);
        if (rc != 0) text_append_format(why, " (%s)", files[i][1]);
    }
    return rc;
}

/* `cert` is NULL for a file of certificates. Otherwise `path` is the private key of `cert`. */
static bool try_file(const char *option, const char *path, const char *cert, struct text_builder *why)
{
    if (path == NULL) return true;
    const char *problem = access(path, R_OK) != 0 ? strerror(errno)
                          : cert == NULL
                              ? tls_files_problem(TLS_CLIENT, &(struct tls_files){.ca = path})
                              : tls_files_problem(TLS_SERVER, &(struct tls_files){.cert = cert, .key = path});
    if (problem == NULL) return true;
    text_append_format(why, "cannot use %s %s: %s; ", option, path, problem);
    if (cert == NULL)
        text_append_cstr(why, "it must be a certificate in PEM format");
    else
        text_append_format(why, "it must contain the unencrypted PEM key of the certificate %s", cert);
    return false;
}

int tls_options_try_files(const struct tls_options *o, struct text_builder *why)
{
    bool has_key = o->client_key != NULL; /* A client's certificate file can also contain the key. */
    bool ok = try_file("--tls-ca-cert", o->ca_cert, NULL, why) && try_file("--tls-cert", o->cert, NULL, why) &&
              try_file("--tls-key", o->key, o->cert, why) && try_file("--tls-client-cert", o->client_cert, NULL, why) &&
              try_file(has_key ? "--tls-client-key" : "--tls-client-cert", has_key ? o->client_key : o->client_cert,
                       o->client_cert, why);
    return ok ? 0 : ERR_INVALID;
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

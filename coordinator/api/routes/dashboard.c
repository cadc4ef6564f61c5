/* Serves the dashboard at /ui/. The files of web/ are embedded in the binary, both plain and gzip-compressed. They
 * contain no cluster data, so they require no API key. The page fetches its data from the API with the user's key. */
#include <inttypes.h>
#include <stdio.h>

#include "common/base/embed.h"
#include "coordinator/api/handler.h"

#define X(symbol, name, type) \
    EMBED(symbol, PERUN_WEB_DIR "/" name ".plain"); \
    EMBED(symbol##_gz, PERUN_WEB_DIR "/" name ".gz");
#include "coordinator/api/routes/dashboard.def"
#undef X

static const struct file {
    const char *name, *content_type;
    const char *plain, *plain_end;
    const char *gzip, *gzip_end;
} files[] = {
#define X(symbol, name, type) \
    {name, type, embedded_##symbol, embedded_##symbol##_end, embedded_##symbol##_gz, embedded_##symbol##_gz_end},
#include "coordinator/api/routes/dashboard.def"
#undef X
};

static const struct file *file_named(const char *name)
{
    for (size_t i = 0; i < ARRAY_COUNT(files); i++)
        if (strcmp(files[i].name, name) == 0) return &files[i];
    return NULL;
}

/* Adds the Content-Security-Policy header. The page may connect to any coordinator, so it keeps working if the
 * coordinator that served it fails. All other hosts are blocked. */
static void add_policy(struct request *req)
{
    OWNED(text_builder) policy = {0};
    const struct control *control = backend_control(req->backend);
    text_append_cstr(&policy,
                     "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'");
    for (uint32_t i = 0; i < control->members_count; i++)
        text_append_format(&policy, " %s", control->members[i].address);
    text_append_cstr(&policy, "; base-uri 'none'; form-action 'none'; frame-ancestors 'none'");
    request_header(req, "content-security-policy", text_builder_cstr(&policy));
}

static void respond_file(struct request *req, const struct file *file)
{
    struct text plain = text_slice(file->plain, (size_t)(file->plain_end - file->plain)), client_etag = {0};
    char etag[24];
    (void)snprintf(etag, sizeof etag, "\"%016" PRIx64 "\"", bytes_hash(BYTES_HASH_SEED, plain.data, plain.length));
    request_header(req, "etag", etag);
    /* Always revalidate, so that old and new modules are never mixed. */
    request_header(req, "cache-control", "no-cache");
    request_header(req, "x-content-type-options", "nosniff");
    request_header(req, "referrer-policy", "no-referrer");
    add_policy(req);
    if (http_request_header(req->received, "if-none-match", &client_etag) && text_is(client_etag, etag)) {
        request_respond_as(req, 304, file->content_type, (struct text){0});
        return;
    }
    if (request_accepts_gzip(req)) {
        request_header(req, "content-encoding", "gzip");
        plain = text_slice(file->gzip, (size_t)(file->gzip_end - file->gzip));
    }
    request_respond_as(req, 200, file->content_type, plain);
}

void api_dashboard_file(struct request *req)
{
    const struct file *file = file_named(req->args[0]);
    if (file != NULL)
        respond_file(req, file);
    else
        request_fail(req, 404, "not_found", "The dashboard has no file '%s'", req->args[0]);
}

void api_dashboard(struct request *req)
{
    respond_file(req, file_named("index.html"));
}

/* Redirects /ui to /ui/. The location is relative so that it works behind a proxy that adds a path prefix. */
void api_dashboard_moved(struct request *req)
{
    request_header(req, "location", "ui/");
    request_respond_as(req, 308, "text/plain", (struct text){0});
}

void api_root(struct request *req)
{
    api_dashboard_moved(req);
}

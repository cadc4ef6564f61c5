/* The syntax of the HTTP connector's paths, headers and status lists. */
#pragma once

#include "common/catalog/topic_syntax.h"

/* The `path` argument of .to. Inserted values are percent-encoded, and a path cannot leave the connector's URL. */
extern const struct topic_syntax http_paths;

/* Appends `base` with its path and query extended by those of `path`. An empty or invalid `path` adds nothing. */
void http_append_url(struct text_builder *out, struct text base, struct text path);

/* Consumes the next "Name: value" line of *lines, skipping blank lines. Returns false at the end. */
bool http_next_header(struct text *lines, struct text *name, struct text *value);
/* False if a line is malformed or names a header that the sink must control. */
bool http_headers_are_valid(struct text lines);
bool http_is_header_value(struct text value);

/* A status list has the form "400, 404". Its entries range from 300 to 599, and it may be empty. */
bool http_statuses_are_valid(struct text list);
bool http_statuses_include(struct text list, unsigned status);

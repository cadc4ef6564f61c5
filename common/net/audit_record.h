/* One event of the audit log. docs/reference/access-control.md describes the fields. */
#pragma once

#include <stdint.h>

/* The category of an event, and how its repeats are logged. Each route has one of the first five values. */
enum audit_class {
    AUDIT_NONE, /* The request is logged only if it is refused. */
    AUDIT_WRITE, /* Each request has its own line. One without an effect is logged as AUDIT_FREQUENT_WRITE. */
    AUDIT_FREQUENT_WRITE, /* A write that programs repeat, such as an injection. Repeats are counted. */
    AUDIT_READ, /* The response can contain payloads. The first few repeats have their own lines. */
    AUDIT_FREQUENT_READ, /* A read of payloads that clients poll or fetch in parts. Repeats are counted. */
    AUDIT_REFUSAL,
    AUDIT_KEYS, /* A reload of the keys, or a change that it made. Each has its own line. */
};

#define AUDIT_OK "ok"
#define AUDIT_ANONYMOUS "anonymous" /* The actor of a client without a valid key. */
#define AUDIT_VARIOUS "*" /* Replaces a field that differs among the events of a summary. */

struct audit_record { /* All strings are borrowed. Unless noted, they may be NULL. */
    enum audit_class class;
    const char *action; /* For a request, the operationId of its route. */
    const char *object;
    const char *actor; /* The name of the key, or AUDIT_ANONYMOUS. Required, except with AUDIT_KEYS. */
    const char *address;
    const char *via; /* The part of perun that sent the request. */
    const char *result; /* AUDIT_OK, or an error code. Required. */
    unsigned status; /* The HTTP status, or 0. */
    /* Summaries omit these five fields. `path` is the decoded path, which the log encodes. */
    const char *method, *path, *request_id;
    const char *detail; /* Free text that no client has chosen. */
    const char *fields; /* More fields as ` name=value`, whose values come from audit_append_value. */
    uint64_t count; /* In a summary, the number of events that had no line of their own. Otherwise 0. */
};

/* Converts the outputs of alarms to the alerts of Alertmanager's API v2. No I/O.
 * See docs/reference/connectors/alertmanager.md. */
#pragma once

#include "common/json/value.h"

#define ALERTMANAGER_PATH "/api/v2/alerts"
#define ALERTMANAGER_BATCH 500u /* Outputs per request. */

/* Adds the alerts for one output to an open JSON array. `origin` is "group/pipeline#replica", where the group and
 * the replica are optional. `now_ms` is wall-clock time. A payload that is not an alarm's output becomes an alert
 * without labels, which the server rejects. */
void alertmanager_put_alerts(struct json_writer *w, struct text origin, struct text payload, uint64_t now_ms);

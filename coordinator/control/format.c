/* Detects obsolete formats in stored data. The format only increases, so the first negotiated format in a log is its
 * oldest. If no format was ever negotiated, the formats that the members announced are used. */
#include "coordinator/control/format.h"

#include "common/json/value.h"
#include "coordinator/control/command.h"

static void note_negotiated(struct format_scan *scan, uint32_t format)
{
    if (format == 0) return;
    *scan = (struct format_scan){.is_obsolete = format < CONTROL_FORMAT_MIN, .format = format, .is_final = true};
}

/* A member without a version was added by another coordinator and has not announced its format yet. */
static void note_member(struct format_scan *scan, const char *version, uint32_t format)
{
    if (text_of(version).length == 0 || format >= CONTROL_FORMAT_MIN) return;
    *scan = (struct format_scan){.is_obsolete = true, .format = format};
}

void format_scan_snapshot(struct format_scan *scan, struct bytes snapshot)
{
    struct text line, rest = text_slice((const char *)snapshot.data, snapshot.length);
    while (!scan->is_final && text_cut(rest, '\n', &line, &rest)) {
        struct json *json;
        if (json_parse_trusted(&json, line) != 0) return;
        struct text type = text_of(json_text_or(json, "t", ""));
        uint32_t format = (uint32_t)json_u64_or(json, "format", 0);
        if (text_is(type, "control")) note_negotiated(scan, format);
        if (text_is(type, "member")) note_member(scan, json_text_or(json, "version", NULL), format);
        json_free(json);
    }
}

void format_scan_command(struct format_scan *scan, struct bytes command)
{
    struct command *cmd;
    if (scan->is_final || command_decode(&cmd, command) != 0) return;
    if (cmd->kind == COMMAND_FORMAT_RAISED) note_negotiated(scan, cmd->format_raised.format);
    if (cmd->kind == COMMAND_MEMBER_PUT) note_member(scan, cmd->member_put.version, cmd->member_put.format);
    command_free(cmd);
}

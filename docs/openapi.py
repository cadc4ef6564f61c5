"""The OpenAPI documents of coordinators and workers, made of the tables of the code and of openapi.yaml, which says how it is written."""
import json
import pathlib
import re
import sys
from http import HTTPStatus

import yaml

ROOT = pathlib.Path(__file__).resolve().parents[1]
ABOUT = yaml.safe_load((ROOT / "docs/openapi.yaml").read_text())


def read(path):
    return (ROOT / path).read_text()


# ---- the tables ----
VERSION = re.search(r"^project\(perun VERSION ([\d.]+)", read("CMakeLists.txt"), re.M).group(1)
ERRORS = {code: (status, when) for status, code, when in re.findall(r'^X\((\d+), "(\w+)", "(.*)"\)$', read("common/net/api_errors.def"), re.M)}
ENUMS = {name: re.findall(r'^VALUE\(\w+, "(\w*)"\)', values, re.M)
         for name, values in re.findall(r"^ENUM\((\w+)\)\n(.*?)^END", read("coordinator/control/state.def"), re.M | re.S)}
ENUMS["run_state"] = re.findall(r'X\(\w+, "(\w+)"\)', read("common/base/run_state.h").split("#define RUN_STATES")[1])
LIMITS = {name: int(value) << int(shift or 0) for name, value, shift in re.findall(r"^#define (LIMIT_\w+) \(?(\d+)u(?: << (\d+)\))?", read("common/base/limits.h"), re.M)}
WIRE = {name: re.findall(r'\{ \.key = "(\w+)", WIRE_(\w+),([^{}]*)\}', rows)
        for name, rows in re.findall(r"^static const struct wire_field (\w+)_rows\[\] = \{\n(.*?)^\};", read("common/wire/messages.c"), re.M | re.S)}
WIRE_KINDS = {"TEXT": "string", "NAME": "string", "CUT": "string", "U64": "integer", "U32": "integer", "SECONDS": "integer", "BOOL": "boolean",
              "STATE": {"enum": "run_state"}, "TEXTS": {"items": "string"}, "LABELS": {"additionalProperties": "string"},
              "PARAMS": {"additionalProperties": ["string", "number", "boolean"]}}


COLUMNS = {"coordinator": "method path role flags handler query", "worker": "handler method path role flags query"}


def routes(part):
    """The public ones of a table, with their columns by name."""
    rows = [dict(zip(COLUMNS[part].split(), row.split(", "))) for row in re.findall(r"^X\((.*)\)$", read(f"{part}/api/routes.def"), re.M)]
    found = [{**row, "path": row["path"].replace("CLUSTER ", "/api/v1/cluster").replace('"', "")} for row in rows if "/internal/" not in row["path"]]
    other = set(ABOUT[part]) ^ {route["handler"] for route in found}
    if other:
        sys.exit(f"docs/openapi.yaml:1: it and {part}/api/routes.def must have the same handlers: {', '.join(sorted(other))}")
    return found


# ---- schemas ----
def wire(name):
    """What a message has, and what it must have."""
    properties = {}
    for key, kind, rest in WIRE[name]:
        inner = re.search(r"&(?:wire_)?(\w+)_fields", rest)
        properties[key] = WIRE_KINDS.get(kind) or ({"items": {"wire": inner[1]}} if kind == "LIST" else {"wire": inner[1]})
    return properties, [key for key, _, rest in WIRE[name] if "WIRE_NEEDED" in rest]


def schema(short):
    if isinstance(short, list):
        is_plain = all(isinstance(one, str) and one[0].islower() for one in short)
        return {**schema(short[0]), "type": short} if is_plain else {"anyOf": [schema(one) for one in short]}
    if isinstance(short, str):
        named = {"$ref": f"#/components/schemas/{short}"} if short[0].isupper() else {"type": short}
        return {**named, "format": "int64"} if short == "integer" else named
    if "page" in short:
        return schema({"properties": {short["page"]: {"items": short["of"]}, "total": "integer", "pagination": "Page"}})
    whole = {key: LIMITS[value] if str(value).startswith("LIMIT_") else value for key, value in short.items() if key not in ("optional", "wire")}
    if isinstance(short.get("enum"), str):
        words = [word or None for word in ENUMS[short["enum"]]]
        return {"type": ["string", "null"] if None in words else "string", "enum": words}
    if "wire" in short:                                    # of these unknown members are ignored
        properties, required = wire(short["wire"])
        whole = {"properties": {**short.get("properties", {}), **properties}, "additionalProperties": True,
                 "required": [*short.get("properties", {}), *required, *short.get("required", [])]}
    if "properties" in whole:
        whole["properties"] = {key: schema(value) for key, value in whole["properties"].items()}
        whole.setdefault("required", [key for key in whole["properties"] if key not in short.get("optional", [])])
        whole.setdefault("additionalProperties", False)
    if "items" in whole:
        whole["items"] = schema(whole["items"])
    if not isinstance(whole.get("additionalProperties", True), bool):
        whole["additionalProperties"] = schema(whole["additionalProperties"])
    kinds = {"properties": "object", "additionalProperties": "object", "items": "array", "pattern": "string", "enum": "string"}
    return {**{"type": kind for key, kind in kinds.items() if key in whole}, **whole}


def or_null(whole):
    return whole if "null" in whole.get("type", "") else {"anyOf": [whole, {"type": "null"}]}


def as_read(whole):
    """Of a request: null stands for what may be left out."""
    if "items" in whole:
        return {**whole, "items": as_read(whole["items"])}
    if "properties" not in whole:
        return whole
    return {**whole, "properties": {key: as_read(one) if key in whole["required"] else or_null(as_read(one)) for key, one in whole["properties"].items()}}


# ---- operations ----
def parameters(place, names, shared):
    for name in names:
        about = ABOUT["parameters"][name]
        shared[name] = {"name": name, "in": place, "required": place == "path", "schema": schema(about["schema"]), "description": about["description"]}
    return [{"$ref": f"#/components/parameters/{name}"} for name in names]


def traits(route, is_coordinator):
    """By what openapi.yaml gives errors to routes."""
    found = {"any", *re.findall(r"ROUTE_\w+", route["flags"])}
    is_counted = route["method"] != "GET" and "ROUTE_UNLIMITED" not in found if is_coordinator else "ROUTE_LIMITED" in found
    more = {"key": route["role"] != "NONE", "write": is_counted, "state": is_coordinator and "ROUTE_LOCAL" not in found}
    return found | {trait for trait, has in more.items() if has}


def content(kind):
    is_media_type = isinstance(kind, str) and "/" in kind
    return {} if kind is None else {"content": {kind: {}} if is_media_type else {"application/json": {"schema": schema(kind)}}}


def refusal(codes, name, shared):
    """A named response, for all operations that have the same."""
    narrowed = {"$ref": "#/components/schemas/Error", "properties": {"code": {"enum": sorted(codes)}}}
    shared[name] = {"description": "; ".join(f"`{code}`: {ERRORS[code][1]}" for code in sorted(codes)), "content": {"application/json": {"schema": narrowed}}}
    return {"$ref": f"#/components/responses/{name}"}


def refusals(codes, answers, shared):
    """By status; what any request may meet is the default."""
    common = ABOUT["errors"]["any"]
    found = {}
    for status in sorted({ERRORS[code][0] for code in codes.difference(common)} | {status for status in answers if status >= "400"}):
        here = sorted(code for code in codes if ERRORS[code][0] == status)
        found[status] = refusal(here, ".".join([status, *here]), shared)
    return {**found, "default": refusal(common, "default", shared)}


def operation(route, about, is_coordinator, shared):
    found = traits(route, is_coordinator)
    query = [] if route["query"] == "NULL" else route["query"].strip('"').split()
    headers = about.get("headers", []) + ["idempotency-key"] * ("ROUTE_IDEMPOTENT" in found)
    if "state" in found and route["method"] == "GET":
        query.append("consistency")
    made = {"operationId": route["handler"].replace("worker_api_", ""), "summary": about["summary"],
            "security": [] if route["role"] == "NONE" else [{"key": [route["role"].lower()]}],
            "parameters": [one for place, names in [("path", re.findall(r"\{(\w+)\}", route["path"])), ("query", query), ("header", headers)]
                           for one in parameters(place, names, shared["parameters"])]}
    if "request" in about:
        body, is_required = as_read(schema(about["request"])), "ROUTE_BODY" in found
        made["requestBody"] = {"required": is_required, "content": {"application/json": {"schema": body if is_required else or_null(body)}}}
    codes = {code for trait in found for code in ABOUT["errors"].get(trait, [])} | set(about.get("errors", []))
    made["responses"] = {str(status): {"description": HTTPStatus(status).phrase, **content(kind)} for status, kind in about["answers"].items()}
    for status, refused in refusals(codes, made["responses"], shared["responses"]).items():
        answer = made["responses"].setdefault(status, refused)
        if answer is not refused:                          # /readyz says no with words of its own
            found = answer["content"]["application/json"]
            found["schema"] = {"anyOf": [found["schema"], {"$ref": "#/components/schemas/Error"}]}
    return made


def mark_stale(answer, schemas):
    """Every read of the replicated state may begin with `stale_since`."""
    if "anyOf" in answer:
        for one in answer["anyOf"]:
            mark_stale(one, schemas)
    elif "$ref" in answer:
        mark_stale(schemas[answer["$ref"].rsplit("/", 1)[1]], schemas)
    else:
        answer["properties"]["stale_since"] = {**schema("Time"), "description": "no leader is known since: this may be old"}


def used(part, schemas, found):
    """Names of all schemas that `part` needs."""
    for name in re.findall(r'"#/components/schemas/(\w+)"', json.dumps(part)):
        if name not in found:
            found.add(name)
            used(schemas[name], schemas, found)
    return found


def document(part):
    is_coordinator = part == "coordinator"
    schemas = {name: schema(short) for name, short in ABOUT["schemas"].items()}
    paths, shared = {}, {"parameters": {}, "responses": {}}
    for route in routes(part):
        made = operation(route, ABOUT[part][route["handler"]], is_coordinator, shared)
        paths.setdefault(route["path"], {})[route["method"].lower()] = made
        answer = made["responses"].get("200", {}).get("content", {}).get("application/json", {}).get("schema")
        if answer and route["method"] == "GET" and "state" in traits(route, is_coordinator):
            mark_stale(answer, schemas)
    needed = used([paths, shared], schemas, set())
    return {"openapi": "3.1.0", "info": {**ABOUT["info"], "title": f"perun {part}", "version": VERSION}, "paths": paths,
            "components": {"securitySchemes": {"key": {"type": "apiKey", "in": "header", "name": "x-api-key"}},
                           **shared, "schemas": {name: schemas[name] for name in schemas if name in needed}}}


def spread(value, levels):
    """JSON with a line for each operation and schema, so that changes can be read."""
    if levels == 0 or not isinstance(value, dict):
        return json.dumps(value, separators=(",", ":"))
    return "{\n" + ",\n".join(f"{json.dumps(key)}:{spread(inner, levels - 1)}" for key, inner in value.items()) + "\n}"


def documents():
    return [(f"{part}/api/openapi.json", spread(document(part), 3) + "\n") for part in COLUMNS]

"""Builds the OpenAPI documents for coordinators and workers from the C tables and docs/openapi.yaml.

These documents are exact. openapi_clients.py derives the served ones, and api_pages.py the REST reference.
"""

import json
import re
import sys
from http import HTTPStatus

import yaml
from c_tables import ROOT, macro_calls, read_source, read_table


def read_enums():
    """Returns the JSON strings of each enum that a schema can refer to."""
    blocks = re.findall(r"\bENUM\(\s*(\w+)\s*\)(.*?)\bEND\(", read_source("coordinator/control/state/state.def"), re.S)
    enums = {name: [value for _, value in macro_calls(body, "VALUE")] for name, body in blocks}
    run_states = re.search(r"#define RUN_STATES\(X\)(.*)", read_source("common/model/run_state.h"))[1]
    enums["condition_type"] = [row[1] for row in read_table("common/model/conditions.def")]
    return {**enums, "run_state": [value for _, value in macro_calls(run_states)]}


def read_limits():
    """Returns the LIMIT_* constants that are defined as a number or a shifted number."""
    pattern = r"^#define (LIMIT_\w+) +\(?(\d+)u(?: +<< +(\d+)\))?"
    matches = re.findall(pattern, read_source("common/base/limits.h"), re.M)
    return {name: int(value) << int(shift or 0) for name, value, shift in matches}


def read_wire_tables():
    """Returns the fields of each control protocol message as (key, type, remaining initializers)."""
    table = r"struct\s+wire_field\s+(\w+)_rows\[\]\s*=\s*\{(.*?)\};"
    field = r'\{\s*\.key\s*=\s*"(\w+)",\s*(WIRE_\w+),([^{}]*)\}'
    tables = re.findall(table, read_source("common/wire/messages.c"), re.S)
    return {name: re.findall(field, rows) for name, rows in tables}


DEFINITIONS = yaml.safe_load((ROOT / "docs/openapi.yaml").read_text())
VERSION = re.search(r"^project\(\s*perun\s+VERSION\s+([\d.]+)", (ROOT / "CMakeLists.txt").read_text(), re.M)[1]
ERRORS = {code: (status, description) for status, code, description in read_table("common/net/api_errors.def")}
ENUMS = read_enums()
LIMITS = read_limits()
WIRE_TABLES = read_wire_tables()
WIRE_TYPES = {
    "WIRE_STRING": "string",
    "WIRE_NAME": "string",
    "WIRE_TRUNCATED": "string",
    "WIRE_U64": "integer",
    "WIRE_U32": "integer",
    "WIRE_SECONDS": "integer",
    "WIRE_BOOL": "boolean",
    "WIRE_STATE": {"enum": "run_state"},
    "WIRE_STRINGS": {"items": "string"},
    "WIRE_LABELS": {"additionalProperties": "string"},
    "WIRE_PARAMS": {"additionalProperties": ["string", "number", "boolean"]},
}
# Without these keywords, generated clients use 32-bit numbers and objects that allow no fields.
TYPE_DETAILS = {
    "integer": {"format": "int64"},
    "number": {"format": "double"},
    "object": {"additionalProperties": True},
}
JSON_TYPES = {bool: "boolean", str: "string"}
ROUTE_COLUMNS = {
    "coordinator": ["method", "path", "role", "flags", "handler", "query", "audit"],
    "worker": ["handler", "method", "path", "role", "flags", "query", "audit"],
}


def routes(daemon):
    """Returns the public routes of a daemon, each as a dictionary keyed by column name."""
    path = f"{daemon}/api/routes.def"
    rows = [dict(zip(ROUTE_COLUMNS[daemon], row, strict=True)) for row in read_table(path)]
    public = [row for row in rows if "/internal/" not in row["path"]]
    mismatched = ", ".join(sorted(set(DEFINITIONS[daemon]) ^ {route["handler"] for route in public}))
    if mismatched:
        sys.exit(f"docs/openapi.yaml:1: these handlers must be listed both here and in {path}: {mismatched}")
    return public


def wire_properties(name):
    """Returns the properties of a control protocol message and the names of its required fields."""
    properties = {}
    for key, kind, rest in WIRE_TABLES[name]:
        inner = re.search(r"&(?:wire_)?(\w+)_fields", rest)
        properties[key] = WIRE_TYPES.get(kind) or (
            {"items": {"wire": inner[1]}} if kind == "WIRE_LIST" else {"wire": inner[1]}
        )
    return properties, [key for key, _, rest in WIRE_TABLES[name] if "WIRE_REQUIRED" in rest]


def with_base(shorthand):
    """Resolves `extends`. The result records the name of the base schema in `x-extends`."""
    base = DEFINITIONS["schemas"][shorthand["extends"]]
    return {
        **{key: value for key, value in shorthand.items() if key != "extends"},
        "x-extends": shorthand["extends"],
        "properties": {**base["properties"], **shorthand.get("properties", {})},
        "describe": {**base.get("describe", {}), **shorthand.get("describe", {})},
        "optional": base.get("optional", []) + shorthand.get("optional", []),
    }


def describe(objects, descriptions):
    """Adds the texts of a `describe` section to the properties of the expanded schemas in `objects`."""
    for names, text in descriptions.items():
        for name in names.split(", "):
            found = [each["properties"][name] for each in objects if name in each.get("properties", {})]
            if not found:
                sys.exit(f"docs/openapi.yaml:1: `describe` names the unknown property {name}: {text}")
            found[0]["description"] = text


def schema(shorthand):
    """Expands the shorthand notation of openapi.yaml into JSON Schema."""
    if isinstance(shorthand, list):
        is_plain = all(isinstance(item, str) and item[0].islower() for item in shorthand)
        return (
            {**schema(shorthand[0]), "type": shorthand} if is_plain else {"anyOf": [schema(item) for item in shorthand]}
        )
    if isinstance(shorthand, str):
        named = {"$ref": f"#/components/schemas/{shorthand}"} if shorthand[0].isupper() else {"type": shorthand}
        return {**named, **TYPE_DETAILS.get(shorthand, {})}
    if "page" in shorthand:
        return schema(
            {"properties": {shorthand["page"]: {"items": shorthand["of"]}, "total": "integer", "pagination": "Page"}}
        )
    if "extends" in shorthand:
        return schema(with_base(shorthand))
    expanded = {
        key: LIMITS[value] if str(value).startswith("LIMIT_") else value
        for key, value in shorthand.items()
        if key not in ("optional", "wire", "describe")
    }
    if isinstance(shorthand.get("enum"), str):
        values = [value or None for value in ENUMS[shorthand["enum"]] if value not in shorthand.get("without", ())]
        return {"type": ["string", "null"] if None in values else "string", "enum": values}
    if "const" in expanded:  # Client generators need a type, and some ignore `const`.
        value = expanded.pop("const")
        expanded = {"type": JSON_TYPES[type(value)], "enum": [value], **expanded}
    if "wire" in shorthand:  # The control protocol ignores unknown fields.
        properties, required = wire_properties(shorthand["wire"])
        expanded = {
            "properties": {**shorthand.get("properties", {}), **properties},
            "additionalProperties": True,
            "required": [*shorthand.get("properties", {}), *required, *shorthand.get("required", [])],
        }
    if "properties" in expanded:
        expanded["properties"] = {key: schema(value) for key, value in expanded["properties"].items()}
        expanded.setdefault(
            "required", [key for key in expanded["properties"] if key not in shorthand.get("optional", [])]
        )
        expanded.setdefault("additionalProperties", False)
        describe([expanded], shorthand.get("describe", {}))
    if "items" in expanded:
        expanded["items"] = schema(expanded["items"])
    if not isinstance(expanded.get("additionalProperties", True), bool):
        expanded["additionalProperties"] = schema(expanded["additionalProperties"])
    kinds = {
        "properties": "object",
        "additionalProperties": "object",
        "items": "array",
        "pattern": "string",
        "enum": "string",
    }
    implied = {"type": kind for key, kind in kinds.items() if key in expanded}
    return {**implied, **TYPE_DETAILS.get(expanded.get("type"), {}), **expanded}


def nullable(expanded):
    if "null" in expanded.get("type", ""):
        return expanded
    description = {key: expanded.pop(key) for key in ["description"] if key in expanded}
    return {"anyOf": [expanded, {"type": "null"}], **description}


def request_schema(expanded):
    """Makes the optional fields of a request schema nullable, because the API treats null as omitted."""
    if "items" in expanded:
        return {**expanded, "items": request_schema(expanded["items"])}
    if "properties" not in expanded:
        return expanded
    return {
        **expanded,
        "properties": {
            key: request_schema(item) if key in expanded["required"] else nullable(request_schema(item))
            for key, item in expanded["properties"].items()
        },
    }


def parameters(location, names, shared, is_worker):
    references = []
    for name in names:
        definition = DEFINITIONS["parameters"][name]
        worker_description = definition.get("worker_description") if is_worker else None
        # Generators derive type names from these keys, so a key must differ from the names of all schemas.
        key = f"{name}.{location}"
        references.append({"$ref": f"#/components/parameters/{key}"})
        shared[key] = {
            "name": name,
            "in": location,
            "required": location == "path",
            "schema": schema(definition["schema"]),
            "description": worker_description or definition["description"],
        }
    return references


def traits(route, is_coordinator):
    """Returns the traits of a route, which select its error codes from the `errors` section of openapi.yaml."""
    found = {"any", *re.findall(r"ROUTE_\w+", route["flags"])}
    is_rate_limited = (
        route["method"] != "GET" and "ROUTE_UNLIMITED" not in found if is_coordinator else "ROUTE_LIMITED" in found
    )
    derived = {
        "key": route["role"] != "NONE",
        "write": is_rate_limited,
        "state": is_coordinator and "ROUTE_LOCAL" not in found,
    }
    return found | {trait for trait, applies in derived.items() if applies}


def content(kind):
    """Returns the content of a response. `kind` is a schema, the media type of another format, or None."""
    if kind is None:
        return {}
    if isinstance(kind, str) and "/" in kind:
        body = {"type": "string"} if kind.startswith("text/") else {"type": "string", "format": "binary"}
        return {"content": {kind: {"schema": body}}}
    return {"content": {"application/json": {"schema": schema(kind)}}}


def error_response(codes, name, shared):
    """Registers a shared response for a set of error codes and returns a reference to it."""
    shared[name] = {
        "description": "; ".join(f"`{code}`: {ERRORS[code][1]}" for code in sorted(codes)),
        "content": {"application/json": {"schema": schema("Error"), "x-error-codes": sorted(codes)}},
    }
    return {"$ref": f"#/components/responses/{name}"}


def error_responses(codes, responses, shared):
    """Returns the error responses by HTTP status. Errors common to all routes form the default response."""
    common = DEFINITIONS["errors"]["any"]
    found = {}
    for status in sorted(
        {ERRORS[code][0] for code in codes.difference(common)} | {status for status in responses if status >= "400"}
    ):
        status_codes = sorted(code for code in codes if ERRORS[code][0] == status)
        found[status] = error_response(status_codes, ".".join([status, *status_codes]), shared)
    return {**found, "default": error_response(common, "default", shared)}


def bodies(definition, is_required):
    """Returns the request body, or None, and the successful responses of an operation."""
    request = schema(definition.get("request", {}))
    responses = {
        str(status): {"description": HTTPStatus(status).phrase, **content(kind)}
        for status, kind in definition["responses"].items()
    }
    response = next(iter(responses.values())).get("content", {}).get("application/json", {})
    describe([request, response.get("schema", {})], definition.get("describe", {}))
    media = {"schema": request_schema(request) if is_required else nullable(request_schema(request))}
    for side, example in definition.get("example", {}).items():
        {"request": media, "response": response}[side]["example"] = example
    return {"required": is_required, "content": {"application/json": media}} if request else None, responses


def operation(route, definition, is_coordinator, shared):
    if definition.get("tag") not in DEFINITIONS["tags"]:
        sys.exit(f"docs/openapi.yaml:1: {route['handler']} needs a `tag` from the section `tags`")
    found = traits(route, is_coordinator)
    query = (route["query"] or "").split()
    headers = definition.get("headers", []) + ["idempotency-key"] * ("ROUTE_IDEMPOTENT" in found)
    if "state" in found and route["method"] == "GET":
        query.append("consistency")
    result = {
        "operationId": route["handler"].replace("worker_api_", ""),
        "summary": definition["summary"],
        **({"description": definition["description"]} if "description" in definition else {}),
        **({"x-internal": True} if definition.get("internal") else {}),
        "tags": [definition["tag"]],
        "security": [] if route["role"] == "NONE" else [{"key": [route["role"].lower()]}],
        "parameters": [
            item
            for location, names in [
                ("path", re.findall(r"\{(\w+)\}", route["path"])),
                ("query", query),
                ("header", headers),
            ]
            for item in parameters(location, names, shared["parameters"], route["handler"].startswith("worker_api_"))
        ],
    }
    request, result["responses"] = bodies(definition, "ROUTE_BODY" in found)
    if request:
        result["requestBody"] = request
    if "ROUTE_PROGRAM" in found:
        result["requestBody"]["content"]["text/x-vpl"] = {"schema": {"type": "string"}}
    codes = {code for trait in found for code in DEFINITIONS["errors"].get(trait, [])} | set(
        definition.get("errors", [])
    )
    for status, error in error_responses(codes, result["responses"], shared["responses"]).items():
        response = result["responses"].setdefault(status, error)
        if response is not error:  # Health probes have their own body format for status 503.
            media = response["content"]["application/json"]
            media["schema"] = {"anyOf": [media["schema"], {"$ref": "#/components/schemas/Error"}]}
    return result


def add_stale_since(response, schemas):
    """Adds the optional `stale_since` field, which any read of the replicated state can return."""
    if "anyOf" in response:
        for item in response["anyOf"]:
            add_stale_since(item, schemas)
    elif "$ref" in response:
        add_stale_since(schemas[response["$ref"].rsplit("/", 1)[1]], schemas)
    else:
        response["properties"]["stale_since"] = {
            **schema("Time"),
            "description": "Time when contact with the leader was lost. If present, the response may be stale.",
        }


def referenced_schemas(value, schemas, found):
    """Returns the names of all schemas that `value` references, directly or indirectly."""
    for name in re.findall(r'"#/components/schemas/(\w+)"', json.dumps(value)):
        if name not in found:
            found.add(name)
            referenced_schemas(schemas[name], schemas, found)
    return found


def document(daemon):
    is_coordinator = daemon == "coordinator"
    schemas = {name: schema(shorthand) for name, shorthand in DEFINITIONS["schemas"].items()}
    paths, shared = {}, {"parameters": {}, "responses": {}}
    for route in routes(daemon):
        result = operation(route, DEFINITIONS[daemon][route["handler"]], is_coordinator, shared)
        paths.setdefault(route["path"], {})[route["method"].lower()] = result
        response = result["responses"].get("200", {}).get("content", {}).get("application/json", {}).get("schema")
        if response and route["method"] == "GET" and "state" in traits(route, is_coordinator):
            add_stale_since(response, schemas)
    needed = referenced_schemas([paths, shared], schemas, set())
    used_tags = {definition["tag"] for definition in DEFINITIONS[daemon].values()}
    return {
        "openapi": "3.1.0",
        "info": {**DEFINITIONS["info"], "title": f"perun {daemon}", "version": VERSION},
        "tags": [
            {"name": name, "x-displayName": tag["title"], "description": tag["description"]}
            for name, tag in DEFINITIONS["tags"].items()
            if name in used_tags
        ],
        "paths": paths,
        "components": {
            "securitySchemes": {"key": {"type": "apiKey", "in": "header", "name": "x-api-key"}},
            **shared,
            "schemas": {name: schemas[name] for name in schemas if name in needed},
        },
    }

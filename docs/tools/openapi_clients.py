"""Derives the served OpenAPI documents, which suit client generators, from the exact ones of openapi.py.

Each change keeps the exact rule in an `x-` keyword, from which tests/harness/contract.py restores it.
"""

import copy
import json
import re

import openapi

NULL = {"type": "null"}
SCHEMAS = "#/components/schemas/"
RESPONSE_SUFFIX = "Response"


def children(node):
    """Returns the schemas that are directly nested in a schema."""
    inner = [node.get("items"), node.get("additionalProperties"), *node.get("anyOf", [])]
    return [child for child in [*inner, *node.get("properties", {}).values()] if isinstance(child, dict)]


def make_extensible(node):
    """Allows later versions to add fields and enum values to a response schema without breaking clients."""
    if "enum" in node:
        node["x-extensible-enum"] = node.pop("enum")
    if "properties" in node and node.get("additionalProperties") is True:
        node["x-other-fields"] = True  # The exact schema allows other fields too.
    if node.get("additionalProperties") is False:
        node["additionalProperties"] = True
    for child in children(node):
        make_extensible(child)


def common_schema(first, second, schemas):
    """Returns a schema without alternatives that accepts the values of both. Two objects are merged into a new one."""
    first, second = ({key: item for key, item in each.items() if key != "description"} for each in (first, second))
    if first == second:
        return first
    if "items" in first and "items" in second:
        return {"type": "array", "items": common_schema(first["items"], second["items"], schemas)}
    names = [each.get("$ref", "").removeprefix(SCHEMAS) for each in (first, second)]
    first, second = schemas.get(names[0], first), schemas.get(names[1], second)
    if not (all(names) and "properties" in first and "properties" in second):
        return {"type": "string"} if first.get("type") == second.get("type") == "string" else {}
    properties = {**first["properties"], **second["properties"]}
    for key, item in first["properties"].items():
        properties[key] = common_schema(item, properties[key], schemas)
    schemas["Or".join(names)] = {
        "type": "object",
        "properties": properties,
        "required": [key for key in first["required"] if key in second["required"]],
        "additionalProperties": True,
    }
    return {"$ref": SCHEMAS + "Or".join(names)}


def remove_alternatives(node, schemas):
    """Replaces all alternatives except null. Clients for Java do not compile with them, or those for TypeScript fail."""
    is_list = isinstance(node.get("type"), list)
    alternatives = [{"type": name} for name in node["type"]] if is_list else node.get("anyOf", [])
    values = [item for item in alternatives if item != NULL]
    if len(values) > 1:
        common = common_schema(*values, schemas) if len(values) == len(alternatives) == 2 else {}
        for key in node.keys() - {"description"}:
            del node[key]
        node.update({**common, "x-any-of": alternatives})
    elif "anyOf" in node and isinstance(values[0].get("type"), str):
        # With `anyOf`, a generator can also make the other fields of this type nullable.
        del node["anyOf"]
        node.update({**values[0], "type": [values[0]["type"], "null"]})
        for key in node.keys() & {"enum", "x-extensible-enum"}:
            node[key] = [*node[key], None]
    for child in children(node):
        remove_alternatives(child, schemas)


def rename_references(node, names):
    if node.get("$ref", "").removeprefix(SCHEMAS) in names:
        node["$ref"] += RESPONSE_SUFFIX
    for child in children(node):
        rename_references(child, names)


def separate_responses(requests, responses, schemas):
    """Gives the responses their own copy of each schema that requests use too. Returns all schemas of responses.

    A request schema must not allow additional properties, or TypeScript clients also send each field in camel case."""
    used = openapi.referenced_schemas(responses, schemas, set())
    both = used & openapi.referenced_schemas(requests, schemas, set())
    shared = sorted(name for name in both if "properties" in schemas[name])
    schemas.update({name + RESPONSE_SUFFIX: copy.deepcopy(schemas[name]) for name in shared})
    found = [*responses, *(schemas[name + RESPONSE_SUFFIX * (name in shared)] for name in used)]
    for node in found:
        rename_references(node, shared)
    return found


def body_schemas(bodies):
    return [media["schema"] for body in bodies for media in body.get("content", {}).values()]


def without_links(node):
    """Replaces the links of a description with their text, because they are relative to the manual."""
    if isinstance(node.get("description"), str):
        node["description"] = re.sub(r"\[([^\]]+)\]\([^)]+\)", r"\1", node["description"])
    return node


def served_document(daemon):
    document = json.loads(json.dumps(openapi.document(daemon)), object_hook=without_links)
    components, schemas = document["components"], document["components"]["schemas"]
    operations = [operation for methods in document["paths"].values() for operation in methods.values()]
    requests = body_schemas(operation.get("requestBody", {}) for operation in operations)
    responses = body_schemas(
        response for owner in [components, *operations] for response in owner["responses"].values()
    )
    for node in separate_responses(requests, responses, schemas):
        make_extensible(node)
    for node in [*schemas.values(), *requests, *responses]:
        remove_alternatives(node, schemas)
    return document


def format_json(value, levels):
    """Formats JSON with one line per operation and schema, to keep diffs readable."""
    if levels == 0 or not isinstance(value, dict):
        return json.dumps(value, separators=(",", ":"))
    lines = (f"{json.dumps(key)}:{format_json(inner, levels - 1)}" for key, inner in value.items())
    return "{\n" + ",\n".join(lines) + "\n}"


def documents():
    for daemon in openapi.ROUTE_COLUMNS:
        yield f"docs/reference/api/{daemon}.openapi.json", format_json(served_document(daemon), 3) + "\n"

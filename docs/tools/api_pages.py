"""Generates the REST reference from the OpenAPI documents, with one page per tag.

Each schema is shown once, on the first page that uses it. docs/reference/api/README.md has the shared conventions.
"""

import json
import textwrap

import openapi

LEGEND = "The [conventions](README.md) apply to all operations. A question mark marks an optional field."
COMMON_ERRORS = {code for codes in openapi.DEFINITIONS["errors"].values() for code in codes}
INLINE_ENUM_MAX = 10  # A named enum with more values gets its own section.


def code_list(names):
    return ", ".join(f"`{name}`" for name in names)


def name_of(reference):
    return reference["$ref"].rsplit("/", 1)[1]


def wrap(text):
    indent = "  " if text.startswith("- ") else ""
    return textwrap.fill(text, 120, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)


def prose(node):
    """Returns the description as a list of zero or one Markdown blocks. A single paragraph is wrapped."""
    text = node.get("description", "")
    return [text if "\n" in text else wrap(text)] if text else []


def example_text(example):
    """Formats an example on one line, or with one line per field if it is long."""
    if len(json.dumps(example)) <= 80:
        return json.dumps(example)
    return "{\n" + ",\n".join(f'  "{name}": {json.dumps(value)}' for name, value in example.items()) + "\n}"


def operations_of(daemon, document):
    """Returns the operations in the order of docs/openapi.yaml, each with its `route` and `components`."""
    order = [handler.removeprefix("worker_api_") for handler in openapi.DEFINITIONS[daemon]]
    found = [
        {**operation, "route": f"`{method.upper()} {path}`", "components": document["components"]}
        for path, methods in document["paths"].items()
        for method, operation in methods.items()
    ]
    return sorted(found, key=lambda operation: order.index(operation["operationId"]))


def parameters_of(operation):
    """Returns the query parameters and headers, except those that the conventions describe."""
    found = [operation["components"]["parameters"][name_of(item)] for item in operation["parameters"]]
    is_paginated = any(item["name"] == "offset" for item in found)
    common = {"consistency", "offset", "limit"} if is_paginated else {"consistency"}
    return [item for item in found if item["in"] != "path" and item["name"] not in common]


def role_of(operation):
    return operation["security"][0]["key"][0] if operation["security"] else "none"


def errors_of(operation):
    """Returns the error codes that not all operations of this kind share, grouped by status."""
    groups = []
    for status, response in operation["responses"].items():
        if "$ref" in response and status != "404":
            media = operation["components"]["responses"][name_of(response)]["content"]["application/json"]
            codes = [code for code in media["x-error-codes"] if code not in COMMON_ERRORS]
            groups += [f"{status} {code_list(codes)}"] if codes else []
    return "; ".join(groups)


class Reference:
    """Formats the pages in order. `table` formats a header and rows as Markdown."""

    def __init__(self, schemas, table):
        self.schemas, self.table = schemas, table
        self.tag = None
        self.tag_of = {}  # The page of each schema that has been linked.
        self.pending = []  # The schemas that the current page must still show.

    def link(self, name):
        if name == "Error":
            return "[Error](../errors.md)"
        if name not in self.tag_of:
            self.tag_of[name] = self.tag
            self.pending.append(name)
        page = "" if self.tag_of[name] == self.tag else f"{self.tag_of[name]}.md"
        return f"[{name}]({page}#{name.lower()})"

    def type_text(self, node, shows_null=True):
        """Describes a type in a few words. Null is left out for optional fields, where it means the same as omitted."""
        if "$ref" in node:
            target = self.schemas[name_of(node)]
            has_section = "properties" in target or len(target.get("enum", [])) > INLINE_ENUM_MAX
            return self.link(name_of(node)) if has_section else self.type_text(target)
        if "anyOf" in node or (isinstance(node.get("type"), list) and "enum" not in node):
            alternatives = node.get("anyOf") or [{"type": name} for name in node["type"]]
            texts = [self.type_text(item) for item in alternatives]
            return " or ".join(text for text in texts if shows_null or text != "null")
        if "items" in node:
            return f"array of {self.type_text(node['items'])}"
        if node.get("properties"):
            return "{" + ", ".join(self.nested_field(node, name) for name in node["properties"]) + "}"
        if isinstance(node.get("additionalProperties"), dict):
            return f"map of {self.type_text(node['additionalProperties'])}"
        if 0 < len(node.get("enum", [])) <= INLINE_ENUM_MAX:
            return code_list(value if isinstance(value, str) else json.dumps(value) for value in node["enum"])
        if "maximum" in node:
            return f"{node['minimum']} to {node['maximum']}"
        return "time" if node.get("format") == "date-time" else node.get("type", "any")

    def nested_field(self, node, name):
        """Names a field of an unnamed object, with its type if that is an object or has a section."""
        text = self.type_text(node["properties"][name])
        return self.field_name(node, name) + (f": {text}" if "{" in text or "[" in text else "")

    @staticmethod
    def field_name(node, name):
        return f"`{name}`" + ("" if name in node["required"] else "?")

    def field_list(self, node, names):
        """Lists fields in one line. Those of the same type are listed together."""
        by_type = {}
        for name in names:
            text = self.type_text(node["properties"][name], name in node["required"])
            by_type.setdefault(text, []).append(self.field_name(node, name))
        return "; ".join(f"{', '.join(group)} ({text})" for text, group in by_type.items())

    def own_fields(self, node):
        hidden = {"stale_since", *self.schemas.get(node.get("x-extends"), {}).get("properties", {})}
        return {name: field for name, field in node["properties"].items() if name not in hidden}

    def fields(self, node):
        """Returns a table of the fields that have a description, and a line that lists the others."""
        by_description = {}
        for name, field in self.own_fields(node).items():
            by_description.setdefault(field.get("description"), []).append(name)
        others, rows = by_description.pop(None, []), []
        for description, names in by_description.items():
            types = dict.fromkeys(self.type_text(node["properties"][name], name in node["required"]) for name in names)
            rows.append((", ".join(self.field_name(node, name) for name in names), "; ".join(types), description))
        blocks = [self.table(["Field", "Type", "Description"], rows)] if rows else []
        line = f"{'Other fields' if rows else 'Fields'}: {self.field_list(node, others)}."
        return blocks + [wrap(line)] * bool(others)

    def body(self, label, content):
        """Returns the list items that name a request or response body, and the blocks that show its details."""
        media = content.get("application/json")
        if media is None:
            return [f"- {label}: {code_list(content)}"], []
        node, details = media["schema"], []
        if "anyOf" in node and "properties" in node["anyOf"][0]:  # An optional body.
            node = node["anyOf"][0]
        properties = self.own_fields(node) if "properties" in node else {}
        if "pagination" in properties:
            name, field = next(iter(properties.items()))
            text = f"a [page](README.md#pagination) of {self.type_text(field['items'])} in `{name}`"
        elif any("description" in field for field in properties.values()):
            text, details = None, [f"{label} fields:", *self.fields(node)]
        else:
            text = self.field_list(node, properties) or self.type_text(node)
        if "example" in media:
            details += [f"Example {label.lower()}:", f"```json\n{example_text(media['example'])}\n```"]
        return [f"- {label}: {text}"] if text else [], details

    def parameter_table(self, parameters):
        rows = [
            (
                f"`{item['name']}`" + " (header)" * (item["in"] == "header"),
                self.type_text(item["schema"]),
                item["description"],
            )
            for item in parameters
        ]
        return [self.table(["Parameter", "Type", "Description"], rows)] if rows else []

    def operation(self, operation, shared_parameters):
        items, details = [], []
        parameters = parameters_of(operation)
        shared = [item["name"] for item in parameters if item in shared_parameters]
        if shared:
            items.append(f"- [Parameters](#shared-parameters): {code_list(shared)}")
        request = operation.get("requestBody", {}).get("content")
        response = next(iter(operation["responses"].values()))["content"]
        for label, content in [("Request", request), ("Response", response)]:
            if content:
                named, blocks = self.body(label, content)
                items, details = items + named, details + blocks
        successes = sorted(status for status in operation["responses"] if status.startswith("2"))
        if successes not in ([], ["200"]):
            items.append(f"- Status: {' or '.join(successes)}")
        if errors_of(operation):
            items.append(f"- Errors: {errors_of(operation)}")
        return [
            f"## {operation['summary']}",
            f"{operation['route']} (role: {role_of(operation)})",
            *prose(operation),
            *(["\n".join(map(wrap, items))] if items else []),
            *self.parameter_table([item for item in parameters if item not in shared_parameters]),
            *details,
        ]

    def schema(self, name):
        node = self.schemas[name]
        if "enum" in node:
            return [f"### {name}", wrap(f"One of {code_list(node['enum'])}.")]
        if "x-extends" in node:
            text = f"Has the fields of {self.link(node['x-extends'])}. {node.get('description', '')}"
            node = {**node, "description": text}
        return [f"### {name}", *prose(node), *self.fields(node)]

    def page(self, tag, operations):
        """Returns the blocks of a tag's page."""
        self.tag = tag["name"]
        public = [operation for operation in operations if "x-internal" not in operation]
        uses = [item for operation in public for item in parameters_of(operation)]
        shared = list({item["name"]: item for item in uses if uses.count(item) > 1}.values())
        blocks = [*prose(tag), LEGEND]
        for operation in public:
            blocks += self.operation(operation, shared)
        internal = [
            (each["route"], role_of(each), f"{each['summary']}. {each.get('description', '')}".strip())
            for each in operations
            if "x-internal" in each
        ]
        if internal:
            blocks += ["## Internal routes", self.table(["Route", "Role", "Description"], internal)]
        if shared:
            blocks += ["## Shared parameters", *self.parameter_table(shared)]
        blocks += ["## Objects"] if self.pending else []
        while self.pending:  # The parts of an object directly follow it.
            name, *later = self.pending
            self.pending = []
            blocks += self.schema(name)
            self.pending += later
        return blocks


def error_fields(table):
    """Returns the table of the fields of an error response, for a page in docs/reference."""
    reference = Reference(openapi.document("coordinator")["components"]["schemas"], table)
    reference.tag_of["Diagnostic"] = "api/pipeline-groups"
    return "\n\n".join(reference.fields(reference.schemas["Error"]))


def documents(page, table):
    """Yields the name and text of each page. `page` formats a title, a source and blocks as a generated page."""
    exact = {daemon: openapi.document(daemon) for daemon in openapi.ROUTE_COLUMNS}
    schemas = {name: node for each in exact.values() for name, node in each["components"]["schemas"].items()}
    reference = Reference(schemas, table)
    for daemon, document in exact.items():
        operations = operations_of(daemon, document)
        for tag in document["tags"]:
            blocks = reference.page(tag, [each for each in operations if tag["name"] in each["tags"]])
            yield f"docs/reference/api/{tag['name']}.md", page(tag["x-displayName"], "docs/openapi.yaml", *blocks)

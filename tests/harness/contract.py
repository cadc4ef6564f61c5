"""Validates the HTTP responses that tests receive against the OpenAPI documents."""
import functools
import json
import re
import urllib.parse

import jsonschema

from .process import ROOT

# Characters of numbers, timestamps and ids. Responses that differ only in these characters are validated once.
VARYING = b"0123456789abcdef"
UNKNOWN_OPERATION = {
    "operationId": None,
    "responses": {"default": {"content": {"application/json": {"schema": {"$ref": "#/components/schemas/Error"}}}}},
}


def strict(node):
    """Rejects the undocumented fields, enum values and error codes that the served document allows."""
    if "x-any-of" in node:
        return {"anyOf": node["x-any-of"]}
    if "x-extensible-enum" in node:
        node["enum"] = node["x-extensible-enum"]
    if "x-error-codes" in node:
        node["schema"]["properties"] = {"code": {"enum": node["x-error-codes"]}}
    if "properties" in node and node.get("additionalProperties") is True and "x-other-fields" not in node:
        node["additionalProperties"] = False
    return node


class Contract:
    def __init__(self, role):
        document = json.loads((ROOT / f"docs/reference/api/{role}.openapi.json").read_text(), object_hook=strict)
        self.resolver = jsonschema.RefResolver("", document)
        self.paths = [
            (re.compile(re.sub(r"\{\w+\}", "[^/]+", path.replace(".", r"\."))), operations)
            # Literal paths take precedence over paths with parameters.
            for path, operations in sorted(document["paths"].items(), key=lambda item: item[0].count("{"))
        ]
        self.checked = set()

    @functools.lru_cache(maxsize=1000)
    def operation(self, method, path):
        return next(
            (
                operations[method]
                for pattern, operations in self.paths
                if method in operations and pattern.fullmatch(path)
            ),
            UNKNOWN_OPERATION,
        )

    def problem(self, method, path, response):
        """Returns a description of how the response violates the schema, or None if it is valid."""
        operation = self.operation(method.replace("HEAD", "GET").lower(), path)
        media_type = response.headers.get("content-type", "").split(";")[0]
        shape = (operation["operationId"], response.status, media_type, hash(response.body.translate(None, VARYING)))
        if shape in self.checked:
            return None
        spec = operation["responses"].get(str(response.status), operation["responses"]["default"])
        if "$ref" in spec:
            spec = self.resolver.resolve(spec["$ref"])[1]
        content = spec.get("content", {media_type: {}})
        if media_type not in content and "*/*" not in content:
            return f"the content type is {media_type or 'missing'}, expected {' or '.join(content)}"
        if media_type == "application/json" and response.body:
            validator = jsonschema.Draft202012Validator(content[media_type].get("schema", True), resolver=self.resolver)
            error = jsonschema.exceptions.best_match(validator.iter_errors(response.json))
            if error:
                return f"{error.json_path}: {error.message[:500]}"
        self.checked.add(shape)
        return None


contract = functools.lru_cache(maxsize=None)(Contract)


def check(method, path, response):
    path = urllib.parse.unquote(path.split("?")[0])
    if "x-perun-node" not in response.headers or method == "OPTIONS" or path.startswith("/internal/"):
        return  # The response is not part of perun's public API.
    role = "coordinator" if "x-perun-leader" in response.headers else "worker"
    problem = contract(role).problem(method, path, response)
    assert (
        not problem
    ), f"{method} {path}: response {response.status} does not match {role}.openapi.json: {problem} (see docs/openapi.yaml)"

"""The outline of upstream's types, which drives the mutants. It is part of a recording, so that a replay sends the same requests."""

SCALARS = {"Quantity": "quantity", "IntOrString": "int-or-string", "Time": "time", "MicroTime": "microtime"}


def fetch(server, group_versions):
    """Returns `types`, the fields of each struct, and `kinds`, the struct of each `apiVersion/kind`."""
    types, kinds = {}, {}
    for group_version in sorted(group_versions):
        prefix = "api" if group_version == "v1" else "apis"
        definitions = server.ask("GET", f"/openapi/v3/{prefix}/{group_version}").body["components"]["schemas"]
        for name, definition in definitions.items():
            if "properties" not in definition or name.endswith("List"):
                continue
            fields = {field: outline(value, definitions) for field, value in definition["properties"].items()}
            types[short(name)] = {"fields": fields, "required": definition.get("required", [])}
            for kind in definition.get("x-kubernetes-group-version-kind", [])[:1]:
                kinds[f"{kind['group']}/{kind['version']}/{kind['kind']}".lstrip("/")] = short(name)
    return {"types": types, "kinds": kinds}


def short(name):
    return ".".join(name.split(".")[-3:])


def outline(value, definitions):
    """A type as a scalar's or struct's name, `["list", T]`, `["map", T]` or `["enum", values...]`."""
    if reference := value.get("allOf", [value])[0].get("$ref"):
        name = reference.rsplit("/", 1)[1]
        return short(name) if "properties" in definitions[name] else SCALARS.get(name.rsplit(".", 1)[1], "any")
    if "enum" in value:
        return ["enum", *value["enum"]]
    if value.get("type") == "array":
        return ["list", outline(value["items"], definitions)]
    if "additionalProperties" in value:
        return ["map", outline(value["additionalProperties"], definitions)]
    return "bytes" if value.get("format") == "byte" else value.get("type", "any")

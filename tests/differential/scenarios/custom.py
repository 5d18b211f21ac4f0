"""CustomResourceDefinitions and their objects."""

import json

import flow
from objects import custom, define, definition, members, rewrite, thing, true_conditions
from session import TABLE, scenario

OPEN = "{type: object, x-kubernetes-preserve-unknown-fields: true}"
PATTERNS = [
    r"^[\w-.]+$", r"^{{.*}}$", r"^\${[a-z]+}$", r"^[^\s]{0,1000}$", r"^\w+$", r"^\d+$", r"^[[:alpha:]]+$", r"^\pL+$", r"(?i)^abc$", r"^\Qa.b\E$", r"^a{,2}$",
    r"^[a&&b]+$", r"^[[a]+$", r"^\_\-\/$", r"^(?P<n>a)\b", r"a\z",
]
BAD_PATTERNS = [r"(?=a)", r"(a)\1", r"a{1001}", r"a**", r"[z-a]", r"\Z", r"(?x)a", r"\u0041", "("]
FORMATS = {
    "duration": "1d|1h30m|3 weeks|x", "date": "2001-02-03|2001-02-30", "date-time": "2001-02-03T04:05:06Z|2001-02-03t04:05:06z|2001-02-03",
    "byte": "YQ==|YQ|", "uuid": "01234567012301230123012345678901|x", "ipv4": "192.0.2.1|192.000.2.1|::1", "ipv6": "::1|192.0.2.1",
    "cidr": "192.0.2.1/24|192.0.2.1", "mac": "00:00:5e:00:53:01|0000.5e00.5301|x", "hostname": "a.example.com|a_b|-a", "email": "a@example.com|A <a@b>|a",
    "uri": "https://example.com|/a|a", "hexcolor": "#fff|x", "isbn": "0321751043|1", "creditcard": "4111111111111111|1", "bogus": "x",
    "k8s-short-name": "a|A", "k8s-long-name": "a.b|A",
}


def with_property(schema):
    return f"{{type: object, properties: {{a: {schema}}}}}"


@scenario("crds")
def definition_schemas(s):
    for root in ["{x-kubernetes-preserve-unknown-fields: true}", "{}", "{type: string}", "{type: object, additionalProperties: true}", "{type: object, nullable: true}",
                 "{type: object, properties: {metadata: {type: object, properties: {name: {type: string, maxLength: 5}}}}}",
                 "{type: object, properties: {metadata: {type: object, properties: {labels: {type: object}}}}}", "{type: object, properties: {kind: {type: integer}}}"]:
        s.dry(f"root {root}", definition("things", root), keep="code")
    for schema in [
        "{}", "{type: object, additionalProperties: false}", "{type: object, additionalProperties: true, properties: {b: {type: string}}}",
        "{type: object, additionalProperties: false, properties: {b: {type: string}}}", "{type: object, additionalProperties: {type: string}, properties: {b: {type: string}}}",
        "{x-kubernetes-int-or-string: true, type: string}", "{x-kubernetes-int-or-string: true, anyOf: [{type: integer}, {type: string}]}",
        "{type: object, oneOf: [{required: [b]}, {properties: {c: {minimum: 1}}}]}", "{type: string, anyOf: [{type: string}]}", "{type: string, not: {description: d}}",
        "{type: array}", "{type: array, items: [{type: string}]}", "{type: array, items: {type: string}, uniqueItems: true}", '{type: "null"}', "{$ref: a}",
        "{type: array, items: {type: object}, x-kubernetes-list-type: set}", "{type: array, items: {type: object}, x-kubernetes-list-type: map}",
        "{type: array, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [b], items: {type: object, properties: {b: {type: string}}}}",
        "{type: string, default: 1}", "{type: string, default: b, enum: [a]}", "{type: object, default: {b: 1}}", "{type: object, x-kubernetes-embedded-resource: true}",
        "{type: object, x-kubernetes-preserve-unknown-fields: false}", "{type: string, x-kubernetes-map-type: atomic}", "{type: integer, format: bogus}",
        *(f"{{type: string, pattern: '{pattern}'}}" for pattern in PATTERNS + BAD_PATTERNS),
        *(f'{{type: string, x-kubernetes-validations: [{{rule: "{rule}"}}]}}' for rule in ["self", "self > 1", "self.b == 1", "bogus(self)", "self ==", "other == 1"]),
        "{type: array, items: {type: string}, x-kubernetes-validations: [{rule: 'self.all(a, self.all(b, a.contains(b)))'}]}",
        "{type: array, items: {type: string, x-kubernetes-validations: [{rule: self == oldSelf}]}}",
    ]:
        s.dry(schema, definition("things", with_property(schema)), keep="code")
    for path in (".a", ".b", "a", ".metadata.name", ".a[0]", ""):
        s.dry(f"selectable {path}", definition("things", with_property("{type: string}"), f'selectableFields: [{{jsonPath: "{path}"}}]'), keep="code")
    protected = definition("things", OPEN, spec="group: a.k8s.io") | {"metadata": {"name": "things.a.k8s.io"}}
    s.dry("protected group", protected, keep="code")


@scenario("crds")
def custom_values(s):
    cases = [({"type": "string", "pattern": pattern}, ["abc", "é", "a.b", "{{a}}", "${a}", "٣", "a{,2}", "&", "a\n"]) for pattern in PATTERNS]
    cases += [({"type": "string", "format": name}, values.split("|")) for name, values in FORMATS.items()]
    cases += [(flow.parse(schema), flow.parse(values)) for schema, values in [
        ("{type: integer, minimum: 1, maximum: 9, exclusiveMaximum: true, multipleOf: 2}", '[0, 2, 3, 9, 2.0, 2.5, "2", null, true]'),
        ("{type: integer, format: int32}", "[2147483648, 9223372036854775808]"), ("{type: number, multipleOf: 0.1}", "[0.3, 1, 0.35]"),
        ("{type: string, minLength: 2, maxLength: 3, enum: [ab, ééé]}", "[a, ab, ééé, abcd, 1]"), ("{type: string, nullable: true, default: a}", "[null]"),
        ("{type: string, default: a}", '[null, ""]'), ("{x-kubernetes-int-or-string: true}", "[1, a, 1.5, true, {}]"),
        ("{type: array, minItems: 1, maxItems: 2, items: {type: string}, x-kubernetes-list-type: set}", "[[], [a, a], [a, b, c], [null], [1], a]"),
        ("{type: array, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [k], items: {type: object, properties: {k: {type: string, default: a}}}}",
         "[[{}, {k: a}], [{k: b, other: 1}]]"),
        ("{type: object, minProperties: 1, maxProperties: 2, additionalProperties: {type: integer}}", "[{}, {a: 1, b: 2, c: 3}, {a: b}, {a: null}]"),
        ("{type: object, required: [a], properties: {a: {type: string}, b: {type: object, default: {}, properties: {c: {type: integer, default: 1}}}}}",
         "[{}, {a: a, other: 1}, {a: null}]"),
        ("{type: object, properties: {a: {type: string}, b: {type: string}}, oneOf: [{required: [a]}, {required: [b]}]}", "[{}, {a: a}, {a: a, b: b}]"),
        ("{type: integer, anyOf: [{minimum: 5}, {maximum: 1}], not: {enum: [7]}, allOf: [{maximum: 8}]}", "[3, 7, 9, 6]"),
        ("{type: object, additionalProperties: false}", "[{a: 1}]"), ("{type: object, additionalProperties: true}", "[{a: {b: 1}}]"),
        ("{type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}",
         "[{}, {apiVersion: v1, kind: A, metadata: {name: a, other: 1}}, {apiVersion: a/b/c, kind: A}, {apiVersion: v1, kind: A, metadata: {labels: 1}}]"),
    ]]
    define(s, definition("values", json.dumps({"type": "object", "properties": {f"p{n}": schema for n, (schema, _) in enumerate(cases)}})))
    for number, (schema, values) in enumerate(cases):
        for value in values:
            s.dry(f"{json.dumps(schema)} {json.dumps(value)}", custom("values") | {f"p{number}": value}, keep=lambda body, key=f"p{number}": [body.get(key, "absent")])


RULES = """
    self.set == ['b', 'a']; self.list == ['b', 'a']; (self.set + ['a']).size() == 2; !has(self.nothing); self.time.getHours('Europe/Berlin') == 5
    self.time.getDayOfWeek() == 6; self.time + self.span > self.time; self.span == duration('90m'); self.either == 5; type(self.either) == int
    self.number == 1.0; self.number > 0; self.a__dash__b == 1; self.__namespace__ == 'a'; self.?nothing.orValue('b') == 'b'; self.map.all(k, v, v > 0)
    'a' in self.map; self.map['z'] == 1; self.list[5] == 'a'; 1 / (self.a__dash__b - 1) == 1; 9223372036854775807 + self.a__dash__b > 0
    self.list.isSorted(); self.list.indexOf('b') == 1; [1, 2].sum() == 3; [1, 2].max() == 2; self.list.join('-') == 'a-b'; self.list.exists_one(x, x == 'a')
    self.list.map(x, x.upperAscii()) == ['A', 'B']; 'a b'.split(' ').size() == 2; 'abc'.substring(1) == 'bc'; 'a1'.find('[0-9]') == '1'; 'é'.matches('^[a-z]$')
    'a1b2'.findAll('[0-9]').size() == 2; '%s-%d'.format(['a', 1]) == 'a-1'; strings.quote('a').size() == 3; ' a'.trim().charAt(0) == 'a'
    url('https://example.com:80/a?b=c').getPort() == '80'; isURL('a'); quantity('1Gi').isGreaterThan(quantity('1G')); quantity('1k').add(1).asInteger() == 1001
    ip('192.0.2.1').family() == 4; cidr('192.0.2.0/24').containsIP('192.0.2.1'); ip.isCanonical('2001:DB8::1'); isCIDR('192.0.2.1/24')
    !format.dns1123Label().validate('a').hasValue(); !format.dns1123Label().validate('A').hasValue(); format.named('uuid').hasValue()
    semver('1.2.3').isLessThan(semver('1.10.0')); isSemver('v1.2', true); sets.contains([1, 2], [1]); sets.intersects([1], [2])
    [2, 1].sort() == [1, 2]; [1, 1].distinct() == [1]; [[1], [2]].flatten() == [1, 2]; lists.range(2) == [0, 1]; [1, 2].reverse() == [2, 1]
    self.map.transformMap(k, v, v + 1)['a'] == 2; self.bytes == b'a'; optional.of(1).optMap(x, x + 1).value() == 2; int('1') == 1; string(1.5) == '1.5'
"""


@scenario("admission")
def custom_cel(s):
    fields = members("""set: {type: array, maxItems: 9, x-kubernetes-list-type: set, items: {type: string, maxLength: 9}},
        list: {type: array, maxItems: 9, items: {type: string, maxLength: 9}}, nothing: {type: string, nullable: true}, time: {type: string, format: date-time},
        span: {type: string, format: duration}, either: {x-kubernetes-int-or-string: true}, number: {type: number}, a-b: {type: integer},
        namespace: {type: string}, map: {type: object, maxProperties: 9, additionalProperties: {type: integer}}, bytes: {type: string, format: byte}""")
    value = members('set: [a, b], list: [a, b], nothing: null, time: "2001-02-03T04:05:06Z", span: 1h30m, either: 5, number: 1, a-b: 1, namespace: a, '
                    "map: {a: 1}, bytes: YQ==")
    rules = [rule.strip() for line in RULES.strip().splitlines() for rule in line.split(";")]
    schemas = {f"p{n}": {"type": "object", "properties": fields, "x-kubernetes-validations": [{"rule": rule}]} for n, rule in enumerate(rules)}
    for key, rule in zip(list(schemas), rules, strict=True):
        if s.dry(f"compiles {rule}", definition("rules", with_property(json.dumps(schemas[key]))), keep="code").code != 201:
            del schemas[key]
    define(s, definition("rules", json.dumps({"type": "object", "properties": schemas})), keep="code")
    for number, rule in enumerate(rules):
        s.dry(rule, custom("rules") | {f"p{number}": value}, keep="code")


@scenario("crds")
def custom_writes(s):
    schema = """{type: object, properties: {status: {type: object, x-kubernetes-preserve-unknown-fields: true}, spec: {type: object, properties: {
        size: {type: integer, maximum: 9}, color: {type: string}, fixed: {type: string, x-kubernetes-validations: [{rule: self == oldSelf, message: is fixed}]},
        why: {type: object, properties: {n: {type: integer}}, x-kubernetes-validations: [
          {rule: self.n < 5, messageExpression: "'too large'", reason: FieldValueForbidden, fieldPath: .n}]},
        set: {type: array, x-kubernetes-list-type: set, items: {type: string}}, atom: {type: object, x-kubernetes-map-type: atomic, additionalProperties: {type: string}},
        map: {type: array, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [k], items: {type: object, required: [k], properties: {k: {type: string}}}}}}}}"""
    version = """selectableFields: [{jsonPath: .spec.color}], deprecated: true,
        subresources: {status: {}, scale: {specReplicasPath: .spec.size, statusReplicasPath: .status.size, labelSelectorPath: .status.selector}}"""
    crd = define(s, definition("widgets", schema, version))
    s.get("definition", crd, keep=lambda body: body["status"] | {"conditions": true_conditions(body)})
    s.get("discovery", "/apis/zzrun.example.net/v1", keep=lambda body: [
        {key: value for key, value in r.items() if key != "storageVersionHash"} | {"verbs": sorted(r["verbs"])}
        for r in sorted(body["resources"], key=lambda r: r["name"]) if r["name"].startswith("widgets")])
    body = custom("widgets", more="spec: {size: 5, color: red, fixed: a}, status: {size: 1}, other: 1, metadata: {other: 1}")
    s.create("create", body, keep="all")
    path = s.path(body)
    s.ask("put without a version", "PUT", path, body)
    s.create("strict", body, "?fieldValidation=Strict&dryRun=All")
    s.dry("bad name", custom("widgets", "A_b"))
    s.ask("no kind", "POST", path.removesuffix("/a") + "?dryRun=All", "{metadata: {name: b}}")
    s.patch("strategic", path, "strategic", "{}")
    for patch in ("{spec: {fixed: b}}", "{spec: {why: {n: 7}}}", "{metadata: {labels: {a: b}}}", "{status: {size: 2}}", "{spec: {size: 6}}"):
        s.patch(patch, path, "merge", patch, keep="all")
    s.patch("status", f"{path}/status", "merge", "{status: {size: 2, selector: a=b}, spec: {size: 1}}", keep="all")
    s.get("scale", f"{path}/scale", keep="all")
    for replicas in (7, 10, -1):
        s.ask(f"scale to {replicas}", "PUT", f"{path}/scale", thing("autoscaling/v1/Scale", more=f"spec: {{replicas: {replicas}}}"))
    for selector in ("spec.color=red", "spec.color!=red", "spec.size=7"):
        s.get(selector, f"{path.removesuffix('/a')}?fieldSelector={selector}", keep="names")
    s.get("list", path.removesuffix("/a"))
    for manager, spec in [("one", "set: [a], map: [{k: a}], atom: {a: b}"), ("two", "set: [b], map: [{k: b}]"), ("two", "atom: {c: d}"), ("one", ""), ("one", "other: 1")]:
        s.apply(f"apply {manager} {spec}", manager, custom("widgets", "b", f"spec: {{{spec}}}"), area="writes")
    s.patch("tightened", crd, "json", "[{op: add, path: /spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/size/maximum, value: 2}]", keep="code")
    s.until_created(custom("widgets", "c", "spec: {size: 5}"), lambda response: response.code == 422)
    s.patch("an old error stays", path, "merge", "{spec: {color: blue}}")
    s.patch("a new error", path, "merge", "{spec: {size: 8}}")
    s.delete("delete", path)


@scenario("crds")
def custom_columns(s):
    paths = [".c[-1:].t", ".c[0:2].t", ".c[0,1].t", ".c[].t", "..t", ".c[*].t", '.c[?(@.t=="b")].n', ".c[?(@.n>1)].t", '.c[?(@.t=="b" && @.n==2)].t', ".c[5].t",
             ".m.a\\.b", ".m['k']", ".m", ".c", ".m.*", ".none", ".c[0].n"]
    columns = [{"name": path, "type": "string", "jsonPath": path} for path in paths]
    columns += [{"name": f"{kind} {path}", "type": kind, "jsonPath": path} for kind in ("integer", "number", "boolean", "date") for path in (".c[0].n", ".c[0].t", ".f")]
    accepted = []
    for column in [*columns, *({"name": path, "type": "string", "jsonPath": path} for path in ("a", ".c[", "{.a}"))]:
        if s.dry(f"column {column['name']}", definition("rows", OPEN, f"additionalPrinterColumns: [{json.dumps(column)}]"), keep="code").code == 201:
            accepted += [column] * (column in columns and "&&" not in column["name"])
    define(s, definition("rows", OPEN, f"additionalPrinterColumns: {json.dumps(accepted)}"), keep="code")
    path = s.given(custom("rows", more="c: [{t: a, n: 1}, {t: b, n: 2}], m: {k: v, a.b: v}, f: 1.5"))
    table = s.get("table", path, headers=TABLE, keep="code")
    for column, cell in zip(table.at("columnDefinitions", default=[]), table.at("rows", 0, "cells", default=[]), strict=False):
        s.note(f"cell {column['name']}", table, [cell], path)


@scenario("crds")
def custom_versions(s):
    def version(name, storage, fields):
        return f"{{name: {name}, served: true, storage: {storage}, schema: {{openAPIV3Schema: {{type: object, properties: {{{fields}}}}}}}}}"

    old, new = "a: {type: string}, b: {type: string}", "a: {type: string}, c: {type: string, default: c}"
    crd = define(s, definition("gears", OPEN, spec=f"versions: [{version('v1', 'true', old)}, {version('v2', 'false', new)}]"))
    path = s.given(custom("gears", more="a: a, b: b"))
    s.get("read in another version", path.replace("/v1/", "/v2/"), keep="managed")
    s.create("written in another version", custom("gears", "b", "a: a, b: b, c: x", "v2"), keep="managed")
    s.ask("another version in the body", "POST", path.removesuffix("/a"), custom("gears", "c", version="v2"))
    # Upstream cannot remove objects of a version that is gone.
    s.delete(None, path.removesuffix("/a"))
    rewrite(s, "storage moves", crd, f"spec: {{versions: [{version('v1', 'false', old)}, {version('v2', 'true', new)}]}}",
            keep=lambda body: body["status"]["storedVersions"])
    rewrite(s, "a stored version dropped", crd, f"spec: {{versions: [{version('v2', 'true', new)}]}}", keep="code")
    rewrite(s, "stored versions without storage", crd, "status: {storedVersions: [v1]}", "/status", keep="code")
    rewrite(s, "stored versions", crd, "status: {storedVersions: [v2]}", "/status", keep=lambda body: body["status"]["storedVersions"])
    rewrite(s, "a version dropped", crd, f"spec: {{versions: [{version('v2', 'true', new)}]}}", keep="code")
    clash = definition("cogs", OPEN, spec="names: {plural: cogs, kind: Gear}")
    s.create("a kind that is taken", clash, keep="code")
    s.until(s.path(clash), lambda response: response.at("status", "conditions", 1) and not true_conditions(response.body))
    s.get("its conditions", s.path(clash), keep=lambda body: {c["type"]: [c["status"], c["reason"]] for c in body["status"].get("conditions") or []})


@scenario("admission")
def policies(s):
    group = "admissionregistration.k8s.io/v1"
    rule = '{apiGroups: [""], apiVersions: [v1], operations: [CREATE, CONNECT], resources: [configmaps, pods/exec]}'
    checks = [
        "expression: \"request.operation != 'CONNECT'\", message: no exec",
        *(f'expression: "request.name != \'{name}\' || {rest}' for name, rest in [
            ("plain", 'false"'), ("reason", 'false", reason: Forbidden, message: m'), ("computed", "false\", messageExpression: \"'is ' + request.name\""),
            ("error", "object.data.none == 'a'\""), ("namespace", "namespaceObject.metadata.name == request.namespace\""), ("variable", 'variables.two == 3"'),
            ("authorizer", "authorizer.group('').resource('pods').check('get').allowed()\""), ("dry", '!request.dryRun"'), ("old", 'oldObject == null"'),
        ]),
    ]
    validations = ", ".join(f"{{{check}}}" for check in checks)
    policy = s.given(thing(f"{group}/ValidatingAdmissionPolicy", "zzrun-p", f"""spec: {{matchConstraints: {{resourceRules: [{rule}]}},
        variables: [{{name: two, expression: 1 + 1}}], validations: [{validations}]}}"""))
    binding = s.given(thing(f"{group}/ValidatingAdmissionPolicyBinding", "zzrun-p", f"""spec: {{policyName: zzrun-p, validationActions: [Deny],
        matchResources: {{namespaceSelector: {{matchLabels: {{kubernetes.io/metadata.name: {s.namespace}}}}}}}}}"""))
    s.until_created(thing("v1/ConfigMap", "plain"), lambda response: response.code != 201)
    for name in "plain reason computed error namespace variable authorizer dry old".split():
        s.dry(name, thing("v1/ConfigMap", name), keep="code")
    pod = s.given(thing("v1/Pod", more="spec: {schedulerName: none, containers: [{name: c, image: a}]}"))
    s.ask("exec", "POST", f"{pod}/exec?command=a&stdout=true")
    s.patch(None, binding, "merge", "{spec: {validationActions: [Warn]}}")
    s.until_created(thing("v1/ConfigMap", "plain"), lambda response: response.code == 201)
    s.dry("warned", thing("v1/ConfigMap", "plain"), keep="code")
    s.get("policy", policy)

//! Tests of CEL evaluation.

use serde_json::{Value, json};

use crate::custom::Schema;

use super::*;

fn eval(text: &str, object: &Value) -> Result<String, String> {
    eval_with_schema(text, object, None)
}

fn eval_with_schema(text: &str, object: &Value, schema: Option<&Schema>) -> Result<String, String> {
    let program = Program::compile(text, &[("self", StaticType::Any)], None);
    let program = program.map_err(|bad| bad.to_string())?;
    let mut budget = Budget::new(1_000_000);
    match program.run(&[("self", Val::of(object, schema))], &mut budget) {
        Ok(value) => Ok(functions::display(&value)),
        Err(EvalError::Error(why)) => Err(why),
        Err(EvalError::Cost) => Err("cost limit exceeded".into()),
    }
}

#[track_caller]
fn assert_results(table: &[(&str, &str)], object: &Value) {
    for (text, value) in table {
        assert_eq!(eval(text, object).as_deref(), Ok(*value), "{text}");
    }
}

#[test]
fn operators_match_upstream() {
    let object = json!({"n": 3, "f": 1.5, "t": "text", "l": [1, 2, 3], "m": {"a": 1, "b": 2}, "x": null});
    assert_results(
        &[
            ("1 + 2 * 3 - 4 / 2", "5"),
            ("7 % 4 == 3 && -self.n == -3", "true"),
            ("self.n > self.f && 1 == 1.0 && self.n != '3'", "true"),
            ("'a' + 'b' < 'b'", "true"),
            ("[1] + self.l == [1, 1, 2, 3]", "true"),
            ("{'a': 1, 'b': 2} == self.m", "true"),
            ("'a' in self.m && 2 in self.l && !('c' in self.m)", "true"),
            ("self.l[0] + self.m['b'] + self.m.a", "4"),
            ("has(self.n) && !has(self.none) && self.x == null", "true"),
            ("self.n > 2 ? 'more' : 'less'", "more"),
            ("type(self.n) == int && type(self.l) == list && type('') == string", "true"),
            ("int('7') + int(2.9) + size('äö')", "11"),
            ("string(1.5) + string(true) + string(7u)", "1.5true7"),
            ("double(3) / 2.0", "1.5"),
        ],
        &object,
    );
    for (text, why) in [
        ("self.none", "no such key: none"),
        ("self.l[3]", "index out of bounds: 3"),
        ("self.m[[1]]", "no such overload"),
        ("1 / 0", "division by zero"),
        ("9223372036854775807 + 1", "integer overflow"),
        ("'a' + 1", "no such overload"),
        ("self.t < 1", "no such overload"),
        ("int('x')", "type conversion error from \"string\" to \"int\""),
    ] {
        assert_eq!(eval(text, &object), Err(why.into()), "{text}");
    }
}

#[test]
fn logical_operators_absorb_errors() {
    let object = json!({"l": [{"a": 1}, {}, {"a": 3}]});
    assert_results(
        &[
            ("self.none == 1 || true", "true"),
            ("self.none == 1 && false", "false"),
            ("self.l.exists(x, x.a == 3)", "true"),
            ("self.l.all(x, x.a == 1)", "false"),
        ],
        &object,
    );
    for text in ["self.none == 1 || false", "self.l.all(x, x.a > 0)", "self.l.exists_one(x, x.a == 1)"] {
        assert!(eval(text, &object).is_err(), "{text}");
    }
}

#[test]
fn comprehensions_and_list_functions_work() {
    let object = json!({"l": [3, 1, 2], "m": {"a": 1, "b": 2}});
    assert_results(
        &[
            ("self.l.map(x, x * 2)", "[6, 2, 4]"),
            ("self.l.map(x, x > 1, x * 2)", "[6, 4]"),
            ("self.l.filter(x, x < 3)", "[1, 2]"),
            ("self.m.all(k, self.m[k] > 0) && self.m.exists_one(k, k == 'a')", "true"),
            ("self.m.all(k, v, k != '' && v > 0) && self.l.exists(i, v, i == 0 && v == 3)", "true"),
            ("self.l.exists_one(i, v, i + v == 2)", "true"),
            ("self.l.transformList(i, v, i + v)", "[3, 2, 4]"),
            ("self.m.transformMap(k, v, v + 1) == {'a': 2, 'b': 3}", "true"),
            ("self.l.sum() + self.l.min() + self.l.max()", "10"),
            ("self.l.isSorted() || [1, 2, 2].isSorted()", "true"),
            ("self.l.indexOf(2) - self.l.lastIndexOf(9)", "3"),
            (
                "sets.contains([1, 2, 3], self.l) && sets.intersects([9, 1], self.l) && !sets.equivalent([1], self.l)",
                "true",
            ),
            ("cel.bind(x, self.l[0], x + x)", "6"),
            ("self.l.all(x, self.l.exists(x, x == 1))", "true"),
        ],
        &object,
    );
}

#[test]
fn string_functions_match_upstream() {
    assert_results(
        &[
            ("'hello'.startsWith('he') && 'hello'.endsWith('lo') && 'hello'.contains('ell')", "true"),
            ("'abc123'.matches('^[a-z]+[0-9]+$') && !matches('abc', '[0-9]')", "true"),
            ("'a,b,c'.split(',')", "[a, b, c]"),
            ("'a,b,c'.split(',', 2)", "[a, b,c]"),
            ("'äbc'.split('')", "[ä, b, c]"),
            ("['a', 'b'].join('-') + ['x', 'y'].join()", "a-bxy"),
            ("'HeLLo'.lowerAscii() + 'ä'.upperAscii()", "helloä"),
            ("'a-b-c'.replace('-', '+') + 'a-b-c'.replace('-', '', 1)", "a+b+cab-c"),
            ("'tacocat'.substring(4) + 'tacocat'.substring(0, 4) + 'abc'.charAt(1)", "cattacob"),
            ("'tacocat'.indexOf('ac', 2) - 'tacocat'.lastIndexOf('at')", "-6"),
            ("'  x '.trim().size()", "1"),
            ("'abc 123 def 456'.find('[0-9]+') + string('a1b2'.findAll('[0-9]').size())", "1232"),
            ("'%s %s %.2f'.format([['a', 1], {'k': true}, -1234.5])", r#"["a", 1] {"k":true} -1,234.50"#),
            ("[string(1000000.0), string(123456.0), string(0.00001)]", "[1e+06, 123456, 1e-05]"),
            ("'abc'.indexOf('a', 9) + [1, 2][1u] + .size('a')", "2"),
            ("'%s is %d, %.1f, %x%%'.format(['x', 3, 1.25, 255])", "x is 3, 1.2, ff%"),
        ],
        &Value::Null,
    );
    for text in
        ["'abc'.substring(4)", "'abc'.substring(2, 1)", "'abc'.charAt(-1)", "'%d'.format(['a'])", "'%s'.format([])"]
    {
        assert!(eval(text, &Value::Null).is_err(), "{text}");
    }
}

#[test]
fn kubernetes_libraries_are_supported() {
    assert_results(
        &[
            ("quantity('1Gi').isGreaterThan(quantity('500Mi')) && quantity('1') == quantity('1000m')", "true"),
            ("quantity('200M').compareTo(quantity('0.2G')) + quantity('-5').sign()", "-1"),
            ("quantity('1k').add(quantity('5')).asInteger() + quantity('50').sub(20).asInteger()", "1035"),
            ("isQuantity('x') || isURL('x') || isIP('1.2.3') || isCIDR('1.2.3.4')", "false"),
            ("url('https://a.b:80/p?x=y').getHostname() + url('https://a.b:80/p').getPort()", "a.b80"),
            ("url('https://a.b/p?x=y').getQuery()['x']", "[y]"),
            ("ip('::1').family() + ip('127.0.0.1').family()", "10"),
            ("ip('127.0.0.1').isLoopback() && ip('8.8.8.8').isGlobalUnicast() && !ip.isCanonical('::0001')", "true"),
            ("cidr('10.0.0.0/8').containsIP('10.1.2.3') && cidr('10.0.0.0/8').containsCIDR('10.1.0.0/16')", "true"),
            ("string(cidr('10.1.2.3/8').masked()) + string(cidr('10.0.0.0/8').prefixLength())", "10.0.0.0/88"),
            ("duration('1h') > duration('59m') && duration('90s').getMinutes() == 1", "true"),
            ("timestamp('2024-01-01T00:00:00Z') + duration('24h')", "2024-01-02T00:00:00Z"),
            ("timestamp('2024-01-31T00:00:00Z').getDate() - timestamp('2024-01-31T00:00:00Z').getDayOfMonth()", "1"),
        ],
        &Value::Null,
    );
}

#[test]
fn extension_libraries_are_supported() {
    assert_results(
        &[
            ("[3, 1, 2].sort() + [1, 2].reverse() + lists.range(2)", "[1, 2, 3, 2, 1, 0, 1]"),
            ("['bb', 'a', 'ccc'].sortBy(x, -x.size())", "[ccc, bb, a]"),
            ("[1, 2, 1, 3].distinct().slice(1, 3) + [[1], [2, 3]].flatten()", "[2, 3, 1, 2, 3]"),
            ("[[[1]], [[2]]].flatten(2).last().value() + [].first().orValue(5)", "7"),
            ("[optional.of(1), optional.none()].unwrapOpt()", "[1]"),
            ("[1, 2].includes(2) && 'a'.includes('a') && !'ab'.includes('a')", "true"),
            ("{'a': 'b'}.transformMapEntry(k, v, {v: k})", "{b: a}"),
            ("semver('1.2.3').isGreaterThan(semver('1.2.3-rc.1')) && semver('1.0.0+a') == semver('1.0.0')", "true"),
            ("semver('v01.2', true).minor() + semver('1.10.0').compareTo(semver('1.9.0'))", "3"),
            ("isSemver('v1.0.0') || isSemver('1.0') || isSemver('1-a', true)", "false"),
            ("format.dns1123Label().validate('a-b').hasValue() || format.named('none').hasValue()", "false"),
            ("format.named('uuid').value().validate('x').value()", "[does not match the UUID format]"),
            ("format.dns1123LabelPrefix().validate('a-') == optional.none()", "true"),
            ("math.greatest(1, 2.5, 2) + math.ceil(0.2)", "3.5"),
            ("math.least([4, 3]) + math.bitShiftLeft(1, 3) + math.abs(-1) + sign(quantity('2'))", "13"),
            ("base64.encode(b'hi') + string(base64.decode('aGk'))", "aGk=hi"),
            (r#"strings.quote('a"\n')"#, r#""a\"\n""#),
            ("type(duration('1s')) == google.protobuf.Duration", "true"),
            (r"'a.b'.matches('^[\\w-.]+$') && !'é'.matches('^\\w$')", "true"),
            ("has(self.spec) || self.?spec.hasValue()", "false"),
        ],
        &Value::Null,
    );
    for text in ["[1, 'a'].sort()", "[0.0 / 0.0, 1.0].sort()", "[1].slice(0, 2)", "semver('1')", "Object{}"] {
        assert!(eval(text, &Value::Null).is_err(), "{text}");
    }
}

#[test]
fn list_types_and_nulls_follow_the_schema() {
    let item = json!({"type": "object", "properties": {"k": {"type": "string"}, "v": {"type": "integer"}}});
    let map =
        json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"], "items": item});
    let schema =
        Schema::of(&json!({"type": "object", "properties": {"map": map, "x": {"type": "string", "nullable": true},
        "set": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}}}}));
    let object = json!({"set": ["a", "b"], "map": [{"k": "a", "v": 1}, {"k": "b", "v": 2}], "x": null});
    for (text, expected) in [
        ("self.set == ['b', 'a'] && self.set != ['b', 'c']", "true"),
        ("self.set + ['c', 'a']", "[a, b, c]"),
        ("self.set + ['c'] == ['c', 'b', 'a']", "true"),
        ("self.map == self.map.reverse() && self.map != [self.map[0], {'k': 'b', 'v': 3}]", "true"),
        ("(self.map + [{'k': 'c', 'v': 3}, {'k': 'a', 'v': 9}]).map(e, e.v)", "[9, 2, 3]"),
        ("!has(self.x) && self == self", "true"),
    ] {
        assert_eq!(eval_with_schema(text, &object, Some(&schema)).as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn operands_are_checked_only_against_a_schema() {
    let schema = Schema::of(&json!({"type": "object", "properties": {"n": {"type": "integer"},
        "for": {"type": "string", "format": "duration"}}}));
    let error = |text, of| Program::compile(text, &[("self", of)], None).err().map(|bad| bad.to_string());
    for (text, why) in [
        ("self.n == 'a'", "1:8: found no matching overload for '_==_' applied to '(int, string)'"),
        ("self.n.startsWith('a')", "1:18: found no matching overload for 'startsWith' applied to 'int.(string)'"),
        ("1 == 1.0", "applied to '(int, double)'"),
        ("[self.n, 'a'].size() > 1", "expected type 'int' but found 'string'"),
        ("duration('1d') > self.__for__", "1:10: invalid duration argument"),
    ] {
        assert!(error(text, StaticType::Of(&schema)).unwrap().contains(why), "{text}");
        assert_eq!(error(text, StaticType::Any), None, "{text}");
    }
    assert_eq!(error("self.n < 1.5 && self.__for__ + self.__for__ > duration('1s')", StaticType::Of(&schema)), None);
}

#[test]
fn optional_values_are_supported() {
    let object = json!({"a": {"b": 1}, "l": [1]});
    assert_results(
        &[
            ("self.?a.?b.orValue(7) + self.?x.?b.orValue(7)", "8"),
            ("self.?a.b.hasValue() && !self.?x.b.hasValue() && self.l[?0].value() == 1", "true"),
            ("self.?x.or(self.?a).hasValue()", "true"),
            ("self.?a.b.optMap(x, x + 1).value()", "2"),
            ("self.?x.optMap(x, x.none).hasValue()", "false"),
            ("[?self.?x, 1].size() + {?'a': self.?x}.size()", "1"),
            ("optional.of(1) == optional.of(1) && optional.none() != optional.of(1)", "true"),
        ],
        &object,
    );
}

#[test]
fn schema_determines_value_types() {
    let property = |kind: &str, format: &str| json!({"type": kind, "format": format});
    let schema = Schema::of(&json!({"type": "object", "properties": {
        "at": property("string", "date-time"), "for": property("string", "duration"), "raw": property("string", "byte"),
        "f": {"type": "number"}, "port": {"x-kubernetes-int-or-string": true}, "a-b": {"type": "string"},
        "set": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}},
        "other": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}}}}));
    let object = json!({"at": "2024-01-01T00:00:00Z", "for": "1m", "raw": "YWI=", "f": 2, "port": 80, "a-b": "x",
        "set": ["a", "b"], "other": ["b", "a"]});
    for text in [
        "self.at < timestamp('2025-01-01T00:00:00Z')",
        "self.__for__ == duration('60s')",
        "self.raw == b'ab' && self.f / 4.0 == 0.5",
        "self.port == 80 && self.port != '80'",
        "self.a__dash__b == 'x'",
        "self.set == self.other && ['a', 'b'] != self.other",
    ] {
        assert_eq!(eval_with_schema(text, &object, Some(&schema)).as_deref(), Ok("true"), "{text}");
    }
}

#[test]
fn evaluation_stops_when_budget_is_exhausted() {
    let object = json!({"l": vec![7; 300], "t": "a".repeat(10_000)});
    for text in [
        "self.l.all(a, self.l.all(b, self.l.all(c, a + b + c > 0)))",
        "self.l.map(a, self.l.map(b, self.t + self.t)).size()",
        &format!("'aa'{}", ".replace('a', 'aaaaaaaaaaaaaaaaaaaa')".repeat(20)),
        &format!("'a'{}", ".split('').map(x, [x, x].join()).join()".repeat(24)),
        &format!("[[1]]{}", ".map(x, x + x)".repeat(60)),
        &format!("[1]{}.flatten(99)", ".map(x, [x, x])".repeat(60)),
        "lists.range(9223372036854775807)",
        "self.l.map(x, self.t.matches('(a+)+' + string(x))).size()",
        "self.l.map(x, self.l).map(y, self.l.map(x, self.l)).size() > 0 && self.l.all(x, self.l.map(y, self.l) == self.l.map(y, self.l))",
    ] {
        assert_eq!(eval(text, &object), Err("cost limit exceeded".into()), "{text}");
    }
}

/// Covers rule patterns from the CRDs of popular operators: branching on a type, co-required fields, uniqueness over
/// several optional fields, and regular expressions.
#[test]
fn typical_operator_rules_evaluate() {
    let pipeline = json!({"stages": [{"from": {"sort": "Bucket", "name": "/raw"}}], "sinks": [{"sort": "Copy", "copy": {
        "to": {"sort": "Folder", "folder": "/done"}}}], "retries": []});
    let refs = json!([{"name": "a", "port": "x"}, {"name": "a", "port": "y"}]);
    let none_or_same = |field: &str| {
        format!(
            "((!has(a.{field}) || a.{field} == '') && (!has(b.{field}) || b.{field} == '') || \
                 (has(a.{field}) && has(b.{field}) && a.{field} == b.{field}))"
        )
    };
    let unique = format!(
        "self.all(a, self.exists_one(b, a.name == b.name && {} && {}))",
        none_or_same("__namespace__"),
        none_or_same("port")
    );
    let table = [
        (
            &pipeline,
            "(has(self.retries) && self.retries.size() > 0) ? (!has(self.sinks) || self.sinks.all(s, !has(s.copy))): true",
        ),
        (
            &pipeline,
            "(has(self.sinks) && self.sinks.exists_one(s, has(s.copy) && has(s.copy.to) && s.copy.to.sort == 'Folder')) ? \
             ((size(self.stages) != 1 || !has(self.stages[0].from) || self.stages[0].from.sort != 'Bucket') ? false : true) \
             : true",
        ),
        (&refs, unique.as_str()),
        (&pipeline, r"self.stages.all(s, s.from.name.matches(r'^(?:[-\w/.~!$&()*+,;=:@]|[%][[:xdigit:]]{2})+$'))"),
        (&pipeline, "self.stages[0].from.sort in ['Bucket','Queue'] ? !self.stages[0].from.name.contains('//') : true"),
        (&pipeline, "self.sinks.filter(s, s.sort == 'Copy').size() <= 1 && !('x' in self)"),
    ];
    for (object, rule) in table {
        assert_eq!(eval(rule, object).as_deref(), Ok("true"), "{rule}");
    }
}

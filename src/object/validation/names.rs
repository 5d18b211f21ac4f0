//! Syntax checks for names and other strings, with upstream's messages (`util/validation`). Each check returns the
//! errors in its argument; an empty list means that it is valid.

use std::net::IpAddr;

const DNS_LABEL: &str = "[a-z0-9]([-a-z0-9]*[a-z0-9])?";

/// Checks an RFC 1123 label, as used for container, volume and namespace names.
pub fn dns_label(text: &str) -> Vec<String> {
    let mut errors = too_long(text, 63);
    if !is_label(text) {
        errors.push(if is_subdomain(text) {
            "must not contain dots".into()
        } else {
            regex_error(
                "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start \
                 and end with an alphanumeric character",
                DNS_LABEL,
                &["my-name", "123-abc"],
            )
        });
    }
    errors
}

/// Checks an RFC 1123 subdomain, as used for most object names.
pub fn dns_subdomain(text: &str) -> Vec<String> {
    let mut errors = too_long(text, 253);
    if !is_subdomain(text) {
        errors.push(regex_error(
            "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must \
             start and end with an alphanumeric character",
            &format!("{DNS_LABEL}(\\.{DNS_LABEL})*"),
            &["example.com"],
        ));
    }
    errors
}

/// Checks a subdomain whose first label is `*`.
pub fn wildcard_subdomain(text: &str) -> Vec<String> {
    let mut errors = too_long(text, 253);
    if !text.strip_prefix("*.").is_some_and(is_subdomain) {
        errors.push(regex_error(
            "a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS subdomain, which must consist \
             of lower case alphanumeric characters, '-' or '.' and end with an alphanumeric character",
            &format!("\\*\\.{DNS_LABEL}(\\.{DNS_LABEL})*"),
            &["*.example.com"],
        ));
    }
    errors
}

/// Checks a C identifier.
pub fn c_identifier(text: &str) -> Vec<String> {
    if text.starts_with(|c: char| !c.is_ascii_digit()) && text.bytes().all(|b| b == b'_' || b.is_ascii_alphanumeric()) {
        return Vec::new();
    }
    let message = "a valid C identifier must start with alphabetic character or '_', followed by a string of \
                   alphanumeric characters or '_'";
    vec![regex_error(message, "[A-Za-z_][A-Za-z0-9_]*", &["my_name", "MY_NAME", "MyName"])]
}

/// Checks the path of a domain-prefixed path such as `example.com/a/b`.
pub fn http_path(text: &str) -> Vec<String> {
    if !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&b)) {
        return Vec::new();
    }
    vec![r"Invalid path (regex used for validation is '[A-Za-z0-9/\-._~%!$&'()*+,;=:]+')".into()]
}

/// Checks the `reason` of a condition.
pub fn condition_reason(text: &str) -> Vec<String> {
    let inner = text.bytes().all(|b| b.is_ascii_alphanumeric() || b"_,:".contains(&b));
    if inner && text.starts_with(|c: char| c.is_ascii_alphabetic()) && !text.ends_with([',', ':']) {
        return Vec::new();
    }
    vec![regex_error(
        "a condition reason must start with alphabetic character, optionally followed by a string of alphanumeric \
         characters or '_,:', and must end with an alphanumeric character or '_'",
        "[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?",
        &["my_name", "MY_NAME", "MyName", "ReasonA,ReasonB", "ReasonA:ReasonB"],
    )]
}

/// Checks a path segment, as used for role and binding names.
pub fn path_segment(text: &str) -> Vec<String> {
    let whole = [".", ".."].into_iter().filter(|name| *name == text).map(|name| format!("may not be '{name}'"));
    let parts =
        ["/", "%"].into_iter().filter(|part| text.contains(part)).map(|part| format!("may not contain '{part}'"));
    whole.chain(parts).collect()
}

/// Checks an RFC 1035 label, as used for Service names.
pub fn dns1035_label(text: &str) -> Vec<String> {
    let mut errors = too_long(text, 63);
    if !is_label(text) || !text.starts_with(|c: char| c.is_ascii_lowercase()) {
        errors.push(regex_error(
            "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic \
             character, and end with an alphanumeric character",
            "[a-z]([-a-z0-9]*[a-z0-9])?",
            &["my-name", "abc-123"],
        ));
    }
    errors
}

/// Checks a label or annotation key: `name` or `example.com/name`.
pub fn qualified_name(text: &str) -> Vec<String> {
    const MESSAGE: &str = "must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an \
                         alphanumeric character";
    const EXAMPLES: &[&str] = &["MyName", "my.name", "123-abc"];
    const FORM: &str = "([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]";
    let mut errors = Vec::new();
    let parts: Vec<_> = text.split('/').collect();
    let name = match parts[..] {
        [name] => name,
        [prefix, name] => {
            let why = if prefix.is_empty() { vec!["must be non-empty".into()] } else { dns_subdomain(prefix) };
            errors.extend(why.into_iter().map(|w| format!("prefix part {w}")));
            name
        }
        _ => {
            return vec![format!(
                "a qualified name {} with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')",
                regex_error(MESSAGE, FORM, EXAMPLES)
            )];
        }
    };
    if name.is_empty() {
        errors.push("name part must be non-empty".into());
    } else {
        errors.extend(too_long(name, 63).into_iter().map(|w| format!("name part {w}")));
    }
    if !is_qualified(name) {
        errors.push(format!("name part {}", regex_error(MESSAGE, FORM, EXAMPLES)));
    }
    errors
}

/// Returns whether `name` is that of an extended resource, such as `example.com/dongle`.
pub fn is_extended_resource(name: &str) -> bool {
    name.contains('/')
        && !name.contains("kubernetes.io/")
        && !name.starts_with("requests.")
        && qualified_name(&format!("requests.{name}")).is_empty()
}

/// Checks a label value.
pub fn label_value(text: &str) -> Vec<String> {
    let mut errors = too_long(text, 63);
    if !text.is_empty() && !is_qualified(text) {
        errors.push(regex_error(
            "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must \
             start and end with an alphanumeric character",
            "(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?",
            &["MyValue", "my_value", "12345"],
        ));
    }
    errors
}

/// Checks a key of a ConfigMap or Secret.
pub fn config_key(text: &str) -> Vec<String> {
    let mut errors = too_long(text, 253);
    if text.is_empty() || !text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b)) {
        errors.push(regex_error(
            "a valid config key must consist of alphanumeric characters, '-', '_' or '.'",
            "[-._a-zA-Z0-9]+",
            &["key.name", "KEY_NAME", "key-name"],
        ));
    }
    match text {
        "." | ".." => errors.push(format!("must not be '{text}'")),
        _ if text.starts_with("..") => errors.push("must not start with '..'".into()),
        _ => {}
    }
    errors
}

/// Checks an environment variable name or prefix. Since 1.32, any printable ASCII character except `=` is allowed.
pub fn env_name(text: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if text.is_empty() {
        errors.push("environment variable name must be non-empty".into());
    }
    if !text.bytes().all(|b| (b' '..=b'~').contains(&b) && b != b'=') {
        errors.push(
            "a valid environment variable name must consist only of printable ASCII characters other than '='".into(),
        );
    }
    errors
}

/// Checks a container port name.
pub fn port_name(text: &str) -> Vec<String> {
    let mut errors = too_long(text, 15);
    if text.is_empty() || !text.bytes().all(|b| b == b'-' || b.is_ascii_lowercase() || b.is_ascii_digit()) {
        errors.push("must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)".into());
    }
    if !text.bytes().any(|b| b.is_ascii_lowercase()) {
        errors.push("must contain at least one letter (a-z)".into());
    }
    if text.contains("--") {
        errors.push("must not contain consecutive hyphens".into());
    }
    if text.starts_with('-') || text.ends_with('-') {
        errors.push("must not begin or end with a hyphen".into());
    }
    errors
}

/// Checks a port number.
pub fn port_number(port: i64) -> Vec<String> {
    in_range(port, 1, 65_535)
}

/// Checks that an integer is within an inclusive range.
pub fn in_range(number: i64, min: i64, max: i64) -> Vec<String> {
    if (min..=max).contains(&number) {
        return Vec::new();
    }
    vec![format!("must be between {min} and {max}, inclusive")]
}

/// Checks a percentage such as `25%`.
pub fn percent(text: &str) -> Vec<String> {
    if percent_value(text).is_some() {
        return Vec::new();
    }
    let message = "a valid percent string must be a numeric string followed by an ending '%'";
    vec![regex_error(message, "[0-9]+%", &["1%", "93%"])]
}

/// Parses the number in a percentage, saturating at `i64::MAX`.
pub fn percent_value(text: &str) -> Option<i64> {
    let digits = text.strip_suffix('%').filter(|d| !d.is_empty() && d.bytes().all(|b| b.is_ascii_digit()))?;
    Some(digits.parse().unwrap_or(i64::MAX))
}

/// Checks an HTTP header name.
pub fn http_header(text: &str) -> Vec<String> {
    if !text.is_empty() && text.bytes().all(|b| b == b'-' || b.is_ascii_alphanumeric()) {
        return Vec::new();
    }
    let message = "a valid HTTP header must consist of alphanumeric characters or '-'";
    vec![regex_error(message, "[-A-Za-z0-9]+", &["X-Header-Name"])]
}

/// Checks an IPv4 or IPv6 address.
pub fn ip_address(text: &str) -> Vec<String> {
    if text.parse::<IpAddr>().is_ok() {
        return Vec::new();
    }
    if without_leading_zeros(text).parse::<IpAddr>().is_ok() {
        return vec!["must not have leading 0s".into()];
    }
    vec!["must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)".into()]
}

/// Checks an IPv4 or IPv6 CIDR.
pub fn cidr(text: &str) -> Vec<String> {
    if text.parse::<ipnet::IpNet>().is_ok() {
        return Vec::new();
    }
    vec!["must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)".into()]
}

/// Checks an IP address that must be in canonical form.
pub fn canonical_ip(text: &str) -> Vec<String> {
    match text.parse::<IpAddr>() {
        Err(_) => ip_address(text),
        Ok(ip) if ip != ip.to_canonical() => vec!["must not be an IPv4-mapped IPv6 address".into()],
        Ok(ip) if ip.to_string() != text => vec![format!("must be in canonical form (\"{ip}\")")],
        Ok(_) => Vec::new(),
    }
}

/// Checks a CIDR that must be in canonical form.
pub fn canonical_cidr(text: &str) -> Vec<String> {
    match text.parse::<ipnet::IpNet>() {
        Err(_) => cidr(text),
        Ok(net) if net.addr() != net.addr().to_canonical() => vec!["must not have an IPv4-mapped IPv6 address".into()],
        Ok(net) if net != net.trunc() => vec!["must not have bits set beyond the prefix length".into()],
        Ok(net) if net.to_string() != text => vec![format!("must be in canonical form (\"{net}\")")],
        Ok(_) => Vec::new(),
    }
}

/// Returns the warning for the IP address `text` at `path`, if it is valid but not canonical.
pub fn ip_warnings(path: &str, text: &str) -> Vec<String> {
    match text.parse::<IpAddr>() {
        Ok(ip) if ip != ip.to_canonical() => vec![format!(
            "{path}: non-standard IP address {text:?} will be considered invalid in a future Kubernetes release: use \"{}\"",
            ip.to_canonical()
        )],
        Ok(ip) if ip.to_string() != text => {
            vec![format!("{path}: IPv6 address {text:?} should be in RFC 5952 canonical format (\"{ip}\")")]
        }
        _ => Vec::new(),
    }
}

/// Returns the warning for the CIDR `text` at `path`, if it is valid but ambiguous or not canonical.
pub fn cidr_warnings(path: &str, text: &str) -> Vec<String> {
    match text.parse::<ipnet::IpNet>() {
        Ok(net) if net != net.trunc() => {
            let (whole, single) = (net.trunc(), ipnet::IpNet::from(net.addr()));
            vec![format!(
                "{path}: CIDR value {text:?} is ambiguous in this context (should be \"{whole}\" or \"{single}\"?)"
            )]
        }
        Ok(net) if net.addr().is_ipv6() && net.to_string() != text => {
            vec![format!("{path}: IPv6 CIDR value {text:?} should be in RFC 5952 canonical format (\"{net}\")")]
        }
        _ => Vec::new(),
    }
}

fn without_leading_zeros(ip: &str) -> String {
    let parts = ip.split('.').map(|part| part.parse::<u8>().map_or_else(|_| part.to_owned(), |n| n.to_string()));
    parts.collect::<Vec<_>>().join(".")
}

/// Returns the error if a Service may not target `address`, because it would reach the node itself or something that
/// only the node can reach.
pub fn special_address(address: std::net::IpAddr) -> Option<&'static str> {
    let address = address.to_canonical();
    let is_link_local = match address {
        std::net::IpAddr::V4(address) => address.is_link_local(),
        std::net::IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    let checks = [
        (address.is_unspecified(), "may not be unspecified"),
        (address.is_loopback(), "may not be in the loopback range (127.0.0.0/8, ::1/128)"),
        (is_link_local, "may not be in the link-local range (169.254.0.0/16, fe80::/10)"),
    ];
    checks.into_iter().find_map(|(is, error)| is.then_some(error))
}

fn too_long(text: &str, max: usize) -> Vec<String> {
    if text.len() <= max { Vec::new() } else { vec![format!("must be no more than {max} characters")] }
}

fn regex_error(message: &str, regex: &str, examples: &[&str]) -> String {
    // Upstream joins the examples this way, including the double space.
    let examples: Vec<_> = examples.iter().map(|e| format!("'{e}', ")).collect();
    format!("{message} (e.g. {}regex used for validation is '{regex}')", examples.join(" or "))
}

fn is_label(text: &str) -> bool {
    let edge = |b: Option<&u8>| b.is_some_and(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
    let bytes = text.as_bytes();
    edge(bytes.first())
        && edge(bytes.last())
        && bytes.iter().all(|b| *b == b'-' || b.is_ascii_lowercase() || b.is_ascii_digit())
}

fn is_subdomain(text: &str) -> bool {
    text.split('.').all(is_label)
}

fn is_qualified(text: &str) -> bool {
    let bytes = text.as_bytes();
    let edge = |b: Option<&u8>| b.is_some_and(u8::is_ascii_alphanumeric);
    edge(bytes.first()) && edge(bytes.last()) && bytes.iter().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(b))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_syntax_matches_upstream() {
        type Rule = fn(&str) -> Vec<String>;
        let long = "a".repeat(64);
        let table: &[(Rule, &[&str], &[&str])] = &[
            (dns_label, &["a", "0a", "a-b", "a--b"], &["", "-a", "a-", "A", "a.b", "a_b", "ä", &long]),
            (dns_subdomain, &["a", "a.b", "1.2", &long], &["", ".a", "a.", "a..b", "Web", "a_b", "a.-b"]),
            (dns1035_label, &["a", "a-1"], &["1a", "a-", "", "a.b"]),
            (qualified_name, &["a", "A_b.c", "example.com/a"], &["", "/a", "a/", "a/b/c", "-a", "E.com/a", "a b"]),
            (label_value, &["", "a", "A_b.c"], &["-", "a/", "a b", &long]),
            (config_key, &["a", ".a", "a..b", "A_B"], &["", ".", "..", "..a", "a/b"]),
            (env_name, &["A", "a.b", "1", "A B"], &["", "a=b", "ä", "a\n"]),
            (port_name, &["http", "a-1", "9p"], &["", "80", "-a", "a-", "a--b", "A", "sixteen-letters-"]),
            (percent, &["0%", "250%"], &["%", "25", "-1%", "2.5%"]),
            (http_header, &["X-A"], &["", "a b", "a:"]),
            (ip_address, &["10.0.0.1", "::1"], &["", "10.0.0", "10.0.0.256", "a"]),
            (cidr, &["10.0.0.0/8", "::/0"], &["10.0.0.0", "10.0.0.0/33"]),
        ];
        for (i, (rule, good, bad)) in table.iter().enumerate() {
            for text in *good {
                assert_eq!(rule(text), Vec::<String>::new(), "row {i}: {text:?}");
            }
            for text in *bad {
                assert!(!rule(text).is_empty(), "row {i}: {text:?}");
            }
        }
    }

    #[test]
    fn errors_match_upstream() {
        assert_eq!(
            dns_subdomain("Web"),
            [
                "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')"
            ]
        );
        assert_eq!(dns_label("a.b"), ["must not contain dots"]);
        assert_eq!(port_number(0), ["must be between 1 and 65535, inclusive"]);
        assert_eq!(percent_value("99999999999999999999%"), Some(i64::MAX));
    }
}

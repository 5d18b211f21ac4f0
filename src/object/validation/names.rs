//! Syntax checks for names and other strings, with upstream's messages (`util/validation`). Each check returns the
//! errors in its argument; an empty list means that it is valid.

use std::net::IpAddr;

pub use super::frozen::names::*;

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

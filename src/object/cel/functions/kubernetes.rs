//! The Kubernetes CEL libraries for quantities, URLs, IP addresses and CIDRs.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;

use ipnet::IpNet;

use crate::Quantity;

use super::super::budget::{EvalError, EvalResult, no_overload};
use super::super::url::Url;
use super::super::value::Val;
use super::count;

/// Calls a function that parses a string (`quantity`, `url`, `ip`, `cidr`) or tests whether it would parse.
pub fn call_on_string<'a>(name: &str, text: &str) -> EvalResult<'a> {
    let bad = |what: &str| EvalError::Error(format!("{what} {text:?}"));
    let address = || text.parse::<IpAddr>().ok().filter(|address| !is_mapped(address));
    match name {
        "quantity" => text.parse().map(Val::Quantity).map_err(|why| EvalError::Error(format!("{why}"))),
        "isQuantity" => Ok(Val::Bool(text.parse::<Quantity>().is_ok())),
        "url" => Url::absolute(text)
            .map(|url| Val::Url(Rc::new(url)))
            .map_err(|why| EvalError::Error(format!("URL parse error during conversion from string: {why}"))),
        "isURL" => Ok(Val::Bool(Url::absolute(text).is_ok())),
        "ip" => address().map(Val::Address).ok_or_else(|| bad("IP Address parse error during conversion from string:")),
        "isIP" => Ok(Val::Bool(address().is_some())),
        "ip.isCanonical" => {
            let address = address().ok_or_else(|| bad("IP Address parse error during conversion from string:"))?;
            Ok(Val::Bool(address.to_string() == text))
        }
        "cidr" => network(text).map(Val::Network).ok_or_else(|| bad("CIDR parse error during conversion from string:")),
        "isCIDR" => Ok(Val::Bool(network(text).is_some())),
        _ => no_overload(),
    }
}

/// Parses a CIDR. Its address follows the same rules as any other, which forbid leading zeros.
fn network(text: &str) -> Option<IpNet> {
    text.split_once('/')?.0.parse::<IpAddr>().ok().filter(|address| !is_mapped(address))?;
    text.parse().ok()
}

/// Returns whether `address` is an IPv4-mapped IPv6 address, which upstream rejects.
fn is_mapped(address: &IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.to_ipv4_mapped().is_some())
}

/// Calls a method of a quantity, URL, IP address or CIDR.
pub fn call<'a>(name: &str, values: &[Val<'a>]) -> EvalResult<'a> {
    match values.first() {
        Some(Val::Quantity(quantity)) => call_on_quantity(name, *quantity, &values[1..]),
        Some(Val::Url(url)) if values.len() == 1 => call_on_url(name, url),
        Some(Val::Address(address)) if values.len() == 1 => call_on_ip(name, *address),
        Some(Val::Network(network)) => call_on_cidr(name, *network, &values[1..]),
        _ => no_overload(),
    }
}

fn call_on_quantity<'a>(name: &str, quantity: Quantity, args: &[Val<'a>]) -> EvalResult<'a> {
    let sum = |minus: bool, other: Quantity| {
        let mut sum = quantity;
        if minus {
            sum -= other;
        } else {
            sum += other;
        }
        Ok(Val::Quantity(sum))
    };
    match (name, args) {
        ("isGreaterThan", [Val::Quantity(other)]) => Ok(Val::Bool(quantity > *other)),
        ("isLessThan", [Val::Quantity(other)]) => Ok(Val::Bool(quantity < *other)),
        ("compareTo", [Val::Quantity(other)]) => Ok(sign(quantity.cmp(other))),
        ("sign", []) => Ok(sign(quantity.cmp(&Quantity::ZERO))),
        ("isInteger", []) => Ok(Val::Bool(quantity.is_integer())),
        ("asInteger", []) if quantity.is_integer() => Ok(Val::Int(quantity.value())),
        ("asInteger", []) => Err("cannot convert value to integer".into()),
        ("asApproximateFloat", []) => Ok(Val::Double(quantity.as_f64())),
        ("add" | "sub", [Val::Quantity(other)]) => sum(name == "sub", *other),
        ("add" | "sub", [Val::Int(other)]) => sum(name == "sub", Quantity::units(*other)),
        _ => no_overload(),
    }
}

fn sign<'a>(order: Ordering) -> Val<'a> {
    Val::Int(order as i64)
}

fn call_on_url<'a>(name: &str, url: &Url) -> EvalResult<'a> {
    let text = match name {
        "getScheme" => &url.scheme,
        "getHost" => &url.host,
        "getHostname" => url.hostname(),
        "getPort" => url.port(),
        "getEscapedPath" => return Ok(Val::text(url.escaped_path())),
        "getQuery" => return Ok(query(url)),
        _ => return no_overload(),
    };
    Ok(Val::text(text))
}

/// Parses a URL query into a map from each name to its list of values.
fn query<'a>(url: &Url) -> Val<'a> {
    let mut found = BTreeMap::<String, Vec<Val<'a>>>::new();
    for (name, value) in url.query_pairs() {
        found.entry(name).or_default().push(Val::text(value));
    }
    Val::map(found.into_iter().map(|(name, values)| (Val::text(name), Val::list(values))).collect())
}

fn call_on_ip<'a>(name: &str, address: IpAddr) -> EvalResult<'a> {
    let link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    let multicast = match address {
        IpAddr::V4(address) => address.octets()[..3] == [224, 0, 0],
        IpAddr::V6(address) => address.segments()[0] & 0xff0f == 0xff02,
    };
    Ok(match name {
        "family" => Val::Int(if address.is_ipv4() { 4 } else { 6 }),
        "isUnspecified" => Val::Bool(address.is_unspecified()),
        "isLoopback" => Val::Bool(address.is_loopback()),
        "isLinkLocalUnicast" => Val::Bool(link_local),
        "isLinkLocalMulticast" => Val::Bool(multicast),
        "isGlobalUnicast" => {
            let broadcast = matches!(address, IpAddr::V4(address) if address.is_broadcast());
            let special = address.is_unspecified() || address.is_loopback() || address.is_multicast();
            Val::Bool(!special && !link_local && !broadcast)
        }
        _ => return no_overload(),
    })
}

fn call_on_cidr<'a>(name: &str, network: IpNet, args: &[Val<'a>]) -> EvalResult<'a> {
    let read = |text: &str| text.parse::<IpNet>().map_err(|_| EvalError::Error(format!("invalid CIDR: {text:?}")));
    Ok(match (name, args) {
        ("ip", []) => Val::Address(network.addr()),
        ("masked", []) => Val::Network(network.trunc()),
        ("prefixLength", []) => count(network.prefix_len().into()),
        ("containsIP", [Val::Address(address)]) => Val::Bool(network.contains(address)),
        ("containsIP", [Val::Text(text)]) => {
            let address: IpAddr =
                text.parse().map_err(|_| EvalError::Error(format!("invalid IP address: {:?}", &**text)))?;
            Val::Bool(network.contains(&address))
        }
        ("containsCIDR", [Val::Network(other)]) => Val::Bool(network.contains(other)),
        ("containsCIDR", [Val::Text(text)]) => Val::Bool(network.contains(&read(text)?)),
        _ => return no_overload(),
    })
}

//! Functions of Kubernetes' extension types: quantity, URL, IP, CIDR and semver.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;

use super::{FunctionResult, string_value};
use crate::error::Error;
use crate::kinds::{CelUrl, ExtensionValue, Quantity, Semver, parse_cidr, parse_ip};
use crate::value::{CelMapKey, Value};

fn extension_value<'a>(value: ExtensionValue) -> Value<'a> {
    Value::Extension(Arc::new(value))
}

/// Dispatches the constructors of these types and their `is*` tests.
pub(super) fn function<'a>(name: &str, args: &[Value<'a>]) -> Option<FunctionResult<'a>> {
    let [Value::String(text), rest @ ..] = args else {
        return None;
    };
    let normalize = match rest {
        [] => false,
        [Value::Bool(normalize)] if name.to_lowercase().ends_with("semver") => *normalize,
        _ => return None,
    };
    let version = || Semver::parse(text, normalize);
    Some(match name {
        "quantity" => match Quantity::parse(text) {
            Some(quantity) => Ok(extension_value(ExtensionValue::Quantity(quantity))),
            None => Err(Error::other(
                "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'",
            )),
        },
        "isQuantity" => Ok(Value::Bool(Quantity::parse(text).is_some())),
        "url" => CelUrl::parse(text)
            .map(|url| extension_value(ExtensionValue::Url(url)))
            .map_err(Error::other),
        "isURL" => Ok(Value::Bool(CelUrl::is_valid(text))),
        "ip" => parse_ip(text)
            .map(|ip| extension_value(ExtensionValue::Ip(ip)))
            .map_err(Error::other),
        "isIP" => Ok(Value::Bool(parse_ip(text).is_ok())),
        "ip.isCanonical" => parse_ip(text)
            .map(|ip| Value::Bool(ip.to_string() == **text))
            .map_err(Error::other),
        "cidr" => parse_cidr(text)
            .map(|net| extension_value(ExtensionValue::Cidr(net)))
            .map_err(Error::other),
        "isCIDR" => Ok(Value::Bool(parse_cidr(text).is_ok())),
        "semver" => match version() {
            Some(version) => Ok(extension_value(ExtensionValue::Semver(version))),
            None => Err(Error::other("No Major.Minor.Patch elements found")),
        },
        "isSemver" => Ok(Value::Bool(version().is_some())),
        _ => return None,
    })
}

/// Dispatches the methods of these types.
pub(super) fn method<'a>(name: &str, args: &[Value<'a>]) -> Option<FunctionResult<'a>> {
    let [Value::Extension(own), rest @ ..] = args else {
        return None;
    };
    if let [Value::Extension(other)] = rest
        && let Some(order) = own.compare(other)
    {
        match name {
            "isGreaterThan" => return Some(Ok(Value::Bool(order == Ordering::Greater))),
            "isLessThan" => return Some(Ok(Value::Bool(order == Ordering::Less))),
            "compareTo" => return Some(Ok(Value::Int(order as i64))),
            _ => {}
        }
    }
    match &**own {
        ExtensionValue::Quantity(quantity) => quantity_method(name, *quantity, rest),
        ExtensionValue::Url(url) => url_method(name, url, rest),
        ExtensionValue::Ip(ip) => ip_method(name, *ip, rest),
        ExtensionValue::Cidr(cidr) => cidr_method(name, *cidr, rest),
        ExtensionValue::Semver(version) => semver_method(name, version, rest),
        ExtensionValue::Format(_) | ExtensionValue::Authz(_) => None,
    }
}

fn quantity_method<'a>(
    name: &str,
    quantity: Quantity,
    rest: &[Value<'a>],
) -> Option<FunctionResult<'a>> {
    let other = match rest {
        [] => None,
        [Value::Int(n)] => Some(Quantity::from_int(*n)),
        [Value::Extension(other)] => match **other {
            ExtensionValue::Quantity(other) => Some(other),
            _ => return None,
        },
        _ => return None,
    };
    let sum = |sum: Option<Quantity>| match sum {
        Some(sum) => Ok(extension_value(ExtensionValue::Quantity(sum))),
        None => Err(Error::other("quantity overflow")),
    };
    Some(match (name, other) {
        ("sign", None) => Ok(Value::Int(quantity.sign())),
        ("isInteger", None) => Ok(Value::Bool(quantity.is_integer())),
        ("asInteger", None) => {
            let whole = quantity.as_integer().map(Value::Int);
            whole.ok_or_else(|| Error::other("cannot convert value to integer"))
        }
        ("asApproximateFloat", None) => Ok(Value::Double(quantity.as_double())),
        ("add", Some(other)) => sum(quantity.add(other)),
        ("sub", Some(other)) => sum(quantity.sub(other)),
        _ => return None,
    })
}

fn url_method<'a>(name: &str, url: &CelUrl, rest: &[Value<'a>]) -> Option<FunctionResult<'a>> {
    if !rest.is_empty() {
        return None;
    }
    let url = &url.parts;
    Some(Ok(match name {
        "getScheme" => string_value(&url.scheme),
        "getHost" => string_value(&url.host),
        "getHostname" => string_value(url.hostname()),
        "getPort" => string_value(url.port()),
        "getEscapedPath" => string_value(&url.path),
        "getQuery" => {
            let mut query: BTreeMap<CelMapKey, Vec<Value<'a>>> = BTreeMap::new();
            for (name, value) in url.query_pairs() {
                let values = query.entry(CelMapKey::String(name.into())).or_default();
                values.push(value.into());
            }
            let query = query
                .into_iter()
                .map(|(name, values)| (name, values.into()));
            query.collect::<BTreeMap<_, _>>().into()
        }
        _ => return None,
    }))
}

fn ip_method<'a>(name: &str, ip: IpAddr, rest: &[Value<'a>]) -> Option<FunctionResult<'a>> {
    if !rest.is_empty() {
        return None;
    }
    let link_local = match ip {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    let local_multicast = match ip {
        IpAddr::V4(v4) => v4.octets()[..3] == [224, 0, 0],
        IpAddr::V6(v6) => v6.segments()[0] & 0xff0f == 0xff02,
    };
    let broadcast = matches!(ip, IpAddr::V4(v4) if v4.is_broadcast());
    Some(Ok(match name {
        "family" => Value::Int(if ip.is_ipv4() { 4 } else { 6 }),
        "isUnspecified" => Value::Bool(ip.is_unspecified()),
        "isLoopback" => Value::Bool(ip.is_loopback()),
        "isLinkLocalMulticast" => Value::Bool(local_multicast),
        "isLinkLocalUnicast" => Value::Bool(link_local),
        "isGlobalUnicast" => {
            let special = ip.is_unspecified() || ip.is_loopback() || ip.is_multicast();
            Value::Bool(!special && !link_local && !broadcast)
        }
        _ => return None,
    }))
}

fn cidr_method<'a>(name: &str, cidr: IpNet, rest: &[Value<'a>]) -> Option<FunctionResult<'a>> {
    Some(match (name, rest) {
        ("ip", []) => Ok(extension_value(ExtensionValue::Ip(cidr.addr()))),
        ("masked", []) => Ok(extension_value(ExtensionValue::Cidr(cidr.trunc()))),
        ("prefixLength", []) => Ok(Value::Int(cidr.prefix_len().into())),
        ("containsIP", [Value::String(text)]) => parse_ip(text)
            .map(|ip| Value::Bool(cidr.contains(&ip)))
            .map_err(Error::other),
        ("containsCIDR", [Value::String(text)]) => parse_cidr(text)
            .map(|net| Value::Bool(cidr.contains(&net)))
            .map_err(Error::other),
        (_, [Value::Extension(other)]) => match (name, &**other) {
            ("containsIP", ExtensionValue::Ip(ip)) => Ok(Value::Bool(cidr.contains(ip))),
            ("containsCIDR", ExtensionValue::Cidr(net)) => Ok(Value::Bool(cidr.contains(net))),
            _ => return None,
        },
        _ => return None,
    })
}

fn semver_method<'a>(
    name: &str,
    version: &Semver,
    rest: &[Value<'a>],
) -> Option<FunctionResult<'a>> {
    let index = match (name, rest) {
        ("major", []) => 0,
        ("minor", []) => 1,
        ("patch", []) => 2,
        _ => return None,
    };
    let number = i64::try_from(version.numbers[index]).unwrap_or(i64::MAX);
    Some(Ok(Value::Int(number)))
}

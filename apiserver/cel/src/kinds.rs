//! Values of Kubernetes' CEL extension types: quantities, URLs, IP addresses, CIDRs, versions,
//! formats and authorizers.

pub(crate) mod authz;
mod network;
mod quantity;
mod semver;
mod url;

use std::cmp::Ordering;
use std::fmt;

use authz::AuthzValue;
pub(crate) use network::{parse_cidr, parse_ip};
pub(crate) use quantity::Quantity;
pub(crate) use semver::Semver;
pub(crate) use url::CelUrl;

/// A value of an extension type.
#[derive(Clone, Debug, PartialEq)]
pub enum ExtensionValue {
    Quantity(Quantity),
    Url(CelUrl),
    Ip(std::net::IpAddr),
    Cidr(ipnet::IpNet),
    Semver(Semver),
    /// A named format.
    Format(&'static str),
    Authz(AuthzValue),
}

impl ExtensionValue {
    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Self::Quantity(_) => "kubernetes.Quantity",
            Self::Url(_) => "kubernetes.URL",
            Self::Ip(_) => "net.IP",
            Self::Cidr(_) => "net.CIDR",
            Self::Semver(_) => "kubernetes.Semver",
            Self::Format(_) => "kubernetes.NamedFormat",
            Self::Authz(authz) => authz.type_name(),
        }
    }

    /// Compares two values for equality. Returns `None` if CEL does not define that for them.
    pub(crate) fn equals(&self, other: &Self) -> Option<bool> {
        let comparable = !matches!(self, Self::Authz(_)) && !matches!(other, Self::Authz(_));
        comparable.then(|| self == other)
    }

    /// Orders two values. Returns `None` if they are not comparable.
    pub(crate) fn compare(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Quantity(a), Self::Quantity(b)) => Some(a.cmp(b)),
            (Self::Semver(a), Self::Semver(b)) => Some(a.compare(b)),
            _ => None,
        }
    }
}

impl fmt::Display for ExtensionValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Quantity(quantity) => quantity.fmt(f),
            Self::Url(url) => f.write_str(&url.text),
            Self::Ip(ip) => ip.fmt(f),
            Self::Cidr(cidr) => cidr.fmt(f),
            Self::Semver(version) => f.write_str(&version.text),
            Self::Format(name) => f.write_str(name),
            Self::Authz(authz) => authz.fmt(f),
        }
    }
}

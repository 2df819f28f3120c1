//! Proxy selection from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`. Follows kubectl, which uses
//! Go's `httpproxy`.
//!
//! Requests to localhost never use a proxy from the environment.

use std::fmt;
use std::net::IpAddr;

use http::Uri;
use percent_encoding::percent_decode_str;

/// The protocol used to connect to a proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyProtocol {
    /// HTTP.
    Http,
    /// HTTP over TLS.
    Https,
    /// SOCKS5. The proxy resolves the server's name.
    Socks,
}

impl ProxyProtocol {
    const fn from_scheme(scheme: &str) -> Option<Self> {
        Some(match scheme.as_bytes() {
            b"http" => Self::Http,
            b"https" => Self::Https,
            b"socks5" | b"socks5h" => Self::Socks,
            _ => return None,
        })
    }

    const fn scheme(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
            Self::Socks => "socks5",
        }
    }

    const fn default_port(self) -> u16 {
        match self {
            Self::Http => 80,
            Self::Https => 443,
            Self::Socks => 1080,
        }
    }
}

/// A proxy. `Display` and `Debug` omit its credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct Proxy {
    /// The proxy's protocol.
    pub protocol: ProxyProtocol,
    /// Host name or IP address, without brackets.
    pub host: String,
    /// Port.
    pub port: u16,
    /// `user:password` for the proxy, percent-decoded.
    pub credentials: Option<String>,
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port, .. } = self;
        let scheme = self.protocol.scheme();
        if host.contains(':') {
            write!(f, "{scheme}://[{host}]:{port}")
        } else {
            write!(f, "{scheme}://{host}:{port}")
        }
    }
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Proxy({self})")
    }
}

impl Proxy {
    /// Parses the `proxy-url` of a kubeconfig.
    ///
    /// # Errors
    /// Returns a message that describes the problem.
    pub fn parse(url: &str) -> Result<Self, String> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
        let protocol = ProxyProtocol::from_scheme(&scheme.to_lowercase())
            .ok_or_else(|| format!("unsupported scheme {scheme:?}: use http, https or socks5"))?;
        let userinfo_and_host = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let (credentials, address) = match userinfo_and_host.rsplit_once('@') {
            Some((credentials, address)) => (
                Some(
                    percent_decode_str(credentials)
                        .decode_utf8_lossy()
                        .into_owned(),
                ),
                address,
            ),
            None => (None, userinfo_and_host),
        };
        let (host, port) =
            split_host_port(address).ok_or("the port must be a number from 0 to 65535")?;
        if host.is_empty() {
            return Err("the host is missing".to_owned());
        }
        Ok(Self {
            protocol,
            host: host.to_owned(),
            port: port.unwrap_or(protocol.default_port()),
            credentials: credentials.filter(|text| !text.is_empty()),
        })
    }

    /// Parses the value of an environment variable, in which the scheme is optional.
    fn from_env_value(text: &str) -> Option<Self> {
        let known = text.split_once("://").map(|(scheme, _)| scheme);
        let known = known
            .is_some_and(|scheme| ProxyProtocol::from_scheme(&scheme.to_lowercase()).is_some());
        let url = if known {
            text.to_owned()
        } else {
            format!("http://{text}")
        };
        Self::parse(&url).ok()
    }
}

/// Splits `host`, `host:port`, `[v6]:port`, `[v6]` or `v6` into host and port. Returns `None` if
/// the port is invalid.
fn split_host_port(address: &str) -> Option<(&str, Option<u16>)> {
    let is_bare_ipv6 = |host: &str| host.parse::<std::net::Ipv6Addr>().is_ok();
    let (host, port) = match address.strip_prefix('[').and_then(|a| a.split_once(']')) {
        Some((host, rest)) => (host, rest.strip_prefix(':')),
        None if is_bare_ipv6(address) => (address, None),
        None => match address.rsplit_once(':') {
            Some((host, port)) => (host, Some(port)),
            None => (address, None),
        },
    };
    match port.filter(|port| !port.is_empty()) {
        Some(port) => port.parse().ok().map(|port| (host, Some(port))),
        None => Some((host, None)),
    }
}

/// The environment variables that select a proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProxyEnv {
    /// `HTTPS_PROXY`: for HTTPS servers.
    pub https: String,
    /// `HTTP_PROXY`: for plain HTTP servers.
    pub http: String,
    /// `NO_PROXY`: servers that are contacted directly.
    pub no_proxy: String,
}

impl ProxyEnv {
    /// Reads each variable in upper case, falling back to lower case if it is empty.
    pub fn read(read: impl Fn(&str) -> Option<String>) -> Self {
        let first = |name: &str| {
            let upper_case = read(name).filter(|text| !text.is_empty());
            upper_case.or_else(|| read(&name.to_lowercase()))
        };
        let text = |name| first(name).unwrap_or_default();
        Self {
            https: text("HTTPS_PROXY"),
            http: text("HTTP_PROXY"),
            no_proxy: text("NO_PROXY"),
        }
    }

    /// Returns the proxy for a server, if any. An invalid value is ignored, as in Go.
    #[must_use]
    pub(crate) fn proxy_for(&self, server: &Uri) -> Option<Proxy> {
        let (variable, default_port) = match server.scheme_str()? {
            "https" => (&self.https, 443),
            "http" => (&self.http, 80),
            _ => return None,
        };
        let host = server.host()?.trim_matches(['[', ']']).to_lowercase();
        let port = server.port_u16().unwrap_or(default_port);
        if variable.is_empty() || self.is_direct(&host, port) {
            return None;
        }
        Proxy::from_env_value(variable)
    }

    fn is_direct(&self, host: &str, port: u16) -> bool {
        let address = host.parse::<IpAddr>().ok();
        let address = address.map(|address| address.to_canonical());
        let is_local = host == "localhost" || address.is_some_and(|address| address.is_loopback());
        let mut exempt = self.no_proxy.split(',').map(str::trim);
        is_local || exempt.any(|entry| no_proxy_matches(&entry.to_lowercase(), host, address, port))
    }
}

/// Returns true if a `NO_PROXY` entry matches the server.
fn no_proxy_matches(entry: &str, host: &str, address: Option<IpAddr>, port: u16) -> bool {
    if entry == "*" {
        return true;
    }
    if let Some((network, bits)) = parse_cidr(entry) {
        return address.is_some_and(|address| cidr_contains(network, bits, address));
    }
    let Some((name, entry_port)) = split_host_port(entry).filter(|(name, _)| !name.is_empty())
    else {
        return false;
    };
    if entry_port.is_some_and(|entry_port| entry_port != port) {
        return false;
    }
    if let Ok(named) = name.parse::<IpAddr>() {
        return Some(named.to_canonical()) == address;
    }
    // `.a.b` and `*.a.b` match only subdomains of `a.b`. The entry `a.b` also matches `a.b` itself.
    let name = name.strip_prefix('*').unwrap_or(name);
    match name.strip_prefix('.') {
        Some(_) => host.ends_with(name),
        None => host == name || host.ends_with(&format!(".{name}")),
    }
}

/// Parses a CIDR such as `10.0.0.0/8`.
fn parse_cidr(entry: &str) -> Option<(IpAddr, u32)> {
    let (network, bits) = entry.split_once('/')?;
    let network: IpAddr = network.parse().ok()?;
    let bits: u32 = bits.parse().ok()?;
    let max_bits = if network.is_ipv4() { 32 } else { 128 };
    (bits <= max_bits).then_some((network, bits))
}

fn cidr_contains(network: IpAddr, bits: u32, address: IpAddr) -> bool {
    // A prefix length of 0 overflows the shift and matches every address.
    match (network, address) {
        (IpAddr::V4(network), IpAddr::V4(address)) => {
            let differ = network.to_bits() ^ address.to_bits();
            differ.checked_shr(32 - bits).unwrap_or(0) == 0
        }
        (IpAddr::V6(network), IpAddr::V6(address)) => {
            let differ = network.to_bits() ^ address.to_bits();
            differ.checked_shr(128 - bits).unwrap_or(0) == 0
        }
        (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxies_are_read_as_kubectl_reads_them() {
        let table = [
            ("http://p:3128", "http://p:3128", None),
            ("HTTP://p", "http://p:80", None),
            ("https://p/", "https://p:443", None),
            ("socks5://127.0.0.1", "socks5://127.0.0.1:1080", None),
            ("socks5h://[::1]:9", "socks5://[::1]:9", None),
            ("http://u:a%40b%3@p:1", "http://p:1", Some("u:a@b%3")),
        ];
        for (url, shown, credentials) in table {
            let proxy = Proxy::parse(url).unwrap();
            assert_eq!(proxy.to_string(), shown, "{url}");
            assert_eq!(proxy.credentials.as_deref(), credentials, "{url}");
        }
        for url in [
            "",
            "p:3128",
            "ftp://p",
            "http://",
            "http://p:x",
            "http://u@",
        ] {
            assert!(Proxy::parse(url).is_err(), "{url}");
        }
    }

    #[test]
    fn upper_case_variables_take_precedence() {
        let read = |pairs: &'static [(&'static str, &'static str)]| {
            let found = move |name: &str| pairs.iter().find(|(key, _)| *key == name);
            ProxyEnv::read(|name| found(name).map(|(_, value)| (*value).to_owned()))
        };
        let both = read(&[("HTTPS_PROXY", "a"), ("https_proxy", "b")]);
        let small = read(&[("HTTPS_PROXY", ""), ("https_proxy", "b"), ("no_proxy", "c")]);
        assert_eq!((&*both.https, &*both.no_proxy), ("a", ""));
        assert_eq!((&*small.https, &*small.no_proxy), ("b", "c"));
    }

    #[test]
    fn each_scheme_uses_its_own_variable() {
        let variables = ProxyEnv {
            https: "secure:1".to_owned(),
            http: "socks5://plain:2".to_owned(),
            no_proxy: String::new(),
        };
        for (server, proxy) in [
            ("https://s:7443", Some("http://secure:1")),
            ("http://s", Some("socks5://plain:2")),
            ("https://localhost:7443", None),
            ("https://127.8.9.1", None),
            ("https://[::1]:1", None),
        ] {
            let found = variables.proxy_for(&server.parse().unwrap());
            let found = found.map(|proxy| proxy.to_string());
            assert_eq!(found.as_deref(), proxy, "{server}");
        }
        let none = ProxyEnv::default();
        assert_eq!(none.proxy_for(&"https://s".parse().unwrap()), None);
    }

    /// Columns: `NO_PROXY` value, servers contacted directly, servers contacted through the proxy.
    #[test]
    fn no_proxy_matches_as_in_go() {
        let table: &[(&str, &[&str], &[&str])] = &[
            ("*", &["a", "1.2.3.4"], &[]),
            ("a.b", &["a.b", "x.a.b", "A.B:9"], &["xa.b", "b"]),
            (".a.b", &["x.a.b"], &["a.b"]),
            ("*.a.b", &["x.a.b"], &["a.b"]),
            ("a.b:7443", &["a.b:7443", "x.a.b:7443"], &["a.b"]),
            ("10.0.0.0/8", &["10.9.9.9"], &["11.0.0.1", "a"]),
            ("0.0.0.0/0", &["8.8.8.8"], &["[fe80::1]"]),
            ("fe80::/10", &["[fe80::1]"], &["[2001::1]", "10.0.0.1"]),
            ("1.2.3.4", &["1.2.3.4", "1.2.3.4:9"], &["1.2.3.40"]),
            ("1.2.3.4:9", &["1.2.3.4:9"], &["1.2.3.4"]),
            ("2001::1", &["[2001::1]"], &["[2001::2]"]),
            ("[2001::1]:9", &["[2001::1]:9"], &["[2001::1]"]),
            (" x , , a.b ,", &["a.b", "x"], &["c"]),
            (":80, 10.0.0.0/99, a:b", &[], &["a", "10.0.0.0"]),
        ];
        for (exempt, direct, others) in table {
            let variables = ProxyEnv {
                https: "p".to_owned(),
                no_proxy: (*exempt).to_owned(),
                ..ProxyEnv::default()
            };
            for (servers, proxied) in [(direct, false), (others, true)] {
                for server in *servers {
                    let url = format!("https://{server}").parse().unwrap();
                    let found = variables.proxy_for(&url).is_some();
                    assert_eq!(found, proxied, "{server} with {exempt:?}");
                }
            }
        }
    }
}

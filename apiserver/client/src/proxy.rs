//! Proxy selection from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`, by hyper-util's `Matcher`.
//!
//! The matcher follows curl. The manual promises kubectl's rules, which differ in that loopback
//! never uses a proxy, `ALL_PROXY` is ignored, and `NO_PROXY` has further forms.

use std::fmt;

use http::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};

/// What kubectl always contacts directly, in the syntax of `NO_PROXY`.
const LOOPBACK: &str = "localhost,127.0.0.0/8,::1,::ffff:127.0.0.0/104";

/// The protocol used to connect to a proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProxyProtocol {
    Http,
    Https,
    /// SOCKS5. The proxy resolves the server's name.
    Socks,
}

/// A proxy. `Display` and `Debug` omit its credentials.
#[derive(Clone, Debug)]
pub struct Proxy {
    pub(crate) protocol: ProxyProtocol,
    pub(crate) port: u16,
    /// The URL and the credentials.
    pub(crate) intercept: Box<Intercept>,
}

/// A `proxy-url` that cannot be used. The message omits the URL, which may hold a password.
#[derive(Debug, thiserror::Error)]
#[error("expected SCHEME://HOST:PORT; as the scheme, use http, https or socks5")]
pub struct InvalidProxyUrl;

impl Proxy {
    /// Parses the `proxy-url` of a kubeconfig.
    ///
    /// # Errors
    /// It has no supported scheme, no host, or an invalid port.
    pub fn parse(url: &str) -> Result<Self, InvalidProxyUrl> {
        if !url.contains("://") {
            return Err(InvalidProxyUrl);
        }
        let matcher = Matcher::builder().all(url).build_lossy();
        let intercept = matcher.intercept(&Uri::from_static("https://any"));
        intercept.and_then(Self::new).ok_or(InvalidProxyUrl)
    }

    /// Returns the proxy that the environment selects for a server. `read` looks up a variable. An
    /// invalid value is ignored, as in kubectl.
    pub(crate) fn for_server(server: &Uri, read: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let variable = |name: &str| {
            let upper_case = read(name).filter(|text| !text.is_empty());
            let value = upper_case.or_else(|| read(&name.to_lowercase()));
            value.unwrap_or_default()
        };
        let no_proxy = variable("NO_PROXY");
        let entries = no_proxy.split(',').map(str::trim);
        let direct = entries.filter_map(|entry| in_curl_syntax(entry, server));
        let direct: Vec<_> = direct.chain([LOOPBACK]).collect();

        let matcher = Matcher::builder()
            .https(variable("HTTPS_PROXY"))
            .http(variable("HTTP_PROXY"))
            .no(direct.join(","))
            .build_lossy();
        Self::new(matcher.intercept(server)?)
    }

    fn new(intercept: Intercept) -> Option<Self> {
        let url = intercept.uri();
        let (protocol, default_port) = match url.scheme_str()? {
            "http" => (ProxyProtocol::Http, 80),
            "https" => (ProxyProtocol::Https, 443),
            "socks5" | "socks5h" => (ProxyProtocol::Socks, 1080),
            _ => return None,
        };
        let host = url.host().filter(|host| !host.is_empty())?;
        let has_port = !url
            .authority()?
            .as_str()
            .trim_end_matches(':')
            .ends_with(host);
        let port = url.port_u16().or((!has_port).then_some(default_port))?;
        Some(Self {
            protocol,
            port,
            intercept: Box::new(intercept),
        })
    }

    /// Returns the host name or IP address. An IPv6 address is in brackets.
    pub(crate) fn host(&self) -> &str {
        self.intercept.uri().host().unwrap_or_default()
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = self.intercept.uri().scheme_str().unwrap_or_default();
        write!(f, "{scheme}://{}:{}", self.host(), self.port)
    }
}

/// Translates one entry of `NO_PROXY`. Returns `None` if it cannot apply to this server.
fn in_curl_syntax<'a>(entry: &'a str, server: &Uri) -> Option<&'a str> {
    let is_plain = server.scheme_str() == Some("http");
    let port = server.port_u16().unwrap_or(if is_plain { 80 } else { 443 });
    // An entry with another port keeps it, and then equals no host.
    let name = match entry.strip_suffix(&format!(":{port}")) {
        Some(host) if !host.contains(':') || host.ends_with(']') => host,
        Some(_) | None => entry,
    };
    let name = name.trim_matches(['[', ']']);

    // `.a.b` and `*.a.b` stand for the subdomains of `a.b`, but not for `a.b` itself.
    let Some(domain) = name.strip_prefix("*.").or(name.strip_prefix('.')) else {
        return Some(name);
    };
    (!server.host()?.eq_ignore_ascii_case(domain)).then_some(domain)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select(server: &str, variables: &[(&str, &str)]) -> Option<String> {
        let read = |name: &str| {
            let (_, value) = variables.iter().find(|(key, _)| *key == name)?;
            Some((*value).to_owned())
        };
        Proxy::for_server(&server.parse().unwrap(), read).map(|proxy| proxy.to_string())
    }

    #[test]
    fn proxies_are_read_as_kubectl_reads_them() {
        for (url, shown) in [
            ("http://p:3128", "http://p:3128"),
            ("HTTP://p", "http://p:80"),
            ("https://p/", "https://p:443"),
            ("socks5://127.0.0.1", "socks5://127.0.0.1:1080"),
            ("socks5h://[::1]:9", "socks5h://[::1]:9"),
            ("http://u:a%40b@p:1", "http://p:1"),
        ] {
            assert_eq!(Proxy::parse(url).unwrap().to_string(), shown, "{url}");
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
        for (upper_case, expected) in [("a", "http://a:80"), ("", "http://b:80")] {
            let variables = [("HTTPS_PROXY", upper_case), ("https_proxy", "b")];
            assert_eq!(select("https://s", &variables).unwrap(), expected);
        }
    }

    #[test]
    fn each_scheme_uses_its_own_variable() {
        let variables = [
            ("HTTPS_PROXY", "secure:1"),
            ("HTTP_PROXY", "socks5://plain:2"),
        ];
        for (server, proxy) in [
            ("https://s:7443", Some("http://secure:1")),
            ("http://s", Some("socks5://plain:2")),
            ("https://localhost:7443", None),
            ("https://127.8.9.1", None),
            ("https://[::1]:1", None),
        ] {
            assert_eq!(select(server, &variables).as_deref(), proxy, "{server}");
        }
        assert_eq!(select("https://s", &[("ALL_PROXY", "p")]), None);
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
            let variables = [("HTTPS_PROXY", "p"), ("NO_PROXY", *exempt)];
            for (servers, proxied) in [(direct, false), (others, true)] {
                for server in *servers {
                    let found = select(&format!("https://{server}"), &variables).is_some();
                    assert_eq!(found, proxied, "{server} with {exempt:?}");
                }
            }
        }
    }
}

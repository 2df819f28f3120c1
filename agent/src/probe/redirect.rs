//! The URL of an HTTP probe, and the redirects that the probe of a Pod follows.

use std::fmt;
use std::net::SocketAddr;

use stoa_image::fetch::address::FetchUrl;

/// Maximum number of redirects that one probe follows.
pub(crate) const REDIRECTS_MAX: usize = 10;

/// The statuses whose `Location` an HTTP client follows.
const REDIRECT_STATUSES: [u16; 5] = [301, 302, 303, 307, 308];

/// The target of one request of an HTTP probe.
#[derive(Debug)]
pub(crate) struct HttpProbeUrl {
    pub(crate) is_secure: bool,
    pub(crate) address: SocketAddr,
    /// The path and query.
    pub(crate) path: String,
}

impl HttpProbeUrl {
    /// Returns the target of a response's redirect, unless it is on another host. The scheme and
    /// the port may change, as in the kubelet.
    pub(crate) fn redirect(&self, status: u16, location: &str) -> Option<Self> {
        if !REDIRECT_STATUSES.contains(&status) {
            return None;
        }
        let own = FetchUrl::parse(&self.to_string()).ok()?;
        let next = own.resolve_redirect(location).ok()?;
        let (own_host, _) = own.host_and_port();
        let (host, port) = next.host_and_port();
        let is_own = host == own_host || host == "localhost" && self.address.ip().is_loopback();
        is_own.then(|| Self {
            is_secure: next.is_secure(),
            address: SocketAddr::new(self.address.ip(), port),
            path: next.path().to_owned(),
        })
    }
}

impl fmt::Display for HttpProbeUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_secure { "https" } else { "http" };
        write!(f, "{scheme}://{}{}", self.address, self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_redirects_to_the_same_host_are_followed() {
        let url = HttpProbeUrl {
            is_secure: false,
            address: "192.0.2.1:81".parse().unwrap(),
            path: "/a/b".to_owned(),
        };
        for (status, location, wanted) in [
            (302, "/c?d", Some("http://192.0.2.1:81/c?d")),
            (307, "c", Some("http://192.0.2.1:81/a/c")),
            (301, "https://192.0.2.1", Some("https://192.0.2.1:443/")),
            (302, "http://192.0.2.2:81/", None),
            (302, "//192.0.2.1@example.org/", None),
            (302, "ftp://192.0.2.1/", None),
            (201, "/c", None),
        ] {
            let next = url.redirect(status, location).map(|next| next.to_string());
            assert_eq!(next.as_deref(), wanted, "{location}");
        }
        assert!(url.redirect(302, "http://localhost/c").is_none());
        let address = "127.0.0.1:81".parse().unwrap();
        let local = HttpProbeUrl { address, ..url }.redirect(302, "http://localhost:82/c");
        assert_eq!(local.unwrap().to_string(), "http://127.0.0.1:82/c");
    }
}

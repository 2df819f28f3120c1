//! Trust in local programs: they need no credentials if they run as the server's user.
//!
//! A web page in that user's browser is not trusted, although its requests also come from this
//! host. Such a request is recognized by its headers: `Origin` names the page's site, and in a DNS
//! rebinding attack `Host` does too.
//!
//! A local proxy that serves other clients is not trusted either. Proxies identify themselves in
//! forwarding headers.
//!
//! Tasks are never trusted, whatever their uid, nor is an agent that connects on behalf of a task.

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;

use super::owner::ConnectionOrigin;
use crate::request::MesosRequest;

const ROOT: u32 = 0;

/// Headers that proxies add to forwarded requests.
const FORWARDING_HEADERS: [&str; 4] = ["forwarded", "via", "x-forwarded-for", "x-real-ip"];

/// Decides whether a request comes from a trusted local program.
#[derive(Clone, Debug)]
pub struct LocalTrustPolicy {
    /// The server's uid. If it is unknown, everybody needs credentials.
    uid: Option<u32>,
    /// The host name.
    host: String,
}

impl LocalTrustPolicy {
    /// Trusts root and this process's user.
    #[must_use]
    pub fn for_this_host() -> Self {
        let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        Self {
            uid: fs::metadata("/proc/self").ok().map(|own| own.uid()),
            host: host.trim().to_ascii_lowercase(),
        }
    }

    /// Returns why this request needs credentials, or `None` if it needs none.
    #[must_use]
    pub fn distrust_reason(&self, request: &MesosRequest) -> Option<&'static str> {
        let is_loopback = |address: IpAddr| address.to_canonical().is_loopback();
        if !is_loopback(request.peer.ip()) || !is_loopback(request.local.ip()) {
            return Some(
                "only programs on the same host that connect over loopback may omit credentials",
            );
        }
        let Some(owner) = request.owner else {
            return Some("the kernel does not report the owner of the connection");
        };
        let is_own_user = owner.uid == ROOT || Some(owner.uid) == self.uid;
        match owner.origin {
            ConnectionOrigin::Task => {
                return Some("it comes from a task, and tasks always need credentials");
            }
            ConnectionOrigin::Agent => {
                return Some("an agent sends it for a task, and tasks always need credentials");
            }
            ConnectionOrigin::Host | ConnectionOrigin::Unknown if !is_own_user => {
                return Some("only programs of the user who runs the server may omit credentials");
            }
            ConnectionOrigin::Unknown => {
                return Some(
                    "the server cannot see the sending process, which may belong to a task",
                );
            }
            ConnectionOrigin::Host => {}
        }
        if FORWARDING_HEADERS
            .iter()
            .any(|name| request.headers.contains_key(*name))
        {
            return Some("it was forwarded by a proxy, possibly from another host");
        }
        if self.is_cross_site(request) {
            return Some(
                "it may come from a web page: use the address 127.0.0.1 or the name localhost",
            );
        }
        None
    }

    /// Returns true if a web page of another site may have sent the request.
    fn is_cross_site(&self, request: &MesosRequest) -> bool {
        let header = |name: &str| {
            let value = request.headers.get(name);
            value.map(|value| value.to_str().unwrap_or("?"))
        };
        let host = header("host");
        if host.is_some_and(|host| !self.is_local_host(host)) {
            return true;
        }
        let origin = header("origin");
        let origin = origin.map(|origin| origin.split_once("://").map_or(origin, |(_, site)| site));
        if origin.is_some() && origin != host {
            return true;
        }
        // Allow cross-site navigation, but not loading the response as a script or an image.
        let is_subresource = header("sec-fetch-mode").is_some_and(|mode| mode != "navigate");
        is_subresource && matches!(header("sec-fetch-site"), Some("cross-site" | "same-site"))
    }

    /// Returns true if `host` or `host:port` can only refer to this host or its local network. A
    /// name without a dot counts as local, because every public site name contains one.
    fn is_local_host(&self, host_port: &str) -> bool {
        let host = match host_port.rsplit_once(':') {
            Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
            Some(_) | None => host_port,
        };
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        let is_address = bare.parse::<IpAddr>().is_ok();
        let full = host.strip_prefix(&self.host);
        let is_this_host = !self.host.is_empty()
            && full.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'));
        is_address || is_this_host || host.ends_with(".localhost") || !host.contains('.')
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http::{HeaderMap, HeaderName, HeaderValue, Method};

    use super::*;
    use crate::owner::SocketOwner;

    const UID: u32 = 1000;

    fn request(
        peer: &str,
        uid: Option<u32>,
        headers: &[(&'static str, &'static str)],
    ) -> MesosRequest {
        let headers = headers.iter().map(|(name, value)| {
            (
                HeaderName::from_static(name),
                HeaderValue::from_static(value),
            )
        });
        MesosRequest {
            method: Method::POST,
            path: "/".to_owned(),
            query: None,
            headers: headers.collect::<HeaderMap>(),
            body: Bytes::new(),
            peer: peer.parse().unwrap(),
            local: peer.parse().unwrap(),
            tls: false,
            owner: uid.map(|uid| SocketOwner {
                origin: ConnectionOrigin::Host,
                ..SocketOwner::new(uid, 1)
            }),
        }
    }

    fn is_trusted(request: &MesosRequest) -> bool {
        let local = LocalTrustPolicy {
            uid: Some(UID),
            host: "node1".to_owned(),
        };
        local.distrust_reason(request).is_none()
    }

    #[test]
    fn only_programs_of_the_servers_user_on_loopback_are_trusted() {
        let table = [
            ("127.0.0.1:1", Some(UID), true),
            ("127.0.0.1:1", Some(ROOT), true),
            ("127.0.0.1:1", Some(1001), false),
            ("127.0.0.1:1", None, false),
            ("[::1]:1", Some(UID), true),
            ("[::ffff:127.0.0.1]:1", Some(UID), true),
            ("192.0.2.1:1", Some(UID), false),
        ];
        for (peer, uid, may) in table {
            assert_eq!(is_trusted(&request(peer, uid, &[])), may, "{peer} {uid:?}");
        }
    }

    #[test]
    fn a_possible_task_needs_credentials() {
        for origin in [
            ConnectionOrigin::Task,
            ConnectionOrigin::Agent,
            ConnectionOrigin::Unknown,
        ] {
            for uid in [ROOT, UID] {
                let mut requested = request("127.0.0.1:1", None, &[]);
                requested.owner = Some(SocketOwner {
                    origin,
                    ..SocketOwner::new(uid, 1)
                });
                assert!(!is_trusted(&requested), "{origin:?} {uid}");
            }
        }
    }

    #[test]
    fn proxied_requests_need_credentials() {
        for name in FORWARDING_HEADERS {
            let headers = [("host", "127.0.0.1:5050"), (name, "192.0.2.1")];
            let requested = request("127.0.0.1:1", Some(ROOT), &headers);
            assert!(!is_trusted(&requested), "{name}");
        }
    }

    #[test]
    fn cross_site_requests_need_credentials() {
        const LOCAL_HOST: (&str, &str) = ("host", "127.0.0.1:5050");
        const SUBRESOURCE: (&str, &str) = ("sec-fetch-mode", "no-cors");
        let table: [(&[(&str, &str)], bool); 20] = [
            (&[LOCAL_HOST], true),
            (&[("host", "[::1]:5050")], true),
            (&[("host", "[::1]")], true),
            (&[("host", "localhost:5050")], true),
            (&[("host", "LOCALHOST.")], true),
            (&[("host", "mesos-master")], true),
            (&[("host", "node1.example.com:5050")], true),
            (&[("host", "node10.example.com:5050")], false),
            (&[("host", "example.com:5050")], false),
            (&[LOCAL_HOST, ("origin", "http://127.0.0.1:5050")], true),
            (&[LOCAL_HOST, ("origin", "http://127.0.0.1:8080")], false),
            (&[LOCAL_HOST, ("origin", "http://192.0.2.1")], false),
            (&[LOCAL_HOST, ("origin", "https://example.com")], false),
            (&[LOCAL_HOST, ("origin", "null")], false),
            (&[("origin", "https://example.com")], false),
            (
                &[LOCAL_HOST, SUBRESOURCE, ("sec-fetch-site", "cross-site")],
                false,
            ),
            (
                &[LOCAL_HOST, SUBRESOURCE, ("sec-fetch-site", "same-site")],
                false,
            ),
            (
                &[LOCAL_HOST, SUBRESOURCE, ("sec-fetch-site", "same-origin")],
                true,
            ),
            (
                &[
                    LOCAL_HOST,
                    ("sec-fetch-mode", "navigate"),
                    ("sec-fetch-site", "cross-site"),
                ],
                true,
            ),
            (
                &[
                    LOCAL_HOST,
                    ("sec-fetch-mode", "navigate"),
                    ("sec-fetch-site", "none"),
                ],
                true,
            ),
        ];
        for (headers, may) in table {
            let requested = request("127.0.0.1:1", Some(UID), headers);
            assert_eq!(is_trusted(&requested), may, "{headers:?}");
        }
    }
}

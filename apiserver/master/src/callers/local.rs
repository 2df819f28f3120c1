//! Programs of this machine need no credentials, if they belong to the user who runs the server.
//!
//! A page in that user's browser is no such program. It may come from anywhere, and its requests begin here too. They
//! are known by their headers: `Origin` names the page's site, and `Host` is the site's own name if that name was made
//! to lead here (DNS rebinding).
//!
//! Neither is a proxy on this machine that serves others. Proxies say so in headers of their own.
//!
//! Nor is a task, whatever its uid, or an agent that connects on behalf of one.

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;

use door::Asked;
use door::owner::Origin;

const ROOT: u32 = 0;

/// What a proxy adds to the requests that it passes on.
const PASSED_ON: [&str; 4] = ["forwarded", "via", "x-forwarded-for", "x-real-ip"];

/// What tells this machine's programs from others.
#[derive(Clone, Debug)]
pub(super) struct Local {
    /// Who runs the server. None if that is unknown: then everybody needs credentials.
    uid: Option<u32>,
    /// The machine's name.
    host: String,
}

impl Local {
    pub(super) fn of_this_machine() -> Self {
        let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        Self {
            uid: fs::metadata("/proc/self").ok().map(|own| own.uid()),
            host: host.trim().to_ascii_lowercase(),
        }
    }

    /// Why this request needs credentials; none if it needs none.
    pub(super) fn problem(&self, asked: &Asked) -> Option<&'static str> {
        let is_here = |address: IpAddr| address.to_canonical().is_loopback();
        if !is_here(asked.peer.ip()) || !is_here(asked.local.ip()) {
            return Some(
                "only programs on the same machine that use its loopback address need none",
            );
        }
        let Some(owner) = asked.owner else {
            return Some("the kernel does not say whose program sends it");
        };
        let is_own_user = owner.uid == ROOT || Some(owner.uid) == self.uid;
        match owner.origin {
            Origin::Task => return Some("it comes from a task, and tasks always need credentials"),
            Origin::Agent => {
                return Some("an agent sends it for a task, and tasks always need credentials");
            }
            Origin::Host | Origin::Unknown if !is_own_user => {
                return Some("only programs of the user who runs the server need none");
            }
            Origin::Unknown => {
                return Some(
                    "the server cannot see the process that sends it, which may be a task's",
                );
            }
            Origin::Host => {}
        }
        if PASSED_ON
            .iter()
            .any(|name| asked.headers.contains_key(*name))
        {
            return Some("a proxy passes it on, maybe from another machine");
        }
        if self.is_foreign(asked) {
            return Some(
                "it may come from a web page: use the address 127.0.0.1 or the name localhost",
            );
        }
        None
    }

    /// Whether a page of another site may have sent this.
    fn is_foreign(&self, asked: &Asked) -> bool {
        let header = |name: &str| {
            let value = asked.headers.get(name);
            value.map(|value| value.to_str().unwrap_or("?"))
        };
        let host = header("host");
        if host.is_some_and(|host| !self.is_own(host)) {
            return true;
        }
        let origin = header("origin");
        let origin = origin.map(|origin| origin.split_once("://").map_or(origin, |(_, site)| site));
        if origin.is_some() && origin != host {
            return true;
        }
        // A link may lead here, but no page may use what it gets as a script or an image.
        let is_part = header("sec-fetch-mode").is_some_and(|mode| mode != "navigate");
        is_part && matches!(header("sec-fetch-site"), Some("cross-site" | "same-site"))
    }

    /// Whether `host` or `host:port` can only mean this machine or one of its network. A site elsewhere has a name with
    /// a dot.
    fn is_own(&self, authority: &str) -> bool {
        let host = match authority.rsplit_once(':') {
            Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
            Some(_) | None => authority,
        };
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        let is_address = bare.parse::<IpAddr>().is_ok();
        let full = host.strip_prefix(&self.host);
        let is_machine = !self.host.is_empty()
            && full.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'));
        is_address || is_machine || host.ends_with(".localhost") || !host.contains('.')
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use door::owner::Owner;
    use http::{HeaderMap, HeaderName, HeaderValue, Method};

    use super::*;

    const UID: u32 = 1000;

    fn asked(peer: &str, uid: Option<u32>, headers: &[(&'static str, &'static str)]) -> Asked {
        let headers = headers.iter().map(|(name, value)| {
            (
                HeaderName::from_static(name),
                HeaderValue::from_static(value),
            )
        });
        Asked {
            method: Method::POST,
            path: "/".to_owned(),
            query: None,
            headers: headers.collect::<HeaderMap>(),
            body: Bytes::new(),
            peer: peer.parse().unwrap(),
            local: peer.parse().unwrap(),
            tls: false,
            owner: uid.map(|uid| Owner {
                origin: Origin::Host,
                ..Owner::new(uid, 1)
            }),
        }
    }

    fn passes(asked: &Asked) -> bool {
        let local = Local {
            uid: Some(UID),
            host: "node1".to_owned(),
        };
        local.problem(asked).is_none()
    }

    #[test]
    fn only_own_programs_on_loopback_need_no_credentials() {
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
            assert_eq!(passes(&asked(peer, uid, &[])), may, "{peer} {uid:?}");
        }
    }

    #[test]
    fn whatever_may_be_a_task_needs_credentials() {
        for origin in [Origin::Task, Origin::Agent, Origin::Unknown] {
            for uid in [ROOT, UID] {
                let mut asked = asked("127.0.0.1:1", None, &[]);
                asked.owner = Some(Owner {
                    origin,
                    ..Owner::new(uid, 1)
                });
                assert!(!passes(&asked), "{origin:?} {uid}");
            }
        }
    }

    #[test]
    fn a_proxy_speaks_for_others() {
        for name in PASSED_ON {
            let headers = [("host", "127.0.0.1:5050"), (name, "192.0.2.1")];
            let asked = asked("127.0.0.1:1", Some(ROOT), &headers);
            assert!(!passes(&asked), "{name}");
        }
    }

    #[test]
    fn pages_of_other_sites_are_no_programs() {
        const HERE: (&str, &str) = ("host", "127.0.0.1:5050");
        const PART: (&str, &str) = ("sec-fetch-mode", "no-cors");
        let table: [(&[(&str, &str)], bool); 20] = [
            (&[HERE], true),
            (&[("host", "[::1]:5050")], true),
            (&[("host", "[::1]")], true),
            (&[("host", "localhost:5050")], true),
            (&[("host", "LOCALHOST.")], true),
            (&[("host", "mesos-master")], true),
            (&[("host", "node1.example.com:5050")], true),
            (&[("host", "node10.example.com:5050")], false),
            (&[("host", "example.com:5050")], false),
            (&[HERE, ("origin", "http://127.0.0.1:5050")], true),
            (&[HERE, ("origin", "http://127.0.0.1:8080")], false),
            (&[HERE, ("origin", "http://192.0.2.1")], false),
            (&[HERE, ("origin", "https://example.com")], false),
            (&[HERE, ("origin", "null")], false),
            (&[("origin", "https://example.com")], false),
            (&[HERE, PART, ("sec-fetch-site", "cross-site")], false),
            (&[HERE, PART, ("sec-fetch-site", "same-site")], false),
            (&[HERE, PART, ("sec-fetch-site", "same-origin")], true),
            (
                &[
                    HERE,
                    ("sec-fetch-mode", "navigate"),
                    ("sec-fetch-site", "cross-site"),
                ],
                true,
            ),
            (
                &[
                    HERE,
                    ("sec-fetch-mode", "navigate"),
                    ("sec-fetch-site", "none"),
                ],
                true,
            ),
        ];
        for (headers, may) in table {
            let asked = asked("127.0.0.1:1", Some(UID), headers);
            assert_eq!(passes(&asked), may, "{headers:?}");
        }
    }
}

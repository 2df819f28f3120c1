//! Parses master addresses and chooses which master to try next, with backoff.

use std::collections::VecDeque;

/// Mesos's default port.
const DEFAULT_PORT: u16 = 5050;

/// The prefix of an address that needs TLS, whatever the environment says.
pub(crate) const HTTPS: &str = "https://";

/// Maximum number of redirects to follow before backing off. This ends a redirect loop.
const REDIRECTS_MAX: usize = 5;

/// Upper bound of the first backoff when no master was reachable. It is short because a restarting
/// server comes back quickly.
const FIRST_BACKOFF_UNREACHABLE_MS: u64 = 200;

/// Upper bound of the first backoff when a master was busy. Mesos's own driver uses the same value.
const FIRST_BACKOFF_BUSY_MS: u64 = 2_000;

/// The maximum backoff.
const BACKOFF_MAX_MS: u64 = 60_000;

/// A driver's parsed `master` argument.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MasterLocation {
    /// `host:port` or `https://host:port` of each master.
    Hosts(Vec<String>),
    /// The ZooKeeper servers, and the path under which masters register.
    ZooKeeper {
        /// `host:port` of each server.
        hosts: Vec<String>,
        /// The path, with a leading slash.
        path: String,
    },
    /// The path of a file that contains the actual `master` argument.
    File(String),
}

impl MasterLocation {
    /// Parses `host`, `host:port`, `h1:p1,h2:p2`, `https://h1:p1,h2:p2`, `zk://h1:p1,h2:p2/path` or
    /// `file:///path`.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let text = text.strip_prefix("mesos://").unwrap_or(text);
        if let Some(path) = text.strip_prefix("file://") {
            return Ok(Self::File(path.to_owned()));
        }
        if let Some(rest) = text.strip_prefix("zk://") {
            // The masters' znodes are world-readable, so the credentials before the @ are not
            // needed.
            let rest = rest.rsplit_once('@').map_or(rest, |(_, rest)| rest);
            let (hosts, path) = rest.split_once('/').unwrap_or((rest, ""));
            let path = format!("/{}", path.trim_end_matches('/'));
            let hosts = parse_addresses(hosts, 2181)?;
            return Ok(Self::ZooKeeper { hosts, path });
        }
        if text == "local" {
            return Err(
                "the master \"local\" is not supported: start `stoa up` and use its address"
                    .to_owned(),
            );
        }
        if text.contains(HTTPS) {
            let hosts = text.replace(HTTPS, "").replace("/,", ",");
            let hosts = parse_addresses(hosts.trim_end_matches('/'), DEFAULT_PORT)?;
            let secure = hosts.iter().map(|host| format!("{HTTPS}{host}"));
            return Ok(Self::Hosts(secure.collect()));
        }
        parse_addresses(text, DEFAULT_PORT).map(Self::Hosts)
    }

    /// Whether this is a list of `https://` addresses.
    pub(crate) fn is_https(&self) -> bool {
        matches!(self, Self::Hosts(hosts) if hosts.iter().any(|host| host.starts_with(HTTPS)))
    }

    /// Moves the first host to the end, so that another one is tried first.
    pub(crate) fn rotate(&mut self) {
        if let Self::Hosts(hosts) | Self::ZooKeeper { hosts, .. } = self {
            hosts.rotate_left(1);
        }
    }
}

/// Gives an address that the master at `source` named the scheme of `source`, so that a failover or
/// a redirect never leaves TLS.
pub(crate) fn with_scheme_of(source: &str, address: String) -> String {
    if source.starts_with(HTTPS) && !address.starts_with(HTTPS) {
        return format!("{HTTPS}{address}");
    }
    address
}

/// Parses a comma-separated list of addresses.
fn parse_addresses(text: &str, port: u16) -> Result<Vec<String>, String> {
    let parts = text
        .split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty());
    let found: Vec<String> = parts
        .map(|part| parse_address(part, port))
        .collect::<Result<_, _>>()?;
    if found.is_empty() {
        return Err("the address of the master is empty: expected host:port".to_owned());
    }
    Ok(found)
}

/// Parses an address and adds the default `port` if it has none. An IPv6 address needs brackets
/// only if a port follows.
fn parse_address(text: &str, port: u16) -> Result<String, String> {
    let invalid = || format!("the address \"{text}\" is wrong: expected host:port");
    if text.parse::<std::net::Ipv6Addr>().is_ok() {
        return Ok(format!("[{text}]:{port}"));
    }
    if text.ends_with(']') {
        return Ok(format!("{text}:{port}"));
    }
    let (host, given) = match text.rsplit_once(':') {
        Some((host, given)) => (host, given.parse().ok().ok_or_else(invalid)?),
        None => (text, port),
    };
    let is_odd = |c: char| c.is_whitespace() || c == '/' || c == '@';
    let has_brackets = host.starts_with('[') && host.ends_with(']');
    if host.is_empty() || host.contains(is_odd) || (host.contains(':') && !has_brackets) {
        return Err(invalid());
    }
    Ok(format!("{host}:{given}"))
}

/// Extracts the address from a `Location` header of the form `//host:port/path`, with or without a
/// scheme.
pub(crate) fn redirect_address(location: &str) -> Option<String> {
    let (_, rest) = location.split_once("//")?;
    parse_address(rest.split('/').next()?, DEFAULT_PORT).ok()
}

/// Extracts a master's address from its znode, which holds `MasterInfo` as JSON.
pub(crate) fn znode_address(json: &[u8]) -> Option<String> {
    let info: serde_json::Value = serde_json::from_slice(json).ok()?;
    let host = &info["address"]["ip"];
    let host = host.as_str().or(info["address"]["hostname"].as_str())?;
    let port = info["address"]["port"].as_u64()?.try_into().ok()?;
    parse_address(host, port).ok()
}

/// The next step of the search for a master.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MasterSearchStep {
    /// Subscribe at this address.
    Try(String),
    /// All addresses have been tried: wait this many milliseconds, resolve the addresses again, and
    /// call `start_round`.
    Backoff(u64),
}

/// The search for a master that accepts the subscription.
#[derive(Debug)]
pub(crate) struct MasterSearch {
    untried: VecDeque<String>,
    redirects: usize,
    rounds: u32,
    was_busy: bool,
    /// The maximum backoff, in milliseconds.
    backoff_max_ms: u64,
}

impl MasterSearch {
    /// Creates a search whose backoff is capped at a tenth of `failover_ms`, the framework's
    /// failover timeout.
    pub(crate) fn new(failover_ms: u64) -> Self {
        let backoff_max_ms = match failover_ms / 10 {
            0 => FIRST_BACKOFF_BUSY_MS,
            tenth => tenth.clamp(FIRST_BACKOFF_UNREACHABLE_MS, BACKOFF_MAX_MS),
        };
        Self {
            untried: VecDeque::new(),
            redirects: 0,
            rounds: 0,
            was_busy: false,
            backoff_max_ms,
        }
    }

    /// Starts a new round of the search, in which these addresses are tried in order.
    pub(crate) fn start_round(&mut self, addresses: impl IntoIterator<Item = String>) {
        self.untried = addresses.into_iter().collect();
        self.redirects = 0;
    }

    /// Returns the next step. `jitter` is a random number from 0 to 1.
    pub(crate) fn next(&mut self, jitter: f64) -> MasterSearchStep {
        if let Some(address) = self.untried.pop_front() {
            return MasterSearchStep::Try(address);
        }
        let first = if std::mem::take(&mut self.was_busy) {
            FIRST_BACKOFF_BUSY_MS
        } else {
            FIRST_BACKOFF_UNREACHABLE_MS
        };
        let longest = first
            .saturating_mul(1 << self.rounds.min(16))
            .min(self.backoff_max_ms);
        self.rounds += 1;
        let backoff = std::time::Duration::from_millis(longest).mul_f64(jitter.clamp(0.1, 1.0));
        MasterSearchStep::Backoff(backoff.as_millis().try_into().unwrap_or(longest))
    }

    /// Records that a master responded but could not accept the subscription yet.
    pub(crate) fn on_busy(&mut self) {
        self.was_busy = true;
    }

    /// Records a redirect to another master.
    pub(crate) fn on_redirect(&mut self, to: String) {
        self.redirects += 1;
        if self.redirects <= REDIRECTS_MAX {
            self.untried.retain(|address| *address != to);
            self.untried.push_front(to);
        }
    }

    /// Records that a working subscription to the master at address `at` has ended. That master has
    /// probably died, so it is tried last.
    pub(crate) fn on_disconnect(&mut self, at: &str, all: impl IntoIterator<Item = String>) {
        self.rounds = 0;
        self.was_busy = false;
        let others = all.into_iter().filter(|address| address != at);
        let all: Vec<String> = others.chain([at.to_owned()]).collect();
        self.start_round(all);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_mesos_master_strings() {
        let hosts =
            |hosts: &[&str]| MasterLocation::Hosts(hosts.iter().map(|h| (*h).to_owned()).collect());
        let zk = |hosts: &[&str], path: &str| MasterLocation::ZooKeeper {
            hosts: hosts.iter().map(|h| (*h).to_owned()).collect(),
            path: path.to_owned(),
        };
        for (text, place) in [
            ("10.0.0.1:5051", hosts(&["10.0.0.1:5051"])),
            ("mesos://m1", hosts(&["m1:5050"])),
            ("a:1, b:2,c", hosts(&["a:1", "b:2", "c:5050"])),
            (
                "https://a/,b:2,https://c:3/",
                hosts(&["https://a:5050", "https://b:2", "https://c:3"]),
            ),
            ("::1", hosts(&["[::1]:5050"])),
            ("[::1]:7,[fe80::1]", hosts(&["[::1]:7", "[fe80::1]:5050"])),
            (
                "zk://z1:2181,z2/mesos/",
                zk(&["z1:2181", "z2:2181"], "/mesos"),
            ),
            ("zk://u:p@z1:1/a/b", zk(&["z1:1"], "/a/b")),
            ("zk://z1", zk(&["z1:2181"], "/")),
            (
                "file:///etc/mesos/zk",
                MasterLocation::File("/etc/mesos/zk".to_owned()),
            ),
        ] {
            assert_eq!(MasterLocation::parse(text), Ok(place), "{text}");
        }
        for text in [
            "",
            " , ",
            "local",
            "host:port",
            "http://a:1",
            ":5050",
            "a b:1",
            "a:1:2",
            "a:70000",
        ] {
            assert!(MasterLocation::parse(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn parses_addresses_in_redirects_and_znodes() {
        for (location, address) in [
            ("//h:5051/api/v1/scheduler", Some("h:5051")),
            ("http://h:5051/", Some("h:5051")),
            ("//h", Some("h:5050")),
            ("/elsewhere", None),
            ("", None),
        ] {
            assert_eq!(redirect_address(location).as_deref(), address, "{location}");
        }
        for (json, address) in [
            (
                r#"{"address":{"ip":"10.0.0.1","port":5050}}"#,
                Some("10.0.0.1:5050"),
            ),
            (
                r#"{"address":{"hostname":"h","port":1},"id":"x"}"#,
                Some("h:1"),
            ),
            (r#"{"address":{"ip":"10.0.0.1","port":99999}}"#, None),
            (r#"{"hostname":"h"}"#, None),
            ("\n\u{1}", None),
        ] {
            assert_eq!(znode_address(json.as_bytes()).as_deref(), address, "{json}");
        }
    }

    #[test]
    fn addresses_from_an_https_master_keep_tls() {
        for (source, expected) in [("https://a:1", "https://b:1"), ("a:1", "b:1")] {
            assert_eq!(with_scheme_of(source, "b:1".to_owned()), expected);
        }
    }

    fn tried(search: &mut MasterSearch) -> Vec<String> {
        let steps = std::iter::from_fn(|| match search.next(1.0) {
            MasterSearchStep::Try(address) => Some(address),
            MasterSearchStep::Backoff(_) => None,
        });
        steps.collect()
    }

    fn list(addresses: &[&str]) -> Vec<String> {
        addresses.iter().map(|a| (*a).to_owned()).collect()
    }

    #[test]
    fn when_a_master_dies_the_others_are_tried_at_once() {
        let mut search = MasterSearch::new(0);
        search.start_round(list(&["a:1", "b:1", "c:1"]));
        assert_eq!(search.next(1.0), MasterSearchStep::Try("a:1".to_owned()));
        search.on_disconnect("a:1", list(&["a:1", "b:1", "c:1"]));
        assert_eq!(tried(&mut search), ["b:1", "c:1", "a:1"]);
    }

    #[test]
    fn redirects_are_followed_up_to_a_limit() {
        let mut search = MasterSearch::new(0);
        search.start_round(list(&["a:1", "b:1", "c:1"]));
        assert_eq!(search.next(1.0), MasterSearchStep::Try("a:1".to_owned()));
        search.on_redirect("c:1".to_owned());
        assert_eq!(tried(&mut search), ["c:1", "b:1"]);
        for _ in 0..REDIRECTS_MAX {
            search.on_redirect("c:1".to_owned());
        }
        assert_eq!(tried(&mut search), ["c:1"]);
        search.on_redirect("c:1".to_owned());
        assert_eq!(tried(&mut search), [""; 0]);
    }

    #[test]
    fn backoffs_double_up_to_a_tenth_of_the_failover_timeout() {
        for (failover_ms, is_busy, backoffs) in [
            (604_800_000, false, [200, 400, 800, 1_600, 3_200, 6_400]),
            (
                604_800_000,
                true,
                [2_000, 4_000, 8_000, 16_000, 32_000, 60_000],
            ),
            (0, false, [200, 400, 800, 1_600, 2_000, 2_000]),
            (30_000, true, [2_000, 3_000, 3_000, 3_000, 3_000, 3_000]),
            (10, true, [200, 200, 200, 200, 200, 200]),
        ] {
            let mut search = MasterSearch::new(failover_ms);
            let rests = backoffs.map(|_| {
                if is_busy {
                    search.on_busy();
                }
                search.next(1.0)
            });
            assert_eq!(
                rests,
                backoffs.map(MasterSearchStep::Backoff),
                "{failover_ms} {is_busy}"
            );
        }
        assert_eq!(
            MasterSearch::new(0).next(0.0),
            MasterSearchStep::Backoff(20),
            "never none at all"
        );
    }
}

//! Server selection: a client's order of preference among the servers, and its current server.
//!
//! Rendezvous hashing of the client and server names gives each client its own order. Clients
//! therefore spread evenly without coordination, the clients of a failed server spread over the
//! others, and a new server takes only the clients that prefer it.

use std::cmp::Reverse;

use sha2::{Digest, Sha256};

/// The server that a client currently uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CurrentServer {
    /// Its address, as `https://host:port`.
    pub url: String,
    /// Incremented on every server change. Failures of requests from an earlier generation are
    /// ignored.
    pub generation: u64,
}

/// The servers that a client knows, and its current one.
#[derive(Clone, Debug)]
pub struct ServerList {
    client: String,
    /// The servers that the client was started with. They are always kept, because the discovered
    /// list may be stale.
    configured: Vec<String>,
    /// In order of preference.
    all: Vec<KnownServer>,
    current: CurrentServer,
    failures: u64,
}

#[derive(Clone, Debug)]
struct KnownServer {
    url: String,
    failure: Option<RecordedServerFailure>,
    /// Whether the last probe could not connect to it.
    is_unreachable: bool,
}

/// Why the client failed over from a server. Cleared by a successful response.
#[derive(Clone, Debug)]
struct RecordedServerFailure {
    /// Sequence number, which orders failures by age.
    sequence: u64,
    reason: String,
}

impl ServerList {
    /// Creates the list for the named client, starting at its preferred server.
    #[must_use]
    pub fn new(client: &str, configured: &[String]) -> Self {
        let trimmed = configured
            .iter()
            .map(|url| url.trim_end_matches('/').to_owned());
        let mut list = Self {
            client: client.to_owned(),
            configured: trimmed.collect(),
            all: Vec::new(),
            current: CurrentServer::default(),
            failures: 0,
        };
        list.all = list.build_entries(&list.sort_by_preference(&list.configured));
        list.current.url = list.preferred().unwrap_or_default().to_owned();
        list
    }

    /// Returns the current server.
    #[must_use]
    pub const fn current(&self) -> &CurrentServer {
        &self.current
    }

    /// Returns all known servers in order of preference.
    pub fn urls(&self) -> impl ExactSizeIterator<Item = &str> {
        self.all.iter().map(|known| known.url.as_str())
    }

    /// Returns the preferred server, unless it is the current one.
    #[must_use]
    pub fn failback_target(&self) -> Option<&str> {
        self.preferred().filter(|url| *url != self.current.url)
    }

    /// Returns each server that failed and has not responded since, with the reason.
    #[must_use]
    pub(crate) fn failed_servers(&self) -> Vec<(&str, &str)> {
        let failed = self.all.iter().filter_map(|known| {
            let failure = known.failure.as_ref()?;
            Some((known.url.as_str(), failure.reason.as_str()))
        });
        failed.collect()
    }

    /// Records a failed request and switches to the most preferred server that has not failed, or
    /// else the one whose failure is oldest. Unreachable servers come last, so a client that reaches only
    /// a load balancer stays with it. Requests from earlier generations are ignored, so concurrent
    /// failures cause only one failover. Returns true if the current server changed.
    pub fn fail_over(&mut self, failed: &CurrentServer, reason: &str) -> bool {
        if *failed != self.current {
            return false;
        }
        self.failures += 1;
        let failure = RecordedServerFailure {
            sequence: self.failures,
            reason: reason.to_owned(),
        };
        if let Some(known) = self.all.iter_mut().find(|known| known.url == failed.url) {
            known.failure = Some(failure);
        }
        let rank = |known: &&KnownServer| {
            let failed_at = known.failure.as_ref().map_or(0, |failure| failure.sequence);
            (known.is_unreachable, failed_at)
        };
        // `min_by_key` returns the first minimum, which is the most preferred.
        let next = self.all.iter().min_by_key(rank);
        let next = next.map(|known| known.url.clone());
        next.is_some_and(|url| self.switch_to(&url))
    }

    /// Returns true if the server has a recorded failure for [`Self::record_success`] to clear.
    #[must_use]
    pub fn has_failed(&self, server: &CurrentServer) -> bool {
        let has_failure = |known: &KnownServer| known.url == server.url && known.failure.is_some();
        self.all.iter().any(has_failure)
    }

    /// Clears the server's recorded failure after a successful response.
    pub fn record_success(&mut self, server: &CurrentServer) {
        if let Some(known) = self.all.iter_mut().find(|known| known.url == server.url) {
            known.failure = None;
        }
    }

    /// Records whether a probe could connect to the server. Whoever reports a failure must keep
    /// probing, because requests no longer try that server while another is reachable.
    pub fn set_reachable(&mut self, url: &str, is_reachable: bool) {
        if let Some(known) = self.all.iter_mut().find(|known| known.url == url) {
            known.is_unreachable = !is_reachable;
        }
    }

    /// Updates the list with the cluster's current servers. Returns true if it changed.
    pub fn set_discovered(&mut self, discovered: &[String]) -> bool {
        if discovered.is_empty() {
            return false;
        }
        let mut urls = self.sort_by_preference(discovered);
        let others = self.configured.iter().filter(|url| !urls.contains(url));
        let others: Vec<String> = others.cloned().collect();
        // Advertised addresses come first. A configured address may be an alias of one of them.
        urls.extend(self.sort_by_preference(&others));
        if self.urls().eq(urls.iter().map(String::as_str)) {
            return false;
        }
        self.all = self.build_entries(&urls);
        if !urls.contains(&self.current.url)
            && let Some(first) = urls.first()
        {
            self.switch_to(first);
        }
        true
    }

    /// Switches to this server if it is known. Returns true if the current server changed.
    pub fn switch_to(&mut self, url: &str) -> bool {
        let is_new = url != self.current.url && self.urls().any(|known| known == url);
        if is_new {
            self.current = CurrentServer {
                url: url.to_owned(),
                generation: self.current.generation + 1,
            };
        }
        is_new
    }

    fn preferred(&self) -> Option<&str> {
        self.urls().next()
    }

    fn sort_by_preference(&self, urls: &[String]) -> Vec<String> {
        let mut urls = urls.to_vec();
        urls.sort_by_cached_key(|url| Reverse(weight(&self.client, url)));
        urls.dedup();
        urls
    }

    /// Builds entries for these servers, keeping what is known about them.
    fn build_entries(&self, urls: &[String]) -> Vec<KnownServer> {
        let entry = |url: &String| {
            let known = self.all.iter().find(|known| known.url == *url);
            known.cloned().unwrap_or_else(|| KnownServer {
                url: url.clone(),
                failure: None,
                is_unreachable: false,
            })
        };
        urls.iter().map(entry).collect()
    }
}

/// Returns the rendezvous hash weight of a server for a client.
fn weight(client: &str, url: &str) -> [u8; 32] {
    Sha256::digest(format!("{client}\n{url}")).into()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn urls(names: &str) -> Vec<String> {
        let names = names.split_whitespace();
        names.map(|name| format!("https://{name}:1")).collect()
    }

    /// Counts how many of 900 agents use each server.
    fn spread(list: impl Fn(&str) -> ServerList) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for number in 0..900 {
            let url = list(&format!("a{number}")).current().url.clone();
            *counts.entry(url).or_default() += 1;
        }
        counts
    }

    #[test]
    fn agents_spread_evenly_before_and_after_a_server_fails() {
        let all = urls("s1 s2 s3");
        let counts = spread(|agent| ServerList::new(agent, &all));
        assert_eq!(counts.len(), 3);
        assert!(
            counts.values().all(|n| (240..360).contains(n)),
            "{counts:?}"
        );
        let counts = spread(|agent| {
            let mut list = ServerList::new(agent, &all);
            let first = list.current().clone();
            if first.url == all[0] {
                assert!(list.fail_over(&first, "gone"));
            }
            list
        });
        assert_eq!(counts.len(), 2);
        assert!(
            counts.values().all(|n| (380..520).contains(n)),
            "{counts:?}"
        );
    }

    #[test]
    fn new_server_takes_only_its_share_of_clients() {
        let three = urls("s1 s2 s3");
        let four = urls("s1 s2 s3 s4");
        let mut drawn = 0;
        for number in 0..900 {
            let mut list = ServerList::new(&format!("a{number}"), &three);
            let before = list.current().clone();
            assert!(list.set_discovered(&four) && !list.set_discovered(&four));
            assert_eq!(*list.current(), before, "nobody moves at once");
            if let Some(home) = list.failback_target() {
                assert_eq!(home, "https://s4:1");
                drawn += 1;
            }
        }
        assert!((160..290).contains(&drawn), "{drawn}");
    }

    #[test]
    fn concurrent_failures_cause_one_failover() {
        let mut list = ServerList::new("a1", &urls("s1 s2 s3"));
        let first = list.current().clone();
        assert!(list.fail_over(&first, "503"));
        let second = list.current().clone();
        for _ in 0..5 {
            assert!(!list.fail_over(&first, "503"));
        }
        assert_eq!(*list.current(), second);
        // Stale failures are also ignored after the client has returned to that server.
        assert!(list.switch_to(&first.url));
        assert!(!list.fail_over(&first, "503"));
        assert_eq!(list.current().url, first.url);
    }

    #[test]
    fn a_failed_server_is_tried_last_until_it_responds() {
        let mut list = ServerList::new("a1", &urls("s1 s2 s3"));
        let order: Vec<String> = list.urls().map(str::to_owned).collect();
        let fail = |list: &mut ServerList| {
            let now = list.current().clone();
            list.fail_over(&now, "silent");
            list.current().url.clone()
        };
        let tried: Vec<String> = (0..4).map(|_| fail(&mut list)).collect();
        assert_eq!(
            tried,
            [&order[1], &order[2], &order[0], &order[1]].map(Clone::clone)
        );
        assert_eq!(list.failed_servers().len(), 3);
        let now = list.current().clone();
        assert!(list.has_failed(&now));
        list.record_success(&now);
        assert!(!list.has_failed(&now));
        let reported = list.failed_servers();
        assert_eq!(reported.len(), 2);
        assert!(
            reported.iter().all(|(_, reason)| *reason == "silent"),
            "{reported:?}"
        );
        assert_eq!(list.failback_target(), Some(order[0].as_str()));
    }

    #[test]
    fn a_client_that_reaches_only_a_load_balancer_stays_with_it() {
        let mut list = ServerList::new("a1", &urls("lb"));
        let balancer = list.current().clone();
        list.set_discovered(&urls("s1 s2"));
        for url in urls("s1 s2") {
            list.set_reachable(&url, false);
        }
        // The marks outlast a change of the list.
        assert!(list.set_discovered(&urls("s2")));
        for _ in 0..3 {
            assert!(!list.fail_over(&balancer, "a server behind it died"));
        }
        list.set_reachable("https://s2:1", true);
        assert!(list.fail_over(&balancer, "gone"));
        assert_eq!(list.current().url, "https://s2:1");
    }

    #[test]
    fn single_server_has_no_failover() {
        let mut list = ServerList::new("a1", &urls("s1"));
        let only = list.current().clone();
        assert!(!list.fail_over(&only, "503"));
        assert_eq!((list.current(), list.failback_target()), (&only, None));
        let mut none = ServerList::new("a1", &[]);
        assert!(!none.fail_over(&CurrentServer::default(), "nobody"));
    }

    #[test]
    fn discovered_servers_come_first_and_configured_ones_are_kept() {
        let mut list = ServerList::new("a1", &["https://old:1/".to_owned()]);
        assert_eq!(list.current().url, "https://old:1");
        assert!(list.set_discovered(&urls("s1 s2")) && !list.set_discovered(&[]));
        assert_eq!(list.urls().len(), 3);
        assert_eq!(list.urls().last(), Some("https://old:1"));
        assert_eq!(list.current().url, "https://old:1", "it goes on serving");
        let home = list.failback_target().map(str::to_owned).unwrap();
        assert!(list.switch_to(&home) && !list.switch_to("https://unknown:1"));
        // The current server has left the cluster.
        let others = urls("s1 s2").into_iter().filter(|url| *url != home);
        let others: Vec<String> = others.collect();
        assert!(list.set_discovered(&others));
        assert_eq!(list.current().url, others[0]);
    }
}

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
    in_use: CurrentServer,
    failures: u64,
}

#[derive(Clone, Debug)]
struct KnownServer {
    url: String,
    failure: Option<RecordedServerFailure>,
}

/// Why the client failed over from a server. Cleared by a successful response.
#[derive(Clone, Debug)]
struct RecordedServerFailure {
    /// Sequence number, which orders failures by age.
    number: u64,
    why: String,
}

impl ServerList {
    /// Creates the list for the named client, starting at its preferred server.
    #[must_use]
    pub fn new(client: &str, configured: &[String]) -> Self {
        let trimmed = configured
            .iter()
            .map(|url| url.trim_end_matches('/').to_owned());
        let mut roster = Self {
            client: client.to_owned(),
            configured: trimmed.collect(),
            all: Vec::new(),
            in_use: CurrentServer::default(),
            failures: 0,
        };
        roster.all = roster.known(&roster.in_order(&roster.configured));
        roster.in_use.url = roster.preferred().unwrap_or_default().to_owned();
        roster
    }

    /// Returns the current server.
    #[must_use]
    pub const fn in_use(&self) -> &CurrentServer {
        &self.in_use
    }

    /// Returns all known servers in order of preference.
    pub fn urls(&self) -> impl ExactSizeIterator<Item = &str> {
        self.all.iter().map(|known| known.url.as_str())
    }

    /// Returns the preferred server, unless it is the current one.
    #[must_use]
    pub fn failback_target(&self) -> Option<&str> {
        self.preferred().filter(|url| *url != self.in_use.url)
    }

    /// Returns each server that failed and has not responded since, with the reason.
    #[must_use]
    pub(crate) fn failed_servers(&self) -> Vec<(&str, &str)> {
        let failed = self.all.iter().filter_map(|known| {
            let failure = known.failure.as_ref()?;
            Some((known.url.as_str(), failure.why.as_str()))
        });
        failed.collect()
    }

    /// Records a failed request and switches to the most preferred server that has not failed, or
    /// else the one whose failure is oldest. Requests from earlier generations are ignored, so
    /// concurrent failures cause only one failover. Returns true if the current server changed.
    pub fn fail_over(&mut self, left: &CurrentServer, why: &str) -> bool {
        if *left != self.in_use {
            return false;
        }
        self.failures += 1;
        let failure = RecordedServerFailure {
            number: self.failures,
            why: why.to_owned(),
        };
        if let Some(known) = self.all.iter_mut().find(|known| known.url == left.url) {
            known.failure = Some(failure);
        }
        let failed_at =
            |known: &&KnownServer| known.failure.as_ref().map_or(0, |failure| failure.number);
        // `min_by_key` returns the first minimum, which is the most preferred.
        let next = self.all.iter().min_by_key(failed_at);
        let next = next.map(|known| known.url.clone());
        next.is_some_and(|url| self.switch_to(&url))
    }

    /// Returns true if the server has a recorded failure for [`Self::record_success`] to clear.
    #[must_use]
    pub fn has_failed(&self, by: &CurrentServer) -> bool {
        let doubted = |known: &KnownServer| known.url == by.url && known.failure.is_some();
        self.all.iter().any(doubted)
    }

    /// Clears the server's recorded failure after a successful response.
    pub fn record_success(&mut self, by: &CurrentServer) {
        if let Some(known) = self.all.iter_mut().find(|known| known.url == by.url) {
            known.failure = None;
        }
    }

    /// Updates the list with the cluster's current servers. Returns true if it changed.
    pub fn learn(&mut self, learned: &[String]) -> bool {
        if learned.is_empty() {
            return false;
        }
        let mut urls = self.in_order(learned);
        let others = self.configured.iter().filter(|url| !urls.contains(url));
        let others: Vec<String> = others.cloned().collect();
        // Advertised addresses come first. A configured address may be an alias of one of them.
        urls.extend(self.in_order(&others));
        if self.urls().eq(urls.iter().map(String::as_str)) {
            return false;
        }
        self.all = self.known(&urls);
        if !urls.contains(&self.in_use.url)
            && let Some(first) = urls.first()
        {
            self.switch_to(first);
        }
        true
    }

    /// Switches to this server if it is known. Returns true if the current server changed.
    pub fn switch_to(&mut self, url: &str) -> bool {
        let is_new = url != self.in_use.url && self.urls().any(|known| known == url);
        if is_new {
            self.in_use = CurrentServer {
                url: url.to_owned(),
                generation: self.in_use.generation + 1,
            };
        }
        is_new
    }

    fn preferred(&self) -> Option<&str> {
        self.urls().next()
    }

    fn in_order(&self, urls: &[String]) -> Vec<String> {
        let mut urls = urls.to_vec();
        urls.sort_by_cached_key(|url| Reverse(weight(&self.client, url)));
        urls.dedup();
        urls
    }

    /// Builds entries for these servers, keeping their recorded failures.
    fn known(&self, urls: &[String]) -> Vec<KnownServer> {
        let failure = |url: &str| {
            let known = self.all.iter().find(|known| known.url == url);
            known.and_then(|known| known.failure.clone())
        };
        let known = urls.iter().map(|url| KnownServer {
            url: url.clone(),
            failure: failure(url),
        });
        known.collect()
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
    fn spread(roster: impl Fn(&str) -> ServerList) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for number in 0..900 {
            let url = roster(&format!("a{number}")).in_use().url.clone();
            *counts.entry(url).or_default() += 1;
        }
        counts
    }

    #[test]
    fn agents_spread_over_the_servers_and_over_those_that_are_left() {
        let all = urls("s1 s2 s3");
        let counts = spread(|agent| ServerList::new(agent, &all));
        assert_eq!(counts.len(), 3);
        assert!(
            counts.values().all(|n| (240..360).contains(n)),
            "{counts:?}"
        );
        let counts = spread(|agent| {
            let mut roster = ServerList::new(agent, &all);
            let first = roster.in_use().clone();
            if first.url == all[0] {
                assert!(roster.fail_over(&first, "gone"));
            }
            roster
        });
        assert_eq!(counts.len(), 2);
        assert!(
            counts.values().all(|n| (380..520).contains(n)),
            "{counts:?}"
        );
    }

    #[test]
    fn a_new_server_draws_only_its_share() {
        let (three, four) = (urls("s1 s2 s3"), urls("s1 s2 s3 s4"));
        let mut drawn = 0;
        for number in 0..900 {
            let mut roster = ServerList::new(&format!("a{number}"), &three);
            let before = roster.in_use().clone();
            assert!(roster.learn(&four) && !roster.learn(&four));
            assert_eq!(*roster.in_use(), before, "nobody moves at once");
            if let Some(home) = roster.failback_target() {
                assert_eq!(home, "https://s4:1");
                drawn += 1;
            }
        }
        assert!((160..290).contains(&drawn), "{drawn}");
    }

    #[test]
    fn requests_that_fail_together_move_the_client_once() {
        let mut roster = ServerList::new("a1", &urls("s1 s2 s3"));
        let first = roster.in_use().clone();
        assert!(roster.fail_over(&first, "503"));
        let second = roster.in_use().clone();
        for _ in 0..5 {
            assert!(!roster.fail_over(&first, "503"));
        }
        assert_eq!(*roster.in_use(), second);
        // Stale failures are also ignored after the client has returned to that server.
        assert!(roster.switch_to(&first.url));
        assert!(!roster.fail_over(&first, "503"));
        assert_eq!(roster.in_use().url, first.url);
    }

    #[test]
    fn a_failed_server_is_tried_last_until_it_responds() {
        let mut roster = ServerList::new("a1", &urls("s1 s2 s3"));
        let order: Vec<String> = roster.urls().map(str::to_owned).collect();
        let fail = |roster: &mut ServerList| {
            let now = roster.in_use().clone();
            roster.fail_over(&now, "silent");
            roster.in_use().url.clone()
        };
        let tried: Vec<String> = (0..4).map(|_| fail(&mut roster)).collect();
        assert_eq!(
            tried,
            [&order[1], &order[2], &order[0], &order[1]].map(Clone::clone)
        );
        assert_eq!(roster.failed_servers().len(), 3);
        let now = roster.in_use().clone();
        assert!(roster.has_failed(&now));
        roster.record_success(&now);
        assert!(!roster.has_failed(&now));
        let reported = roster.failed_servers();
        assert_eq!(reported.len(), 2);
        assert!(
            reported.iter().all(|(_, why)| *why == "silent"),
            "{reported:?}"
        );
        assert_eq!(roster.failback_target(), Some(order[0].as_str()));
    }

    #[test]
    fn one_server_is_never_left() {
        let mut roster = ServerList::new("a1", &urls("s1"));
        let only = roster.in_use().clone();
        assert!(!roster.fail_over(&only, "503"));
        assert_eq!((roster.in_use(), roster.failback_target()), (&only, None));
        let mut none = ServerList::new("a1", &[]);
        assert!(!none.fail_over(&CurrentServer::default(), "nobody"));
    }

    #[test]
    fn learned_servers_come_first_and_configured_ones_are_never_forgotten() {
        let mut roster = ServerList::new("a1", &["https://old:1/".to_owned()]);
        assert_eq!(roster.in_use().url, "https://old:1");
        assert!(roster.learn(&urls("s1 s2")) && !roster.learn(&[]));
        assert_eq!(roster.urls().len(), 3);
        assert_eq!(roster.urls().last(), Some("https://old:1"));
        assert_eq!(roster.in_use().url, "https://old:1", "it goes on serving");
        let home = roster.failback_target().map(str::to_owned).unwrap();
        assert!(roster.switch_to(&home) && !roster.switch_to("https://unknown:1"));
        // The current server has left the cluster.
        let others = urls("s1 s2").into_iter().filter(|url| *url != home);
        let others: Vec<String> = others.collect();
        assert!(roster.learn(&others));
        assert_eq!(roster.in_use().url, others[0]);
    }
}

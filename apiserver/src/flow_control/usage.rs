//! What one user has recently cost this server.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use stoa_client::rate_limit::TokenBucket;
use stoa_manifests::client_load::ClientLoad;

use super::capacity::ClientFlow;

/// Clients choose the paths. Further routes of a user count as its last one.
const ROUTES_MAX: usize = 128;

/// The longest plural of a resource.
const RESOURCE_CHARS_MAX: usize = 63;

/// From this mean time of a poll, a route leaves the async workers. Ordinary requests take a tenth of it.
const EXPENSIVE_POLL_US: u64 = 2_000;

/// The number of polls that the moving mean covers. One preempted poll must not raise it much.
const MEAN_POLLS: u64 = 8;

/// A sum over the current interval and the one before.
#[derive(Debug, Default)]
pub(super) struct RecentSum {
    current: AtomicU64,
    previous: AtomicU64,
}

/// One user's requests with one verb and resource.
#[derive(Debug, Default)]
pub(super) struct RouteUsage {
    verb: &'static str,
    resource: String,
    pub(super) requests: RecentSum,
    pub(super) rejected: RecentSum,
    pub(super) waited_us: RecentSum,
    pub(super) received_bytes: RecentSum,
    pub(super) sent_bytes: RecentSum,
    work_us: RecentSum,
    mean_poll_us: AtomicU64,
}

/// All that a server remembers of one user.
#[derive(Debug)]
pub(super) struct UserUsage {
    pub(super) flow: Arc<ClientFlow>,
    /// By [`super::RequestKind`], so that a list loop does not cost a program its Lease.
    pub(super) buckets: [TokenBucket; 3],
    /// Each open request has a reference to its route.
    routes: Vec<Arc<RouteUsage>>,
}

impl RecentSum {
    pub(super) fn add(&self, amount: impl TryInto<u64>) {
        self.current
            .fetch_add(amount.try_into().unwrap_or(0), Relaxed);
    }

    fn total(&self) -> u64 {
        self.current.load(Relaxed) + self.previous.load(Relaxed)
    }

    fn start_interval(&self) {
        self.previous.store(self.current.swap(0, Relaxed), Relaxed);
    }
}

impl RouteUsage {
    pub(super) fn record_poll(&self, took: Duration) {
        let took_us = u64::try_from(took.as_micros()).unwrap_or(0);
        self.work_us.add(took_us);
        // Concurrent polls may overwrite each other's sample, which a mean can do without.
        let others_us = self.mean_poll_us.load(Relaxed) * (MEAN_POLLS - 1);
        self.mean_poll_us
            .store((others_us + took_us) / MEAN_POLLS, Relaxed);
    }

    /// Sizes do not predict every cost, such as that of a validation rule or of deleting a collection.
    pub(super) fn is_expensive(&self) -> bool {
        self.mean_poll_us.load(Relaxed) >= EXPENSIVE_POLL_US
    }

    fn sums(&self) -> [&RecentSum; 6] {
        [
            &self.requests,
            &self.rejected,
            &self.waited_us,
            &self.received_bytes,
            &self.sent_bytes,
            &self.work_us,
        ]
    }
}

impl UserUsage {
    pub(super) fn new(flow: Arc<ClientFlow>) -> Self {
        Self {
            flow,
            buckets: Default::default(),
            routes: Vec::new(),
        }
    }

    pub(super) fn route(&mut self, verb: &'static str, resource: &str) -> Arc<RouteUsage> {
        let mut routes = self.routes.iter();
        let known = routes.find(|route| route.verb == verb && route.resource == resource);
        if let Some(known) = known.or(self.routes.get(ROUTES_MAX - 1)) {
            return Arc::clone(known);
        }
        // Operators read this text in their terminals.
        let printable = resource.chars().filter(char::is_ascii_graphic);
        let route = Arc::new(RouteUsage {
            verb,
            resource: printable.take(RESOURCE_CHARS_MAX).collect(),
            ..RouteUsage::default()
        });
        self.routes.push(Arc::clone(&route));
        route
    }

    /// Forgets the interval before the current one. Returns false if nothing is left to remember.
    pub(super) fn start_interval(&mut self) -> bool {
        self.routes.retain(|route| {
            let sums = route.sums();
            sums.iter().for_each(|sum| sum.start_interval());
            Arc::strong_count(route) > 1 || sums.iter().any(|sum| sum.total() > 0)
        });
        !self.routes.is_empty() || self.flow.responses.used() > 0
    }

    pub(super) fn load(&self, user: &str, window: Duration) -> ClientLoad {
        let routes = || self.routes.iter();
        let total =
            |of: fn(&RouteUsage) -> &RecentSum| routes().map(|it| of(it).total()).sum::<u64>();
        let watches = routes().filter(|route| route.verb == "watch");
        let costliest = routes().max_by_key(|route| route.work_us.total());
        let costliest = costliest.map(|route| format!("{} {}", route.verb, route.resource));
        ClientLoad {
            user: user.to_owned(),
            requests: total(|route| &route.requests),
            rejected: total(|route| &route.rejected),
            work_ms: total(|route| &route.work_us) / 1_000,
            waited_ms: total(|route| &route.waited_us) / 1_000,
            received_bytes: total(|route| &route.received_bytes),
            sent_bytes: total(|route| &route.sent_bytes),
            window_ms: u64::try_from(window.as_millis()).unwrap_or(u64::MAX),
            held_bytes: self.flow.held_bytes() as u64,
            watches: watches
                .map(|route| Arc::strong_count(route) as u64 - 1)
                .sum(),
            costliest: costliest.unwrap_or_default().trim_end().to_owned(),
        }
    }
}

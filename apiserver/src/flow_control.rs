//! API fairness by work and bytes.
//!
//! Each authenticated request gets a [`RequestWork`], through which its handler and its response body are
//! polled. Short polls run on the async workers. Long ones run on a few threads, on which flows take turns.
//! The code that learns a request's size reports it through [`current`].

mod byte_budget;
mod capacity;
pub(crate) mod current;
mod limiter;
mod threads;
mod usage;
mod work;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use stoa_client::rate_limit::TokenRate;
use stoa_manifests::client_load::ClientLoad;
use stoa_objects::status::StatusError;
use stoa_objects::user::{AGENTS, CONTROLLERS, MASTERS, User};
use tokio::time::Instant;

use crate::fair::FairQueueLimits;
pub(crate) use byte_budget::{ByteBudget, ByteCharge, FlowBudget};
use capacity::{ClassCapacity, ClientFlow, TOTAL_BYTES};
pub(crate) use capacity::{WATCH_BYTES, flow_name};
pub(crate) use limiter::{RequestLimiter, RequestPermit};
use usage::UserUsage;
pub(crate) use work::RequestWork;

/// The load of clients covers between one and two of these.
const INTERVAL: Duration = Duration::from_secs(10);

/// Who sends a request. Each class has capacity of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientClass {
    User,
    Administrator,
    Agent,
    /// Controllers limit themselves, and everything depends on them. Servers wait here for the tunnels of
    /// agents. Both wait only for threads.
    System,
}

/// What a request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestKind {
    Ordinary,
    Watch,
    /// A heartbeat, or a request for one Lease.
    Renewal,
}

/// The capacity of a server, and the recent usage of each client.
#[derive(Debug)]
pub(crate) struct FlowControl {
    /// By [`ClientClass`].
    capacities: [Arc<ClassCapacity>; 4],
    /// What all ordinary users together have not read.
    total_responses: Arc<ByteBudget>,
    total_watch_queues: Arc<ByteBudget>,
    clients: Mutex<ClientTable>,
    started: Instant,
}

#[derive(Debug, Default)]
struct ClientTable {
    users: BTreeMap<String, UserUsage>,
    flows: BTreeMap<String, Arc<ClientFlow>>,
    /// The starts of the previous and of the current interval, since the server's start.
    intervals: [Duration; 2],
}

impl FlowControl {
    /// Each class gets these limits for its requests, which wait at most `timeout` for any permit.
    pub(crate) fn new(requests: FairQueueLimits, timeout: Duration) -> Self {
        Self {
            capacities: [(); 4].map(|()| ClassCapacity::new(requests, timeout)),
            total_responses: ByteBudget::new(TOTAL_BYTES),
            total_watch_queues: ByteBudget::new(TOTAL_BYTES),
            clients: Mutex::default(),
            started: Instant::now(),
        }
    }

    /// Counts a new request.
    ///
    /// # Errors
    /// 429 if the user exceeds the rate, or does not read its responses.
    pub(crate) fn admit(
        &self,
        user: &User,
        (verb, resource): (&'static str, &str),
        rate: Option<TokenRate>,
    ) -> Result<Arc<RequestWork>, StatusError> {
        let class = ClientClass::of(user);
        let kind = RequestKind::of(verb, resource);
        let (mut clients, now) = self.clients();
        let usage = match clients.users.get_mut(&user.name) {
            Some(usage) => usage,
            None => clients.add(user),
        };
        let route = usage.route(verb, resource);
        route.requests.add(1);
        let budget = |own: &Arc<ByteBudget>, total: &Arc<ByteBudget>| FlowBudget {
            own: Arc::clone(own),
            total: (class == ClientClass::User).then(|| Arc::clone(total)),
        };
        let work = RequestWork {
            class,
            kind,
            capacity: Arc::clone(&self.capacities[class as usize]),
            flow: Arc::clone(&usage.flow),
            responses: budget(&usage.flow.responses, &self.total_responses),
            watch_queues: budget(&usage.flow.watch_queues, &self.total_watch_queues),
            route,
            is_large: false.into(),
            permits: Mutex::default(),
        };
        if class != ClientClass::System {
            check_rate(usage, kind, rate, now).inspect_err(|_| work.route.rejected.add(1))?;
            work.check_unread()?;
        }
        Ok(Arc::new(work))
    }

    /// Returns the recent load of each client, without this server's controllers.
    pub(crate) fn load(&self) -> Vec<ClientLoad> {
        let (clients, now) = self.clients();
        let window = now.saturating_sub(clients.intervals[0]);
        let users = clients
            .users
            .iter()
            .filter(|(name, _)| *name != CONTROLLERS);
        users
            .map(|(name, usage)| usage.load(name, window))
            .collect()
    }

    /// Returns the number of requests in progress, and of those that wait to start.
    pub(crate) fn request_counts(&self) -> (usize, usize) {
        let classes = self.capacities.iter();
        let loads = classes.flat_map(|class| [class.requests.load(), class.renewals.load()]);
        loads.fold((0, 0), |sum, load| (sum.0 + load.0, sum.1 + load.1))
    }

    /// The clock is read under the lock, because times that arrive out of order would refill a bucket twice.
    fn clients(&self) -> (MutexGuard<'_, ClientTable>, Duration) {
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        let now = self.started.elapsed();
        while now >= clients.intervals[1] + INTERVAL {
            clients.start_interval();
        }
        (clients, now)
    }
}

fn check_rate(
    usage: &mut UserUsage,
    kind: RequestKind,
    rate: Option<TokenRate>,
    now: Duration,
) -> Result<(), StatusError> {
    if let Some(rate) = rate
        && let Err(wait) = usage.buckets[kind as usize].take(rate, now)
    {
        let per_second = rate.interval.as_secs_f64().recip();
        let text = format!(
            "this user has exceeded the request rate limit of {per_second:.0} per second, which an administrator has set"
        );
        let wait_s = wait.as_secs_f64().ceil() as u32;
        return Err(StatusError::too_many_requests(text).retry_after(wait_s));
    }
    Ok(())
}

impl ClientTable {
    fn add(&mut self, user: &User) -> &mut UserUsage {
        let flow = self.flows.entry(flow_name(user).to_owned());
        let flow = flow.or_insert_with_key(|name| ClientFlow::new(name));
        let usage = UserUsage::new(Arc::clone(flow));
        self.users.entry(user.name.clone()).or_insert(usage)
    }

    fn start_interval(&mut self) {
        self.users.retain(|_, usage| usage.start_interval());
        self.flows.retain(|_, flow| Arc::strong_count(flow) > 1);
        let [_, current] = self.intervals;
        self.intervals = [current, current + INTERVAL];
    }
}

impl ClientClass {
    fn of(user: &User) -> Self {
        if user.is_system() {
            Self::System
        } else if user.is_in(AGENTS) {
            Self::Agent
        } else if user.is_in(MASTERS) {
            Self::Administrator
        } else {
            Self::User
        }
    }
}

impl RequestKind {
    fn of(verb: &str, resource: &str) -> Self {
        match (verb, resource) {
            ("watch", _) => Self::Watch,
            ("get" | "create" | "update" | "patch", "leases" | "agents/heartbeat") => Self::Renewal,
            _ => Self::Ordinary,
        }
    }
}

#[cfg(test)]
mod tests;

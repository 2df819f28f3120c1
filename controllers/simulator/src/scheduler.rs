//! `SimulatedScheduler`: an external scheduler in virtual time, with the driver of `stoa-framework`.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use stoa_client::{FailureStatus, ListWatchUpdate};
use stoa_controllers::model::ObjectKey;
use stoa_controllers::txn;
use stoa_framework::{AcceptRefusal, DriverRequest, DriverSession, FrameworkScheduler, Round};
use stoa_manifests::accept::PlacementScores;
use stoa_manifests::bundle::TransactionOperation;
use stoa_manifests::codec;
use stoa_manifests::kinds::Framework;
use stoa_manifests::kinds::framework::{RELEASE_ANNOTATION, ReleaseReason, SCHEDULER_LEASE_PREFIX};

use crate::server::{WatchedObjects, key_of};

/// The time between rounds without a change. A real driver has more, but a trace lasts for days.
const INTERVAL_WITH_OFFERS_MS: u64 = 1_000;
const INTERVAL_MS: u64 = 10_000;

/// Mesos's default filter.
const REFUSE: Duration = Duration::from_secs(5);

/// That of the libraries.
pub const LEASE_DURATION_S: u64 = 15;

const WATCHED: [&str; 5] = ["offers", "tasks", "taskgroups", "reservations", "volumes"];

/// The requests that a scheduler sends.
pub trait SchedulerServer {
    /// Returns the framework's scores, or `None` if the leader is not ready.
    fn scores(&mut self, framework: &ObjectKey) -> Option<PlacementScores>;

    /// Applies a transaction.
    ///
    /// # Errors
    /// The server's rejection.
    fn submit(&mut self, operations: Vec<TransactionOperation>) -> Result<(), FailureStatus>;
}

/// What a scheduler does with the offers that it cannot use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnusedOffers {
    /// As the libraries do. Only such a scheduler reads scores and chooses agents.
    Suppress,
    /// It declines them at once, as most Mesos frameworks do.
    Decline,
    /// It keeps them until they expire or are rescinded.
    Hold,
}

/// One instance of a scheduler.
pub struct SimulatedScheduler {
    /// The time from a round's start until its requests reach the server.
    pub round_ms: u64,
    /// The time between rounds while it has no offers and nothing changes.
    pub interval_ms: u64,
    framework: ObjectKey,
    scheduler: Box<dyn FrameworkScheduler>,
    session: DriverSession,
    unused_offers: UnusedOffers,
    /// The offers by name, if it holds them.
    offers: BTreeMap<String, Value>,
    due_ms: u64,
    round: Option<RoundInProgress>,
}

struct RoundInProgress {
    ends_ms: u64,
    requests: Vec<DriverRequest>,
    /// A driver reads its watches between rounds.
    unread: Vec<(String, ListWatchUpdate<Value>)>,
}

/// Launches every unit with the default score.
struct BestFitScheduler(UnusedOffers);

impl FrameworkScheduler for BestFitScheduler {
    fn schedule(&mut self, round: &mut Round<'_>) {
        for unit in &round.pending {
            unit.best_fit(&mut round.offers).ok();
        }
        if self.0 == UnusedOffers::Decline {
            for offer in &mut round.offers {
                offer.decline(REFUSE);
            }
        }
    }

    // The next round tries again, and the defaults would print.
    fn on_refusal(&mut self, _name: &str, _refusal: &AcceptRefusal) {}

    fn on_warning(&mut self, _message: &str) {}
}

impl SimulatedScheduler {
    /// Starts a scheduler that launches with `best_fit`. Returns `None` if the Framework does not exist.
    #[must_use]
    pub fn best_fit(
        objects: &WatchedObjects,
        framework: &ObjectKey,
        unused_offers: UnusedOffers,
    ) -> Option<Self> {
        let scheduler = Box::new(BestFitScheduler(unused_offers));
        Self::start(objects, framework, scheduler, unused_offers)
    }

    /// Starts a scheduler of the library. Returns `None` if the Framework does not exist.
    #[must_use]
    pub fn library(
        objects: &WatchedObjects,
        framework: &ObjectKey,
        scheduler: Box<dyn FrameworkScheduler>,
    ) -> Option<Self> {
        Self::start(objects, framework, scheduler, UnusedOffers::Suppress)
    }

    fn start(
        objects: &WatchedObjects,
        framework: &ObjectKey,
        scheduler: Box<dyn FrameworkScheduler>,
        unused_offers: UnusedOffers,
    ) -> Option<Self> {
        let stored: Framework = codec::from_value(objects.get("frameworks", framework)?).ok()?;
        let mut started = Self {
            round_ms: 0,
            interval_ms: INTERVAL_MS,
            framework: framework.clone(),
            scheduler,
            session: DriverSession::new(&stored),
            unused_offers,
            offers: BTreeMap::new(),
            due_ms: 0,
            round: None,
        };

        for resource in WATCHED {
            started.read(resource, ListWatchUpdate::Synced(String::new()));
        }
        for resource in WATCHED {
            for object in objects.all(resource) {
                started.observe(resource, &ListWatchUpdate::Item(object.clone()));
            }
        }
        Some(started)
    }

    /// Returns when [`Self::run`] has something to do.
    #[must_use]
    pub fn due_ms(&self) -> u64 {
        let ends_ms = self.round.as_ref().map(|round| round.ends_ms);
        ends_ms.unwrap_or(self.due_ms)
    }

    /// Whether the scheduler has called `finish`, and its last requests are sent.
    #[must_use]
    pub const fn is_finished(&self) -> bool {
        self.session.is_finished && self.round.is_none()
    }

    /// Returns what its driver writes before it releases the Lease.
    #[must_use]
    pub fn handover(&self) -> Vec<TransactionOperation> {
        self.session.handover().operations
    }

    /// Passes on a change of any object, if the scheduler watches that.
    pub fn observe(&mut self, resource: &str, update: &ListWatchUpdate<Value>) {
        let (ListWatchUpdate::Item(object) | ListWatchUpdate::Deleted(object)) = update else {
            return;
        };
        if !WATCHED.contains(&resource) || !self.selects(resource, object) {
            return;
        }

        match &mut self.round {
            Some(round) => round.unread.push((resource.to_owned(), update.clone())),
            None => _ = self.read(resource, update.clone()),
        }
    }

    fn selects(&self, resource: &str, object: &Value) -> bool {
        let owner = object["spec"]["framework"].as_str();
        let is_own = owner.is_none_or(|name| *name == *self.framework.name);
        (is_own || resource == "reservations")
            && object["metadata"]["namespace"] == *self.framework.namespace
    }

    fn read(&mut self, resource: &str, update: ListWatchUpdate<Value>) -> Option<()> {
        if resource == "offers" && self.unused_offers == UnusedOffers::Hold {
            self.record_offer(&update);
        }

        let session = &mut self.session;
        match resource {
            "offers" => session.on_offer(&typed(update)?),
            "tasks" => session.on_task(&typed(update)?, &mut *self.scheduler),
            "taskgroups" => session.on_group(&typed(update)?),
            "reservations" => session.on_reservation(&typed(update)?),
            "volumes" => session.on_volume(&typed(update)?),
            _ => return None,
        }
        self.due_ms = 0;
        Some(())
    }

    fn record_offer(&mut self, update: &ListWatchUpdate<Value>) {
        match update {
            ListWatchUpdate::Item(offer) => {
                let name = key_of(offer).name.to_string();
                self.offers.insert(name, offer.clone());
            }
            ListWatchUpdate::Deleted(offer) => _ = self.offers.remove(&*key_of(offer).name),
            ListWatchUpdate::Reset | ListWatchUpdate::Synced(_) => {}
        }
    }

    /// Starts a round, or sends the requests of one that has taken its time. Call it at [`Self::due_ms`].
    pub fn run(&mut self, server: &mut dyn SchedulerServer, now_ms: u64) {
        let round = match self.round.take() {
            Some(round) => round,
            None => self.decide(server, now_ms),
        };
        if now_ms < round.ends_ms {
            self.round = Some(round);
            return;
        }

        for request in round.requests {
            self.send(server, request, now_ms);
        }
        let is_active = self.unused_offers == UnusedOffers::Suppress && self.session.has_offers();
        let interval_ms = if is_active {
            INTERVAL_WITH_OFFERS_MS
        } else {
            self.interval_ms
        };
        self.due_ms = now_ms + interval_ms;
        for (resource, update) in round.unread {
            self.read(&resource, update);
        }
    }

    fn decide(&mut self, server: &mut dyn SchedulerServer, now_ms: u64) -> RoundInProgress {
        let now = txn::timestamp(now_ms);
        let is_library = self.unused_offers == UnusedOffers::Suppress;
        let scores = if is_library && self.session.wants_scores(now) {
            server.scores(&self.framework).unwrap_or_default()
        } else {
            PlacementScores::default()
        };

        let mut requests = self.session.step(&mut *self.scheduler, scores, now);
        if !is_library {
            // It never suppresses or revives offers.
            requests.retain(|request| request.operations[0].target.resource != "frameworks");
        }
        if self.unused_offers == UnusedOffers::Hold {
            requests.retain(|request| !self.keeps_offer(&request.operations[0]));
        }
        RoundInProgress {
            ends_ms: now_ms.saturating_add(self.round_ms),
            requests,
            unread: Vec::new(),
        }
    }

    /// If the operation is a decline, gives the driver that offer again and returns true.
    fn keeps_offer(&mut self, operation: &TransactionOperation) -> bool {
        if operation.subresource.as_deref() != Some("decline") {
            return false;
        }
        if let Some(offer) = self.offers.get(&operation.target.name).cloned() {
            self.read("offers", ListWatchUpdate::Deleted(offer.clone()));
            self.read("offers", ListWatchUpdate::Item(offer));
        }
        true
    }

    fn send(&mut self, server: &mut dyn SchedulerServer, request: DriverRequest, now_ms: u64) {
        let now = txn::timestamp(now_ms);
        let mut next = Some(request);
        while let Some(request) = next.take() {
            match server.submit(request.operations.clone()) {
                Ok(()) => self.session.on_applied(&request, now),
                Err(failure) => {
                    let scheduler = &mut *self.scheduler;
                    next = self.session.on_rejected(request, &failure, scheduler, now);
                }
            }
        }
    }
}

impl fmt::Debug for SimulatedScheduler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SimulatedScheduler({})", self.framework)
    }
}

/// Returns the Lease of a framework's scheduler, as a renewal or a release writes it.
#[must_use]
pub fn scheduler_lease(
    framework: &ObjectKey,
    now_ms: u64,
    release: Option<ReleaseReason>,
) -> Value {
    let renewed = txn::format_micro_time(now_ms);
    let name = format!("{SCHEDULER_LEASE_PREFIX}{}", framework.name);
    let mut lease = json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": { "namespace": &*framework.namespace, "name": name },
        "spec": { "leaseDurationSeconds": LEASE_DURATION_S, "renewTime": renewed },
    });
    match release.zip(codec::from_value(&renewed.into()).ok()) {
        Some((reason, renewed)) => {
            lease["metadata"]["annotations"][RELEASE_ANNOTATION] =
                reason.annotation(&renewed).into();
        }
        None => lease["spec"]["holderIdentity"] = "scheduler".into(),
    }
    lease
}

fn typed<K: DeserializeOwned>(update: ListWatchUpdate<Value>) -> Option<ListWatchUpdate<K>> {
    update.try_map(|object| codec::from_value(&object)).ok()
}

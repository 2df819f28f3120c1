//! Computes the binding of tasks to an offer's agent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::{Value, json};
use stoa_manifests::accept::{self, AcceptRefusal, POOL_ANNOTATION, RefusalCause, ReviewedTask};
use stoa_manifests::codec;
use stoa_manifests::kinds::{
    Acceptance, Launched, Offer, OfferPhase, OfferSpec, OfferStatus, RunTerms, Task, TaskSpec,
    TaskStatus,
};
use stoa_manifests::resources::Resources;
use stoa_manifests::schema::FieldErrorReason;
use stoa_objects::metadata;
use stoa_objects::status::{StatusCause, StatusError};

use super::fit;

use super::placement::{TaskPlacement, status_before};
use crate::field::field;
use crate::write::LaunchedGang;

/// The default `refuse_seconds` of the offer filter, as in Mesos.
const REFUSE_SECONDS_DEFAULT: f64 = 5.0;

/// The maximum `refuse_seconds`: 365 days, as in Mesos.
const REFUSE_SECONDS_MAX: f64 = 31_536_000.0;

/// An Offer, decoded for reading. Writes start from `object`, so that unknown fields stay.
#[derive(Debug)]
pub(crate) struct StoredOffer {
    object: Arc<Value>,
    pub spec: OfferSpec,
    phase: OfferPhase,
}

impl StoredOffer {
    pub(super) fn decode(object: Arc<Value>) -> Result<Self, StatusError> {
        let status = decoded(field!(Offer, status).decode(&object))?;
        Ok(Self {
            spec: decoded(field!(Offer, spec).decode(&object))?,
            phase: status.unwrap_or_default().phase,
            object,
        })
    }

    pub(super) fn name(&self) -> &str {
        metadata::text(&self.object, "name")
    }

    pub(super) fn namespace(&self) -> &str {
        metadata::text(&self.object, "namespace")
    }

    pub(super) fn with_status(&self, status: OfferStatus) -> Value {
        let mut offer = Value::clone(&self.object);
        field!(Offer, status?).set(&mut offer, status);
        offer
    }
}

fn decoded<T>(result: serde_json::Result<T>) -> Result<T, StatusError> {
    result.map_err(|error| StatusError::internal(format!("cannot decode the offer: {error}")))
}

/// The offers that a framework accepts.
#[derive(Debug)]
pub(crate) struct AcceptedOffers<'a> {
    /// The offer that the request is about.
    pub offer: &'a StoredOffer,
    /// The offers that are accepted with it.
    pub additional: &'a [StoredOffer],
    /// The framework that accepts.
    pub acceptor: &'a str,
    /// The terms that the allocator has given to tasks, by uid.
    pub terms: &'a BTreeMap<String, RunTerms>,
    /// What Reservations and Volumes take from the offers.
    pub converted: super::conversion::ConvertedResources,
}

impl AcceptedOffers<'_> {
    pub(super) fn all(&self) -> impl Iterator<Item = &StoredOffer> {
        std::iter::once(self.offer).chain(self.additional)
    }

    /// Whether the offers have different reservations, or only some have one.
    pub(super) fn mixes_sources(&self) -> bool {
        self.all()
            .any(|offer| offer.spec.reservation != self.offer.spec.reservation)
    }
}

/// Offers and tasks after the binding.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct BindResult {
    /// The accepted offers. The one that lists the tasks is last, so that a watcher has seen all
    /// the others by then.
    pub offers: Vec<Value>,
    /// The tasks in state Staging, in the order of the request.
    pub tasks: Vec<Value>,
    /// The gangs of those tasks.
    pub gangs: BTreeSet<LaunchedGang>,
    /// The tasks before the binding, for the allocator.
    pub reviewed: Vec<ReviewedTask>,
    /// What the offers leave for the tasks.
    pub available: Resources,
}

/// Why nothing is bound.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BindError {
    /// Offers or tasks have changed since the caller read them. The field is one of the request.
    Stale(AcceptRefusal),
    /// The request is invalid.
    Invalid(Vec<StatusCause>),
}

/// A task to bind.
pub(super) struct TaskToBind {
    task: Value,
    pub(super) spec: TaskSpec,
    /// The status left by earlier runs.
    before: TaskStatus,
}

impl TaskToBind {
    fn decode((n, task): (usize, Value)) -> Result<Self, BindError> {
        let invalid = |field: &str, error| {
            let cause = StatusCause::invalid_because(format!("tasks[{n}].{field}"), error);
            BindError::Invalid(vec![cause])
        };
        let spec = field!(Task, spec)
            .decode(&task)
            .map_err(|error| invalid("spec", error))?;
        let before = status_before(&task, &spec).map_err(|error| invalid("status", error))?;
        Ok(Self { task, spec, before })
    }

    pub(super) fn name(&self) -> &str {
        metadata::text(&self.task, "name")
    }

    /// Returns the bound task, and its description for the allocator.
    fn bind(self, placement: &TaskPlacement<'_>, now: Timestamp) -> (Value, ReviewedTask) {
        let metadata = codec::from_value(&self.task["metadata"]).unwrap_or_default();
        let bound = placement.bind(self.task, &self.spec, &self.before, now);
        let status = Some(TaskStatus {
            attempt: self.before.attempt,
            ..TaskStatus::default()
        });
        let ports = placement.allocation.resources.ports();
        let reserved = match placement.reservation {
            Some(source) if placement.reserved.is_empty() => {
                BTreeMap::from([(source.to_owned(), placement.allocation.resources.to_list())])
            }
            Some(_) | None => placement.reserved.clone(),
        };
        let reviewed = ReviewedTask {
            reserved,
            task: Task {
                metadata,
                spec: self.spec,
                status,
            },
            ports: (!ports.is_empty()).then(|| ports.to_string()),
        };
        (bound, reviewed)
    }
}

/// Binds the tasks to the offer's agent. `is_running` says whether an executor runs there already.
///
/// # Errors
/// An offer is not open, a task is not pending, or they do not belong together.
pub(crate) fn bind(
    accepted: &AcceptedOffers<'_>,
    tasks: Vec<Value>,
    is_running: &dyn Fn(&str) -> bool,
    acceptance: &Acceptance,
    now: Timestamp,
) -> Result<BindResult, BindError> {
    check_open(accepted.offer, now).map_err(BindError::Stale)?;
    for (n, offer) in accepted.additional.iter().enumerate() {
        check_open(offer, now).map_err(|refusal| BindError::stale_offer(n, &refusal))?;
    }
    let tasks = tasks.into_iter().enumerate().map(TaskToBind::decode);
    let tasks: Vec<TaskToBind> = tasks.collect::<Result<_, _>>()?;
    for (n, TaskToBind { task, spec, before }) in tasks.iter().enumerate() {
        check_pending(task, spec, before, now).map_err(|error| BindError::stale_task(n, error))?;
    }
    let mut causes = Vec::new();
    let offered_resources = fit::offered_total(accepted, &mut causes);
    check_acceptor(accepted, &mut causes);
    check_tasks(accepted, &tasks, &mut causes);
    let converted = &accepted.converted;
    let available = offered_resources
        .checked_add(&converted.freed)
        .unwrap_or_default();
    let available = available.saturating_sub(&converted.taken);
    let taken = fit::allocate(available.ports(), &tasks, is_running, &mut causes);
    if !causes.is_empty() {
        return Err(BindError::Invalid(causes));
    }
    let offers = mark_accepted(accepted, &offered_resources, &tasks, acceptance);
    let namespace = accepted.offer.namespace();
    let gangs = tasks
        .iter()
        .filter_map(|task| LaunchedGang::of(namespace, &task.spec));
    let gangs = gangs.collect();
    let offered = &accepted.offer.spec;
    let usual_terms = RunTerms {
        run_time: offered.run_time,
        ..RunTerms::default()
    };
    let common_source = if accepted.mixes_sources() {
        None
    } else {
        offered.reservation.as_ref()
    };
    let parts = fit::reserved_parts(accepted, acceptance, &tasks, &taken);
    let all = tasks.into_iter().zip(&taken).zip(parts);
    let bound = all.map(|((task, allocation), reserved)| {
        let only = if reserved.len() == 1 {
            reserved.keys().next()
        } else {
            None
        };
        let terms = accepted.terms.get(metadata::text(&task.task, "uid"));
        let placement = TaskPlacement {
            agent: &offered.agent,
            reservation: only.or(common_source).map(String::as_str),
            reserved: &reserved,
            pool: Some(&offered.pool),
            is_revocable: offered.revocable,
            terms: terms.unwrap_or(&usual_terms),
            reason: "OfferAccepted",
            allocation,
        };
        task.bind(&placement, now)
    });
    let (tasks, reviewed) = bound.unzip();
    Ok(BindResult {
        offers,
        tasks,
        gangs,
        reviewed,
        available,
    })
}

impl BindError {
    fn stale_offer(n: usize, refusal: &AcceptRefusal) -> Self {
        let field = format!("offers[{n}]");
        Self::Stale(
            refusal
                .cause
                .because(format!("{field}: {refusal}"))
                .at(field),
        )
    }

    fn stale_task(n: usize, refusal: AcceptRefusal) -> Self {
        Self::Stale(refusal.at(format!("tasks[{n}]")))
    }
}

/// Returns the cause of a 422. The refusal's field is appended to `prefix`.
pub(super) fn invalid_cause(prefix: &str, refusal: &AcceptRefusal) -> StatusCause {
    StatusCause {
        reason: refusal.cause.reason(),
        ..StatusCause::invalid_because(format!("{prefix}{}", refusal.field), refusal)
    }
}

/// Returns the offers with their status set to Accepted.
fn mark_accepted(
    accepted: &AcceptedOffers<'_>,
    offered_resources: &Resources,
    tasks: &[TaskToBind],
    acceptance: &Acceptance,
) -> Vec<Value> {
    let offer = accepted.offer;
    let acceptor = accepted.acceptor;
    let launched = tasks.iter().map(|task| Launched {
        name: task.name().to_owned(),
        uid: metadata::text(&task.task, "uid").to_owned(),
        attempt: task.before.attempt,
    });
    let total = (!accepted.additional.is_empty()).then(|| offered_resources.to_list());
    let status = OfferStatus {
        phase: OfferPhase::Accepted,
        launched: launched.collect(),
        conversions: accepted.converted.conversions.clone(),
        accepted_by: (offer.spec.framework != acceptor).then(|| acceptor.to_owned()),
        accepted: total.unwrap_or_default(),
        accepted_with: None,
        refuse_seconds: Some(refuse_seconds(acceptance.refuse_seconds)),
    };
    let mut main = offer.with_status(status);
    if tasks.is_empty() {
        // Clients find the list in every accepted offer.
        field!(Offer, status?.launched).set(&mut main, Vec::new());
    }
    let joined = || OfferStatus {
        phase: OfferPhase::Accepted,
        accepted_with: Some(offer.name().to_owned()),
        ..OfferStatus::default()
    };
    let additional = accepted.additional.iter();
    let additional = additional.map(|other| other.with_status(joined()));
    additional.chain([main]).collect()
}

/// Checks that the offer is open.
///
/// # Errors
/// `OfferEnded`.
pub(crate) fn check_open(offer: &StoredOffer, now: Timestamp) -> Result<(), AcceptRefusal> {
    let expiry = offer.spec.expires_at.as_ref().map(|at| at.0);
    let text = if offer.phase != OfferPhase::Open {
        format!("the offer is {:?}, no longer Open", offer.phase)
    } else if metadata::is_deleting(&offer.object) {
        "the offer is being withdrawn".to_owned()
    } else if let Some(at) = expiry.filter(|at| *at <= now) {
        format!("the offer expired at {at}")
    } else {
        return Ok(());
    };
    Err(RefusalCause::OfferEnded.because(text))
}

/// Applies Mesos's default and maximum to `refuse_seconds`.
#[must_use]
pub(crate) fn refuse_seconds(requested: Option<f64>) -> f64 {
    match requested {
        Some(seconds) if seconds >= 0.0 => seconds.min(REFUSE_SECONDS_MAX),
        Some(_) | None => REFUSE_SECONDS_DEFAULT,
    }
}

/// Checks that the task is pending and that its restart backoff has passed.
pub(super) fn check_pending(
    task: &Value,
    spec: &TaskSpec,
    before: &TaskStatus,
    now: Timestamp,
) -> Result<(), AcceptRefusal> {
    let name = metadata::text(task, "name");
    accept::check_pending(name, metadata::is_deleting(task), spec, before, now)
}

/// Checks that every offer was made for the framework, or is shared with it.
fn check_acceptor(accepted: &AcceptedOffers<'_>, causes: &mut Vec<StatusCause>) {
    let acceptor = accepted.acceptor;
    let is_for = |StoredOffer { spec, .. }: &StoredOffer| {
        spec.framework == acceptor || spec.shared_with.iter().any(|other| other == acceptor)
    };
    if !is_for(accepted.offer) {
        let name = &accepted.offer.spec.framework;
        let text = format!("the offer is for framework {name:?}, and not shared with this one");
        causes.push(StatusCause::invalid("framework", &json!(acceptor), &text));
        return;
    }
    let additional = accepted.additional.iter().enumerate();
    for (n, offer) in additional.filter(|(_, offer)| !is_for(offer)) {
        let name = offer.name();
        let text = format!("{name:?}: it belongs to another framework");
        causes.push(StatusCause::invalid_because(format!("offers[{n}]"), text));
    }
}

fn check_tasks(accepted: &AcceptedOffers<'_>, tasks: &[TaskToBind], causes: &mut Vec<StatusCause>) {
    let framework = accepted.acceptor;
    let pool = &accepted.offer.spec.pool;
    let mut uids = BTreeSet::new();
    for (n, TaskToBind { task, spec, .. }) in tasks.iter().enumerate() {
        if spec.framework != framework {
            let text = format!("the offer is for framework {framework:?}");
            let path = format!("tasks[{n}].spec.framework");
            causes.push(StatusCause::invalid(path, &json!(spec.framework), &text));
        }
        let named = task["metadata"]["annotations"][POOL_ANNOTATION].as_str();
        if let Err(refusal) = accept::check_pool(spec, named, pool) {
            causes.push(invalid_cause(&format!("tasks[{n}]."), &refusal));
        }
        if !uids.insert(metadata::text(task, "uid")) {
            let text = format!("Duplicate value: {:?}", metadata::text(task, "name"));
            causes.push(StatusCause::new(
                format!("tasks[{n}].name"),
                FieldErrorReason::Duplicate,
                text,
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use stoa_manifests::lifecycle;

    use super::super::placement::AGENT_FINALIZER;
    use super::*;

    fn now() -> Timestamp {
        "2026-01-01T00:00:10.25Z".parse().unwrap()
    }

    fn offer() -> Value {
        json!({"metadata": {"name": "o"}, "status": {"phase": "Open"}, "spec": {
            "framework": "f", "agent": "a1", "resources": {"cpus": "2", "mem": "1Gi", "ports": "100-110"},
            "pool": "p", "expiresAt": "2026-01-01T00:01:00.000000Z",
        }})
    }

    fn accept(offer: &Value, tasks: Vec<Value>) -> Result<BindResult, BindError> {
        let accepted = AcceptedOffers {
            converted: Default::default(),
            terms: &BTreeMap::new(),
            offer: &StoredOffer::decode(Arc::new(offer.clone())).unwrap(),
            additional: &[],
            acceptor: "f",
        };
        bind(&accepted, tasks, &|_| false, &Acceptance::default(), now())
    }

    fn task(name: &str, cpus: &str) -> Value {
        json!({"metadata": {"name": name, "uid": name, "generation": 1},
               "spec": {"framework": "f", "resources": {"cpus": cpus}},
               "status": {"state": "Pending", "attempt": 1, "waiting": {"summary": "x"}}})
    }

    #[test]
    fn binds() {
        let tasks = vec![task("x", "1.5"), task("y", "0.5")];
        let bound = accept(&offer(), tasks).unwrap();
        assert_eq!(bound.offers[0]["status"]["phase"], "Accepted");
        assert_eq!(
            bound.offers[0]["status"]["launched"][1],
            json!({"name": "y", "uid": "y", "attempt": 1})
        );
        let task = &bound.tasks[0];
        assert_eq!(task["spec"]["agent"], "a1");
        assert_eq!(task["status"]["state"], "Staging");
        assert_eq!(task["status"]["boundAt"], "2026-01-01T00:00:10.250000Z");
        assert!(task["status"].get("waiting").is_none());
        assert_eq!(
            task["status"]["process"]["resources"],
            json!({"cpus": "1.5"})
        );
        assert_eq!(task["status"]["process"]["since"], 1);
        assert_eq!(task["metadata"]["finalizers"], json!([AGENT_FINALIZER]));
        assert_eq!(task["metadata"]["generation"], 2);
    }

    #[test]
    fn unknown_fields_and_the_place_in_the_queue_stay() {
        let mut offer = offer();
        let mut task = task("x", "1");
        offer["spec"]["newer"] = 1.into();
        task["spec"]["newer"] = 2.into();
        task["status"]["queuedAt"] = "2026-01-01T00:00:01.000100Z".into();
        let bound = accept(&offer, vec![task.clone()]).unwrap();
        assert_eq!(bound.offers[0]["spec"], offer["spec"]);
        assert_eq!(bound.tasks[0]["spec"]["newer"], 2);
        let status = &bound.tasks[0]["status"];
        assert_eq!(status["queuedAt"], task["status"]["queuedAt"]);
        assert_eq!(
            status["conditions"][0]["lastTransitionTime"],
            "2026-01-01T00:00:10Z"
        );
    }

    #[test]
    fn a_run_records_the_spec_it_was_started_from() {
        let read = |task: &Value| -> (TaskSpec, TaskStatus) {
            let spec = task["spec"].clone();
            let status = task["status"].clone();
            let spec = serde_json::from_value(spec).unwrap();
            (spec, serde_json::from_value(status).unwrap())
        };
        let accept = |task| accept(&offer(), vec![task]);
        let mut bound = accept(task("x", "1")).unwrap().tasks.remove(0);
        let (mut spec, status) = read(&bound);
        assert!(!lifecycle::is_outdated(&spec, &status));
        spec.command = vec!["other".to_owned()];
        assert!(lifecycle::is_outdated(&spec, &status));
        // The next run with the same spec continues the count from the first.
        bound["status"]["state"] = "Pending".into();
        bound["status"]["attempt"] = 2.into();
        let again = accept(bound).unwrap().tasks.remove(0);
        assert_eq!(read(&again).1.process, status.process);
    }

    #[test]
    fn a_backoff_from_a_fast_clock_is_ignored() {
        for (until, waits) in [
            ("2026-01-01T00:00:10Z", false),
            ("2026-01-01T00:00:12Z", true),
            ("2026-01-01T02:00:10Z", false),
        ] {
            let mut task = task("x", "1");
            task["status"]["notBefore"] = until.into();
            let bound = accept(&offer(), vec![task]);
            assert_eq!(bound.is_err(), waits, "{until}");
        }
    }

    #[test]
    fn rejects_invalid_accepts() {
        let with = |path: &str, value: Value, mut object: Value| {
            let (parent, key) = path.rsplit_once('/').unwrap();
            object.pointer_mut(parent).unwrap()[key] = value;
            object
        };
        for (offer, tasks, stale) in [
            (
                with("/status/phase", "Accepted".into(), offer()),
                vec![],
                true,
            ),
            (
                with("/spec/expiresAt", "2026-01-01T00:00:10Z".into(), offer()),
                vec![],
                true,
            ),
            (
                offer(),
                vec![with("/status/state", "Running".into(), task("x", "1"))],
                true,
            ),
            (
                offer(),
                vec![with(
                    "/status/notBefore",
                    "2026-01-01T00:00:11Z".into(),
                    task("x", "1"),
                )],
                true,
            ),
            (
                offer(),
                vec![with("/spec/killed", true.into(), task("x", "1"))],
                true,
            ),
            (offer(), vec![task("x", "1"), task("x", "1")], false),
            (
                offer(),
                vec![with("/spec/framework", "g".into(), task("x", "1"))],
                false,
            ),
            (
                offer(),
                vec![with(
                    "/spec/resources",
                    json!({"cpus": "-1"}),
                    task("x", "1"),
                )],
                false,
            ),
        ] {
            let refusal = accept(&offer, tasks).unwrap_err();
            assert_eq!(matches!(refusal, BindError::Stale(_)), stale, "{refusal:?}");
        }
    }
}

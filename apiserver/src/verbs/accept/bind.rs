//! Computes the binding of tasks to an offer's agent.

use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::Timestamp;
use manifests::kinds::{Acceptance, TaskSpec, TaskStatus};
use manifests::lifecycle;
use manifests::ports::TaskAllocation;
use manifests::resources::Resources;
use objects::metadata;
use objects::status::StatusCause;
use serde::Deserialize;
use serde_json::{Value, json};

use super::fit;
use super::placement::TaskPlacement;

/// The default `refuse_seconds` of the offer filter, as in Mesos.
const REFUSE_SECONDS_DEFAULT: f64 = 5.0;

/// The maximum `refuse_seconds`: 365 days, as in Mesos.
const REFUSE_SECONDS_MAX: f64 = 31_536_000.0;

/// The offers that a framework accepts, and the executors on their agent.
#[derive(Clone, Debug)]
pub(crate) struct AcceptedOffers<'a> {
    /// The offer that the request is about.
    pub offer: &'a Value,
    /// The offers that are accepted with it.
    pub additional: &'a [Arc<Value>],
    /// Executors that run on the agent already.
    pub executors: BTreeSet<String>,
    /// What Reservations and Volumes take from the offers.
    pub converted: super::conversion::ConvertedResources,
}

/// Offers and tasks after the binding.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct BindResult {
    /// The accepted offers. The one that lists the tasks is last, so that a watcher has seen all
    /// the others by then.
    pub offers: Vec<Value>,
    /// The tasks in state Staging, in the order of the request.
    pub tasks: Vec<Value>,
}

/// Why nothing is bound.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BindError {
    /// Offers or tasks have changed since the caller read them.
    Stale(String),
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
    pub(super) fn name(&self) -> &str {
        metadata::text(&self.task, "name")
    }
}

/// Binds the tasks to the offer's agent.
///
/// # Errors
/// An offer is not open, a task is not pending, or the tasks do not fit.
pub(crate) fn bind(
    accepted: &AcceptedOffers<'_>,
    tasks: Vec<Value>,
    acceptance: &Acceptance,
    now: Timestamp,
) -> Result<BindResult, BindError> {
    check_open(accepted.offer, now)?;
    for (n, offer) in accepted.additional.iter().enumerate() {
        check_open(offer, now).map_err(|refusal| refusal.for_offer(n))?;
    }
    let tasks = tasks.into_iter().enumerate();
    let tasks = tasks.map(|(n, task)| candidate(n, task));
    let tasks: Vec<TaskToBind> = tasks.collect::<Result<_, _>>()?;
    for TaskToBind { task, spec, before } in &tasks {
        check_pending(task, spec, before, now)?;
    }
    let mut causes = Vec::new();
    let offered_resources = fit::offered_total(accepted, &mut causes);
    let taker = acceptor(accepted.offer, acceptance);
    check_acceptor(accepted, taker, &mut causes);
    check_tasks(taker, &tasks, &mut causes);
    let converted = &accepted.converted;
    let available = offered_resources
        .checked_add(&converted.freed)
        .unwrap_or_default();
    let available = available.saturating_sub(&converted.taken);
    let taken = fit::allocate(&available, &tasks, &accepted.executors, &mut causes);
    if !causes.is_empty() {
        return Err(BindError::Invalid(causes));
    }
    let mut tasks: Vec<Value> = tasks
        .into_iter()
        .zip(taken)
        .map(|(task, taken)| to_staging(task, &taken, accepted, now))
        .collect();
    for (task, wanted) in tasks.iter_mut().zip(&acceptance.tasks) {
        if let [only] = Vec::from_iter(wanted.reserved.keys()).as_slice() {
            task["spec"]["reservation"] = json!(only);
        }
        if !wanted.reserved.is_empty() {
            task["status"]["process"]["reserved"] = json!(wanted.reserved);
        }
    }
    let offers = mark_accepted(accepted, &offered_resources, &tasks, acceptance);
    Ok(BindResult { offers, tasks })
}

/// The framework that accepts: the one that the acceptance names, or else the one that the offer was made for.
#[must_use]
pub(crate) fn acceptor<'a>(offer: &'a Value, acceptance: &'a Acceptance) -> &'a str {
    let addressee = offer["spec"]["framework"].as_str().unwrap_or_default();
    acceptance.framework.as_deref().unwrap_or(addressee)
}

impl BindError {
    /// Attributes the error to the n-th additional offer.
    fn for_offer(self, n: usize) -> Self {
        match self {
            Self::Stale(text) => Self::Stale(format!("offers[{n}]: {text}")),
            Self::Invalid(causes) => Self::Invalid(causes),
        }
    }
}

/// Returns the offers with their status set to Accepted.
fn mark_accepted(
    accepted: &AcceptedOffers<'_>,
    offered_resources: &Resources,
    tasks: &[Value],
    acceptance: &Acceptance,
) -> Vec<Value> {
    let name = metadata::text(accepted.offer, "name");
    let additional = accepted.additional.iter().map(|offer| {
        let mut offer = Value::clone(offer);
        offer["status"] = json!({"phase": "Accepted", "acceptedWith": name});
        offer
    });
    let mut offers: Vec<Value> = additional.collect();
    let launched: Vec<Value> = tasks.iter().map(launched_entry).collect();
    let mut offer = accepted.offer.clone();
    offer["status"] = json!({
        "phase": "Accepted", "launched": launched,
        "refuseSeconds": refuse_seconds(acceptance.refuse_seconds),
    });
    let taker = acceptor(accepted.offer, acceptance);
    if offer["spec"]["framework"] != taker {
        offer["status"]["acceptedBy"] = taker.into();
    }
    if !accepted.converted.conversions.is_empty() {
        offer["status"]["conversions"] = json!(accepted.converted.conversions);
    }
    if !offers.is_empty() {
        offer["status"]["accepted"] = json!(offered_resources.to_list());
    }
    offers.push(offer);
    offers
}

/// Checks that the offer is open.
///
/// # Errors
/// `Stale`.
pub(crate) fn check_open(offer: &Value, now: Timestamp) -> Result<(), BindError> {
    let phase = offer
        .pointer("/status/phase")
        .and_then(Value::as_str)
        .unwrap_or("Open");
    if phase != "Open" {
        return Err(BindError::Stale(format!(
            "the offer is {phase}, no longer Open"
        )));
    }
    if metadata::is_deleting(offer) {
        return Err(BindError::Stale("the offer is being withdrawn".to_owned()));
    }
    let expires = offer.pointer("/spec/expiresAt").and_then(Value::as_str);
    match expires.map(str::parse::<Timestamp>) {
        Some(Ok(at)) if at <= now => Err(BindError::Stale(format!("the offer expired at {at}"))),
        Some(Ok(_) | Err(_)) | None => Ok(()),
    }
}

/// Applies Mesos's default and maximum to `refuse_seconds`.
#[must_use]
pub(crate) fn refuse_seconds(requested: Option<f64>) -> f64 {
    match requested {
        Some(seconds) if seconds >= 0.0 => seconds.min(REFUSE_SECONDS_MAX),
        Some(_) | None => REFUSE_SECONDS_DEFAULT,
    }
}

fn candidate(n: usize, task: Value) -> Result<TaskToBind, BindError> {
    let spec = TaskSpec::deserialize(&task["spec"]).map_err(|error| {
        let text = format!("Invalid value: {error}");
        BindError::Invalid(vec![StatusCause::new(format!("tasks[{n}].spec"), text)])
    })?;
    // Only what binding needs: this is the hot path.
    let status = &task["status"];
    let attempt = status["attempt"].as_u64().unwrap_or(0);
    let before = TaskStatus {
        attempt: u32::try_from(attempt).unwrap_or(u32::MAX),
        not_before: Option::deserialize(&status["notBefore"]).unwrap_or_default(),
        process: Option::deserialize(&status["process"]).unwrap_or_default(),
        ..TaskStatus::default()
    };
    Ok(TaskToBind { task, spec, before })
}

/// Checks that the task is pending and that its restart backoff has passed.
pub(super) fn check_pending(
    task: &Value,
    spec: &TaskSpec,
    before: &TaskStatus,
    now: Timestamp,
) -> Result<(), BindError> {
    let name = metadata::text(task, "name");
    let word = |path: &str| task.pointer(path).and_then(Value::as_str);
    let state = word("/status/state").unwrap_or("Pending");
    let stale = |text: String| Err(BindError::Stale(format!("task {name} {text}")));
    if state != "Pending" {
        return stale(format!("is {state}, not Pending"));
    }
    if metadata::is_deleting(task) || spec.killed {
        return stale("is being killed or deleted".to_owned());
    }
    let now_ms = u64::try_from(now.as_millisecond()).unwrap_or(0);
    match &before.not_before {
        // A backoff longer than the task's policy allows comes from a wrong clock, and is ignored.
        Some(at) if at.0 > now && lifecycle::overlong_backoff(spec, before, now_ms).is_none() => {
            stale(format!("waits until {} before its next run", at.0))
        }
        Some(_) | None => Ok(()),
    }
}

/// Checks that every offer was made for the framework, or is shared with it.
fn check_acceptor(accepted: &AcceptedOffers<'_>, acceptor: &str, causes: &mut Vec<StatusCause>) {
    let is_for = |offer: &Value| {
        let spec = &offer["spec"];
        let mut others = spec["sharedWith"].as_array().into_iter().flatten();
        spec["framework"] == acceptor || others.any(|other| other == acceptor)
    };
    if !is_for(accepted.offer) {
        let addressee = &accepted.offer["spec"]["framework"];
        let text = format!("the offer is for framework {addressee}, and not shared with this one");
        causes.push(StatusCause::invalid("framework", &json!(acceptor), &text));
        return;
    }
    let additional = accepted.additional.iter().enumerate();
    for (n, offer) in additional.filter(|(_, offer)| !is_for(offer)) {
        let name = metadata::text(offer, "name");
        let text = format!("Invalid value: {name:?}: it belongs to another framework");
        causes.push(StatusCause::new(format!("offers[{n}]"), text));
    }
}

fn check_tasks(framework: &str, tasks: &[TaskToBind], causes: &mut Vec<StatusCause>) {
    let mut uids = BTreeSet::new();
    for (n, TaskToBind { task, .. }) in tasks.iter().enumerate() {
        let own = &task["spec"]["framework"];
        if own != framework {
            let text = format!("the offer is for framework {framework:?}");
            causes.push(StatusCause::invalid(
                format!("tasks[{n}].spec.framework"),
                own,
                &text,
            ));
        }
        if !uids.insert(metadata::text(task, "uid")) {
            let text = format!("Duplicate value: {:?}", metadata::text(task, "name"));
            causes.push(StatusCause::new(format!("tasks[{n}].name"), text));
        }
    }
}

/// Pending → Staging.
fn to_staging(
    candidate: TaskToBind,
    allocation: &TaskAllocation,
    accepted: &AcceptedOffers<'_>,
    now: Timestamp,
) -> Value {
    let TaskToBind { task, spec, before } = candidate;
    let offered = &accepted.offer["spec"];
    let placement = TaskPlacement {
        agent: &offered["agent"],
        reservation: offered.get("reservation").filter(|name| !name.is_null()),
        pool: offered.get("pool"),
        reason: "OfferAccepted",
        allocation,
    };
    placement.bind(task, &spec, &before, now)
}

fn launched_entry(task: &Value) -> Value {
    json!({
        "name": metadata::text(task, "name"), "uid": metadata::text(task, "uid"),
        "attempt": task["status"]["attempt"],
    })
}

#[cfg(test)]
mod tests {
    use super::super::placement::AGENT_FINALIZER;
    use super::*;

    fn now() -> Timestamp {
        "2026-01-01T00:00:10.25Z".parse().unwrap()
    }

    fn offer() -> Value {
        json!({"metadata": {"name": "o"}, "status": {"phase": "Open"}, "spec": {
            "framework": "f", "agent": "a1", "resources": {"cpus": "2", "mem": "1Gi", "ports": "100-110"},
            "expiresAt": "2026-01-01T00:01:00.000000Z",
        }})
    }

    fn accept(offer: &Value, tasks: Vec<Value>) -> Result<BindResult, BindError> {
        let accepted = AcceptedOffers {
            converted: Default::default(),
            offer,
            additional: &[],
            executors: BTreeSet::new(),
        };
        bind(&accepted, tasks, &Acceptance::default(), now())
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
    fn a_run_records_the_spec_it_was_started_from() {
        let read = |task: &Value| -> (TaskSpec, TaskStatus) {
            let (spec, status) = (task["spec"].clone(), task["status"].clone());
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
            (offer(), vec![task("x", "2.001")], false),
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
                    json!({"ports": "111"}),
                    task("x", "1"),
                )],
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

//! The finalizer and the status of an AgentGroup.

use serde_json::json;
use stoa_manifests::bundle::TransactionOperation;
use stoa_manifests::condition::{self, Condition};
use stoa_manifests::kinds::AgentPhase;
use stoa_manifests::kinds::agent_group::{AgentGroupStatus, HOST_FINALIZER, HostProvisioning};

use super::group::{GroupBlocker, GroupView, MemberStage};
use super::notes::lender_note;
use super::other_finalizers;
use super::plan::GroupOutcome;
use super::template::ARCHITECTURE_LABEL;
use crate::model::ObjectName;
use crate::object_cache::object_ref;
use crate::time::UnixMillis;
use crate::txn;

/// The stages that `status.stopping` counts.
const STOPPING: [MemberStage; 3] = [
    MemberStage::Ending,
    MemberStage::Failed,
    MemberStage::Stopping,
];

/// A condition's reason and message.
type Finding = (String, String);

/// Returns the write that the group needs, if any. `added` agents are requested in this pass.
pub(super) fn group_write(
    view: &GroupView<'_>,
    (outcome, mismatched): (&GroupOutcome, Option<&ObjectName>),
    added: usize,
    now: UnixMillis,
) -> Option<TransactionOperation> {
    let group = view.group?;
    let about = object_ref(group);
    let meta = &group.meta;
    let mut finalizers = other_finalizers(&meta.finalizers);
    let own = HOST_FINALIZER.to_owned();
    let has_own = finalizers.len() < meta.finalizers.len();
    if meta.deleting == has_own && (!meta.deleting || view.state.size() == 0) {
        finalizers.extend((!meta.deleting).then_some(&own));
        let mut metadata = txn::preconditions(meta);
        metadata["finalizers"] = json!(finalizers);
        return Some(txn::patch_object(&about, json!({ "metadata": metadata })));
    }
    // The provisioners write the leases.
    let stored = AgentGroupStatus {
        provisioner: None,
        standby: None,
        ..group.object.status.clone().unwrap_or_default()
    };
    let wanted = status(view, &stored, (outcome, added), mismatched, now);
    let body =
        || json!({ "metadata": { "uid": meta.uid }, "status": txn::merge_patch(&stored, &wanted) });
    (wanted != stored).then(|| txn::patch_object_status(&about, body()))
}

fn status(
    view: &GroupView<'_>,
    stored: &AgentGroupStatus,
    (outcome, added): (&GroupOutcome, usize),
    mismatched: Option<&ObjectName>,
    now: UnixMillis,
) -> AgentGroupStatus {
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let ready = view
        .members
        .iter()
        .filter(|(agent, stage)| *stage == MemberStage::Registered && agent.is_ready());
    let problem = problem(view)
        .or(mismatched.map(mismatch))
        .or_else(|| unreachable(view));
    let limit = limit(view, outcome);
    let reason = problem
        .as_ref()
        .or(limit.as_ref())
        .map_or("Ready", |(reason, _)| reason);
    let mut status = AgentGroupStatus {
        agents: count(view.state.size() + added),
        ready: count(ready.count()),
        starting: count(view.count(MemberStage::Starting) + added),
        stopping: count(STOPPING.map(|stage| view.count(stage)).iter().sum()),
        reason: Some(reason.to_owned()),
        backoff: view.state.backoff.clone(),
        architecture: architecture(view).or(stored.architecture.as_ref()).cloned(),
        ..stored.clone()
    };
    let holder = view.leases[0].map_or("", |lease| &lease.holder);
    let running = (
        "Provisioning".to_owned(),
        format!("provisioner {holder} starts and stops its hosts"),
    );
    let unlimited = (
        "NotLimited".to_owned(),
        "no work waits for more agents than it can start".to_owned(),
    );
    for (kind, is_true, finding) in [
        ("Ready", problem.is_none(), problem.or(Some(running))),
        ("ScalingLimited", limit.is_some(), limit.or(Some(unlimited))),
        ("Standby", true, standby(view)),
        ("DuplicateHost", true, duplicate(view)),
    ] {
        let Some((reason, message)) = finding else {
            status.conditions.retain(|condition| condition.kind != kind);
            continue;
        };
        let wanted = Condition {
            kind: kind.to_owned(),
            status: if is_true { "True" } else { "False" }.to_owned(),
            reason: Some(reason),
            message: Some(message),
            last_transition_time: Some(txn::condition_time(now)),
        };
        condition::set(&mut status.conditions, wanted);
    }
    status
}

fn architecture<'a>(view: &GroupView<'a>) -> Option<&'a String> {
    let known = view.members.iter().filter_map(|(agent, _)| {
        Some((
            agent.meta.created_at,
            agent.attributes.get(ARCHITECTURE_LABEL)?,
        ))
    });
    Some(known.max()?.1)
}

/// Says what the group does about its unreachable hosts.
fn unreachable(view: &GroupView<'_>) -> Option<Finding> {
    let mut members = view.members.iter().map(|(agent, _)| agent);
    let agent =
        members.find(|agent| agent.phase == AgentPhase::Unreachable && !agent.meta.deleting)?;
    let when = match view.held_by {
        Some(cause) => format!("nothing is replaced for now, because {}", cause.describe()),
        None => "its host is stopped once no task waits for it, unless it has a volume".to_owned(),
    };
    let remedy = if view.checks_hosts() {
        "its provider has not reported its end"
    } else {
        "`stoa provision --status` would notice an ended host at once"
    };
    let name = &agent.name;
    let text = format!(
        "agent {name} is unreachable; {when}; {remedy}; `stoa delete agent {name}` stops it now"
    );
    Some(("HostUnreachable".to_owned(), text))
}

/// Returns why hosts cannot be started or stopped.
fn problem(view: &GroupView<'_>) -> Option<Finding> {
    let finding = |reason: &str, message| Some((reason.to_owned(), message));
    let Some(lease) = view.leases[0] else {
        let text = format!(
            "nothing starts or stops its hosts; run `stoa provision {}` with --start and --stop, or with --lender",
            view.name
        );
        return finding("NoProvisioner", text);
    };
    if let Some(error) = &lease.lender_error {
        return finding(
            "LenderUnreachable",
            format!("the provisioner cannot use the lender: {error}"),
        );
    }
    let hosts = view
        .members
        .iter()
        .filter_map(|(agent, _)| Some((&agent.name, agent.provisioning()?)));
    for (reason, what) in [
        (
            HostProvisioning::STOP_FAILED,
            "is not stopped yet, and that is tried again",
        ),
        (HostProvisioning::STATUS_FAILED, "may end unnoticed"),
    ] {
        if let Some((agent, host)) = hosts
            .clone()
            .find(|(_, host)| host.reason.as_deref() == Some(reason))
        {
            let error = host.message.as_deref().unwrap_or_default();
            return finding(reason, format!("the host of agent {agent} {what}: {error}"));
        }
    }
    if let Some(rejection) = &view.state.rejection {
        return finding(
            "AgentRejected",
            format!("the server rejects its new Agents: {rejection}"),
        );
    }
    // A failed start stands until another succeeds. A lender may take a host back at any time.
    let is_backing_off = matches!(view.blocker, Some(GroupBlocker::Backoff(_)));
    let backoff = view
        .state
        .backoff
        .as_ref()
        .filter(|backoff| is_backing_off || backoff.reason != HostProvisioning::HOST_ENDED)?;
    finding(&backoff.reason, backoff.message.clone())
}

fn mismatch(agent: &ObjectName) -> Finding {
    let text = format!(
        "agent {agent} is empty, and does not take waiting work that the template suits; it is kept so that no others are started for that work; make spec.template say what the hosts have, less their daemons"
    );
    ("TemplateMismatch".to_owned(), text)
}

/// Returns why work that suits the group waits for agents.
fn limit(view: &GroupView<'_>, outcome: &GroupOutcome) -> Option<Finding> {
    let mut hosts = view
        .members
        .iter()
        .filter(|(_, stage)| *stage == MemberStage::Starting)
        .filter_map(|(agent, _)| agent.provisioning());
    let waiting = hosts.find_map(|host| host.reason.clone().zip(host.message.as_ref()));
    if let Some((note, (reason, message))) = lender_note(view).zip(waiting)
        && view.blocker != Some(GroupBlocker::LenderUnreachable)
    {
        return Some((reason, format!("{note}: {message}")));
    }
    let text = format!(
        "work waits for more agents than its maximum of {}; raise spec.max",
        view.bounds.1
    );
    (outcome.has_unmet_demand && view.blocker.is_none()).then(|| ("AtMaximum".to_owned(), text))
}

fn standby(view: &GroupView<'_>) -> Option<Finding> {
    let text = format!(
        "provisioner {} waits to take over; it must be able to stop the same hosts",
        view.leases[1]?.holder
    );
    Some(("TwoProvisioners".to_owned(), text))
}

fn duplicate(view: &GroupView<'_>) -> Option<Finding> {
    let (agent, address) = view
        .members
        .iter()
        .find_map(|(agent, _)| Some((&agent.name, agent.provisioning()?.duplicate.as_ref()?)))?;
    let text = format!(
        "a second host, at {address}, has tried to join as agent {agent} and was refused; the stop command must stop every host of that name"
    );
    Some(("StartedTwice".to_owned(), text))
}

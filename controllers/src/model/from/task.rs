//! Converts a Task to its cached form.

pub(super) mod listed;

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use stoa_manifests::dependency::DependencyState;
use stoa_manifests::duration::Span;
use stoa_manifests::explain::Explanation;
use stoa_manifests::kinds::{self, AbilitySet, RestartPolicy};
use stoa_manifests::lifecycle;
use stoa_manifests::ports::{HostPortRequest, HostSocket};
use stoa_manifests::resources::{ResourceList, Resources};
use stoa_manifests::workload::INDEX_FAILURES_KEY;

use super::disruption::preemption_cost;
use super::{allows_consolidation, exact_resources, reserved_parts};
use crate::model::{
    Cacheable, CachedChoice, CachedMeta, CachedPodSettings, CachedRequeue, CachedRunTerms,
    CachedTask, Dependant, MesosAckState, ObjectKey, ObjectName, PlacementRules, RequeueCause,
    ShapeInterner, StartOutcome, TaskShape, WaitingLaunch,
};
use crate::time::UnixMillis;

/// Extracts a task's placement rules; most tasks have none. The task's labels are added to the
/// rules later, once it is known which labels affect placement.
fn placement_rules(key: &ObjectKey, spec: &mut kinds::TaskSpec) -> Option<Box<PlacementRules>> {
    let affinity = spec.affinity.take().map(|affinity| *affinity);
    let spread = std::mem::take(&mut spec.topology_spread_constraints);
    let tolerations = std::mem::take(&mut spec.tolerations);
    let reservation_affinity = spec.reservation_affinity.take();
    let any = affinity.is_some()
        || reservation_affinity.is_some()
        || !spread.is_empty()
        || !tolerations.is_empty()
        || spec.revocable;
    let mounted = spec
        .volumes
        .iter()
        .filter_map(|volume| volume.persistent.as_ref());
    let volumes: Vec<ObjectKey> = mounted.map(|volume| key.sibling(&volume.name)).collect();
    let critical = spec.pod.as_ref().is_some_and(|pod| pod.critical);
    let mut host_sockets = HostSocket::all_of(spec);
    if (host_sockets.iter()).all(|socket| *socket == HostSocket::tcp(socket.number)) {
        host_sockets.clear();
    }
    (any || critical || !volumes.is_empty() || !host_sockets.is_empty()).then(|| {
        Box::new(PlacementRules {
            affinity,
            spread,
            tolerations,
            revocable: spec.revocable,
            critical,
            host_sockets,
            volumes,
            reservation_affinity: reservation_affinity.map(|named| (key.namespace.clone(), *named)),
            ..PlacementRules::default()
        })
    })
}

/// Moves what placement depends on out of the spec.
fn shape(key: &ObjectKey, spec: &mut kinds::TaskSpec, resources: Resources) -> TaskShape {
    let network = spec.network.as_ref();
    TaskShape {
        id: 0,
        resources,
        ports: HostPortRequest::from_spec(spec),
        required_abilities: AbilitySet::required_by(spec),
        user: None,
        is_bridged: network.is_some_and(|network| network.mode == "Bridge"),
        constraints: std::mem::take(&mut spec.constraints),
        rules: placement_rules(key, spec),
    }
}

fn claim_references(volumes: &[kinds::Volume]) -> Vec<kinds::ClaimReference> {
    let volumes = volumes.iter();
    volumes
        .filter_map(|volume| volume.persistent_volume_claim.clone())
        .collect()
}

/// Returns a task's resources, or none and the reason why the request is invalid.
fn request(list: &ResourceList) -> (Resources, Option<String>) {
    match list.exact() {
        Ok(resources) => (resources, None),
        Err(problems) => (
            Resources::default(),
            problems.first().map(ToString::to_string),
        ),
    }
}

/// Returns what the current or last run is charged, unless that is what the spec requests.
fn bound_resources(spec: &kinds::TaskSpec, status: &kinds::TaskStatus) -> Option<Resources> {
    let run = status.process.as_ref()?;
    if run.revocable {
        Some(exact_resources(&run.resources).into_revocable())
    } else {
        (run.resources != spec.resources).then(|| exact_resources(&run.resources))
    }
}

fn runs_revocably(status: &kinds::TaskStatus) -> bool {
    let was_revocable = status.process.as_ref().is_some_and(|run| run.was_revocable);
    status.state.is_active() && (was_revocable || status.has_revocable_cpus())
}

fn requeue_cause(status: &kinds::TaskStatus) -> Option<RequeueCause> {
    if status.state != lifecycle::TaskState::Pending {
        return None;
    }
    match status.reason.as_deref()? {
        "Preempted" => Some(RequeueCause::Preemption),
        "Reclaimed" => Some(RequeueCause::Reclaim),
        "Drained" | "Moved" => Some(RequeueCause::Move),
        _ => None,
    }
}

fn requeue(status: &kinds::TaskStatus) -> Option<Box<CachedRequeue>> {
    let run = status.earlier_runs.last()?;
    Some(Box::new(CachedRequeue {
        ended_as: run.state,
        at: UnixMillis::from(run.requeued_at.as_ref()?),
        avoids_agents: !lifecycle::avoided_agents(status).is_empty(),
    }))
}

/// Keeps a pending task off the agents on which it could not start. As a part of its shape, this also
/// holds in preemptions and holds, and blocks no task that may go there.
fn avoid_agents(shape: &mut TaskShape, status: &kinds::TaskStatus) {
    let values = lifecycle::avoided_agents(status);
    if !values.is_empty() {
        shape.constraints.push(kinds::Constraint {
            attribute: "agent".to_owned(),
            operator: kinds::ConstraintOperator::NotIn,
            values,
        });
    }
}

fn start_outcome(spec: &kinds::TaskSpec, status: &kinds::TaskStatus) -> Option<StartOutcome> {
    let state = status.state;
    if state.is_terminal() && lifecycle::is_start_failure(status.reason.as_deref()) {
        let process = status.process.as_ref();
        let pilot_moves = spec.pilot.is_some() && process.is_some_and(|run| run.has_other_agent);
        return Some(if state == lifecycle::TaskState::Dropped || pilot_moves {
            StartOutcome::Refused
        } else {
            StartOutcome::Failed
        });
    }
    let has_started = match &spec.pilot {
        // A pilot runs before it has tried an index.
        Some(pilot) => pilot.recorded_rows > 0,
        None => {
            state == lifecycle::TaskState::Running
                || status.exit_code.is_some() && state.is_terminal()
        }
    };
    has_started.then_some(StartOutcome::Started)
}

fn choice(status: &kinds::TaskStatus) -> Option<Arc<CachedChoice>> {
    if status.state != lifecycle::TaskState::Pending {
        return None;
    }
    let choice = status.choice.as_ref()?;
    Some(Arc::new(CachedChoice {
        agent: choice.agent.as_str().into(),
        pool: choice.pool.as_deref().map(Into::into),
        may_preempt: choice.may_preempt,
        as_offer: choice.as_offer,
    }))
}

fn mesos_ack_state(status: &kinds::TaskStatus) -> MesosAckState {
    let finished = status.finished_at.as_ref();
    MesosAckState {
        all_acked: status.updates.is_empty(),
        finished_at: finished.map_or(UnixMillis::EPOCH, |time| UnixMillis::from_timestamp(time.0)),
    }
}

/// Returns the status of a waiting launch.
fn waiting_status(task: &kinds::Task) -> Option<&kinds::TaskStatus> {
    let status = task.spec.mesos.as_ref().and(task.status.as_ref())?;
    (status.state == lifecycle::TaskState::Pending && status.choice.is_some()).then_some(status)
}

fn waiting_launch(
    task: &kinds::Task,
    labels: &BTreeMap<String, String>,
) -> Option<Box<WaitingLaunch>> {
    let choice = waiting_status(task)?.choice.as_ref()?;
    // A task group has a label in a default executor, and otherwise the annotation `GROUP/INDEX/SIZE`.
    let labelled = labels.get("mesos.stoa.dev/group").map(String::as_str);
    let annotations = task.metadata.annotations.as_ref();
    let position = annotations.and_then(|all| all.get("mesos.stoa.dev/group-position"));
    Some(Box::new(WaitingLaunch {
        agent: choice.agent.as_str().into(),
        pool: choice.pool.as_deref()?.into(),
        group: labelled
            .or_else(|| position?.rsplitn(3, '/').nth(2))
            .map(Into::into),
        limits: exact_resources(&task.spec.limits),
    }))
}

/// Gives a waiting launch the ports and the kind of CPUs that its accept has decided on.
fn keep_accepted(shape: &mut TaskShape, key: &ObjectKey, task: &kinds::Task) {
    let status = waiting_status(task);
    let Some(run) = status.and_then(|status| status.process.as_ref()) else {
        return;
    };
    shape.ports = HostPortRequest::default();
    (shape.resources).set_ports(exact_resources(&run.resources).ports().clone());
    if run.revocable {
        shape.resources = std::mem::take(&mut shape.resources).into_revocable();
    }
    // The tasks of an executor use its address.
    shape.is_bridged &= executor(key, &task.spec).is_none_or(|name| name == key.name);
}

fn executor(key: &ObjectKey, spec: &kinds::TaskSpec) -> Option<ObjectName> {
    let own = spec.mesos.as_ref()?.executor.as_ref().map(|_| &*key.name);
    let name = own.or(spec.executor.as_deref()).or(spec.mesos_parent());
    name.map(Into::into)
}

/// No Framework has a `/` in its name, but the placeholder of a reservation does, and no task may join
/// its queue.
fn framework_key(task: &ObjectKey, name: &str) -> ObjectKey {
    if name.contains('/') {
        task.sibling(&name.replace('/', "%2F"))
    } else {
        task.sibling(name)
    }
}

fn max_run_time(task: &kinds::Task) -> Option<Span> {
    let of_pod = task.spec.pod.as_ref().and_then(|pod| pod.active_deadline);
    let limits = task.run_time_limit().into_iter().chain(of_pod);
    limits.min()
}

fn run_terms(spec: &kinds::TaskSpec, status: &kinds::TaskStatus) -> Option<Box<CachedRunTerms>> {
    if !status.state.is_active() {
        return None;
    }

    let run = status.process.as_ref()?;
    let until = run.backfill_until.as_ref();
    let grace_max = run
        .max_grace_period
        .filter(|max| *max != spec.grace_period());
    let wanted = spec.own_time_limit().or(spec.job_deadline());
    let terms = CachedRunTerms {
        backfill_until: until.map(|time| UnixMillis::from_timestamp(time.0)),
        price_millionths: run.price_millionths.unwrap_or(0).max(0),
        is_price_lost: run.price_millionths.is_none() && is_adopted(status),
        grace_max,
        wanted_limit: wanted.filter(|wanted| run.max_run_time.is_some_and(|limit| limit < *wanted)),
    };
    (terms != CachedRunTerms::default()).then(|| Box::new(terms))
}

/// Whether the run was bound from an agent's inventory, and not by the allocator.
fn is_adopted(status: &kinds::TaskStatus) -> bool {
    status.conditions.iter().any(|condition| {
        condition.kind == "Scheduled" && condition.reason.as_deref() == Some("Adopted")
    })
}

/// Returns the end of the task's backoff, or else when its last dependency was met.
fn not_before(status: &kinds::TaskStatus, now: UnixMillis) -> UnixMillis {
    let conditions = status.conditions.iter();
    let met =
        conditions.filter(|condition| DependencyState::of(condition) == Some(DependencyState::Met));
    let met = met
        .filter_map(|condition| condition.last_transition_time.as_ref())
        .max();
    let met_at = met.map_or(UnixMillis::EPOCH, |time| {
        UnixMillis::from_timestamp(time.0).min(now)
    });
    let backoff = status.not_before.as_ref();
    backoff.map_or(met_at, |time| UnixMillis::from_timestamp(time.0))
}

fn pod_settings(pod: &kinds::PodSettings, status: &kinds::TaskStatus) -> Box<CachedPodSettings> {
    Box::new(CachedPodSettings {
        uid: pod.uid.clone(),
        gated: pod.gated,
        is_scheduled_by_other: pod.scheduled_by_other,
        rank: pod.rank,
        job_deadline: pod.job_deadline,
        finished_us: status.finished_at.as_ref().map(|at| at.0.as_microsecond()),
        replaced_by: pod.replaced_by.as_deref().map(Into::into),
        restarts: pod.restart_policy != RestartPolicy::Never,
        gang_size: pod.gang.as_ref().map(|gang| gang.size as usize),
        pod_group: pod
            .gang
            .as_ref()
            .and_then(|gang| Some(gang.pod_group.as_deref()?.into())),
    })
}

/// Returns the key of the task's group, and gives the task the group's topology. A gang of Pods is
/// indexed like a group, under a name that no TaskGroup can have.
fn join_group(
    key: &ObjectKey,
    metadata: &mut ObjectMeta,
    spec: &mut kinds::TaskSpec,
) -> Option<ObjectKey> {
    let gang = spec.pod.as_ref().and_then(|pod| pod.gang.as_ref());
    let gang = gang.map(|gang| format!("gang/{}", gang.name));
    let name = gang.or_else(|| spec.group.clone());
    super::topology::add_affinity(metadata, spec, name.as_deref());
    Some(key.sibling(&name?))
}

/// A pilot never restarts, but another takes over its indexes, unless their script forbids that.
fn restarts(spec: &kinds::TaskSpec) -> bool {
    if spec.pilot.is_some() {
        return spec.script().and_then(|script| script.requeue) != Some(false);
    }
    spec.restart_policy != RestartPolicy::Never
}

fn grace(spec: &kinds::TaskSpec) -> Option<Span> {
    spec.kill_policy.as_ref()?.grace_period
}

fn ended_at(status: &kinds::TaskStatus, now: UnixMillis) -> UnixMillis {
    if !status.state.is_terminal() {
        return UnixMillis::EPOCH;
    }
    UnixMillis::from_ms(lifecycle::ended_ms(status, now.ms()))
}

fn started_at(status: &kinds::TaskStatus, now: UnixMillis) -> UnixMillis {
    // The agent's clock may be behind. No run starts before its binding, which a server has dated.
    let started = status.started_at.as_ref().max(status.bound_at.as_ref());
    started.map_or(now, |time| UnixMillis::from_timestamp(time.0).min(now))
}

/// The server removes a Pod's task itself, so the garbage collector must not see that owner.
fn hide_pod_owner(metadata: &mut ObjectMeta, spec: &kinds::TaskSpec) {
    if spec.pod.is_some() && !stoa_manifests::derived::is_run_record(metadata) {
        metadata.owner_references = None;
    }
}

/// The parts of a cached task that the tasks of one workload have in common.
#[derive(Clone, Debug)]
struct CommonTaskParts {
    group: Option<ObjectKey>,
    labels: Arc<BTreeMap<String, String>>,
    shape: Arc<TaskShape>,
    request_error: Option<String>,
}

/// A pilot holds no index when it is placed, so an annotation says whether it is for a retry.
fn is_retry_pilot(task: &kinds::Task) -> bool {
    let annotations = task.metadata.annotations.as_ref();
    task.spec.pilot.is_some() && annotations.is_some_and(|all| all.contains_key(INDEX_FAILURES_KEY))
}

impl CommonTaskParts {
    /// Moves the parts out of the task. They must not depend on the varying fields of `listed.rs`.
    fn take(task: &mut kinds::Task) -> Self {
        let spec = &mut task.spec;
        let status = task.status.get_or_insert_default();
        let key = ObjectKey::from_metadata(&task.metadata);
        let (resources, request_error) = request(&spec.resources);
        spec.revocable |= runs_revocably(status);
        hide_pod_owner(&mut task.metadata, spec);
        let group = join_group(&key, &mut task.metadata, spec);
        let mut shape = shape(&key, spec, resources);
        avoid_agents(&mut shape, status);
        keep_accepted(&mut shape, &key, task);
        if task.spec.pod.is_none() && task.spec.mesos.is_none() {
            shape.user = task.user().map(Into::into);
        }
        if let Some(mut gpus) = kinds::gpu::GpuDemand::of(task, &shape.resources) {
            gpus.is_retry |= is_retry_pilot(task);
            shape.rules.get_or_insert_default().gpus = Some(gpus);
        }
        Self {
            group,
            labels: Arc::new(task.metadata.labels.take().unwrap_or_default()),
            shape: Arc::new(shape),
            request_error,
        }
    }
}

impl CachedTask {
    /// Parses a task from which `common` has been taken.
    fn from_parts(kind: &kinds::Task, common: CommonTaskParts, now: UnixMillis) -> Self {
        let spec = &kind.spec;
        let status = kind
            .status
            .as_ref()
            .expect("taking the parts adds a status");
        let key = ObjectKey::from_metadata(&kind.metadata);
        // For an active task, the agent decides whether the run is outdated.
        let idle = !status.state.is_active() && status.process.is_some();
        let retry_at = lifecycle::should_retry(spec, status, now.ms()).map(UnixMillis::from_ms);
        let reserved = reserved_parts(status.process.iter().flat_map(|run| &run.reserved));
        let reservation = if reserved.is_empty() {
            spec.reservation.as_deref()
        } else {
            None
        };
        Self {
            max_run_time: max_run_time(kind),
            terms: run_terms(spec, status),
            dependant: Dependant::of_task(&kind.metadata, spec, status),
            not_before: not_before(status, now),
            bound_at: status
                .bound_at
                .as_ref()
                .map_or(UnixMillis::EPOCH, UnixMillis::from),
            requeue: requeue(status),
            started_at: started_at(status, now),
            mesos: spec.mesos.as_ref().map(|_| mesos_ack_state(status)),
            is_service: spec.is_service(),
            pod: spec.pod.as_deref().map(|pod| pod_settings(pod, status)),
            never_preempts: spec.pod.as_ref().is_some_and(|pod| pod.never_preempts),
            choice: choice(status),
            is_guess: false,
            preemption_cost: preemption_cost(&kind.metadata),
            allows_consolidation: allows_consolidation(&kind.metadata),
            waiting_launch: waiting_launch(kind, &common.labels),
            executor: executor(&key, spec),
            requeued_by: requeue_cause(status),
            retries_now: retry_at.is_some_and(|at| at <= now)
                && kind.metadata.deletion_timestamp.is_none(),
            bound_resources: bound_resources(spec, status),
            outdated: idle && lifecycle::is_outdated(spec, status),
            retry_at,
            unreachable_timeout: lifecycle::UnreachableTimeout::from_spec(spec),
            waits_for_agent: spec.unreachable.as_ref().is_some_and(|policy| policy.wait),
            grace: grace(spec),
            retry_base_attempt: lifecycle::retry_count_start(status),
            capped_backoff_end: lifecycle::overlong_backoff(spec, status, now.ms())
                .map(UnixMillis::from_ms),
            meta: CachedMeta::from_metadata(&kind.metadata),
            framework: framework_key(&key, &spec.framework),
            shape: common.shape,
            claims: claim_references(&spec.volumes),
            new_volume_disk: Default::default(),
            queued_us: kind.queued_us(),
            priority: spec.priority,
            bid: spec.bid.unwrap_or(0.0),
            expected_duration: spec.expected_duration,
            ttl: spec.ttl_after_finished,
            ended_at: ended_at(status, now),
            labels: common.labels,
            restarts: restarts(spec),
            is_pilot: spec.pilot.is_some(),
            has_process_status: status.process.is_some(),
            ready: status.ready != Some(false),
            eviction: status.eviction.clone(),
            group: common.group,
            agent: spec.agent.as_deref().map(Into::into),
            reservation: reservation.and_then(ObjectKey::parse),
            reserved,
            pool: spec.pool.as_deref().map(Into::into),
            state: status.state,
            attempt: status.attempt,
            killed: spec.killed,
            explanation_hash: status.waiting.as_ref().map(Explanation::fingerprint),
            request_error: common.request_error,
            status_text: status.message.as_ref().or(status.reason.as_ref()).cloned(),
            start: start_outcome(spec, status),
            exit_code: status.exit_code,
            host_account: spec.host_account().map(Into::into),
            missing_account: status.missing_account().map(Into::into),
            key,
        }
    }
}

impl Cacheable for CachedTask {
    type Kind = kinds::Task;

    fn parse(mut kind: kinds::Task, now: UnixMillis) -> Self {
        let common = CommonTaskParts::take(&mut kind);
        Self::from_parts(&kind, common, now)
    }

    fn intern(&mut self, known: Option<&Self>, shapes: &mut ShapeInterner) {
        shapes.intern_task(self, known);
        // A task that terminated long ago and is retried only because it was just edited does not
        // keep its resources: other tasks may have taken them.
        self.retries_now &= known.is_some_and(|known| {
            known.meta.uid == self.meta.uid && (known.is_active() || known.retries_now)
        });
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::object_cache::{KindCache, ListWatchEvent};

    #[test]
    fn only_a_just_terminated_task_keeps_its_resources() {
        for (states, keeps) in [
            (vec!["Running", "Killed"], true),
            (vec!["Running", "Killed", "Killed"], true),
            (vec!["Killed"], false),
            (vec!["Pending", "Killed"], false),
        ] {
            let mut cache = KindCache::<CachedTask>::default();
            let mut shapes = ShapeInterner::default();
            for state in &states {
                let task = json!({
                    "apiVersion": "stoa.dev/v1", "kind": "Task",
                    "metadata": { "name": "t", "namespace": "n", "uid": "u" },
                    "spec": { "framework": "f", "agent": "a", "command": ["true"] },
                    "status": { "state": state, "reason": lifecycle::SPEC_CHANGED },
                });
                let task = serde_json::from_value(task).unwrap();
                ListWatchEvent::<stoa_manifests::kinds::Task>::Item(Box::new(task)).apply_to(
                    &mut cache,
                    &mut shapes,
                    UnixMillis::from_ms(9),
                );
            }
            let task = cache.iter().next().unwrap();
            assert_eq!(task.retries_now, keeps, "{states:?}");
        }
    }
}

//! Converts API objects to their cached form. Admission has already validated them; a value that is
//! still invalid affects only its own object.

use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use manifests::duration::Span;
use manifests::explain::Explanation;
use manifests::kinds::{self, AbilitySet, RestartPolicy};
use manifests::lifecycle;
use manifests::ports::HostPortRequest;
use manifests::resources::{ResourceList, Resources, canonical};

use super::{
    Cacheable, CachedAgent, CachedGroup, CachedMeta, CachedOffer, CachedPodSettings, CachedPool,
    CachedReservation, CachedTask, MesosAckState, ObjectKey, PlacementRules, RequeueCause,
    ReservedParts, ShapeInterner, TaskShape,
};

/// Mesos's default `refuse_seconds`, applied to the unused part of an offer.
const DEFAULT_REFUSE_MS: u64 = 5_000;

/// Mesos's upper limit for `refuse_seconds`.
const REFUSE_MS_MAX: u64 = 365 * 86_400_000;

pub(super) fn meta(from: &ObjectMeta) -> CachedMeta {
    CachedMeta {
        uid: from.uid.clone().unwrap_or_default(),
        version: version(from),
        created_ms: from
            .creation_timestamp
            .as_ref()
            .map_or(0, |t| unsigned_ms(t.0.as_millisecond())),
        deleting: from.deletion_timestamp.is_some(),
        finalizers: from.finalizers.clone().unwrap_or_default(),
        owners: from.owner_references.clone().unwrap_or_default(),
    }
}

fn version(from: &ObjectMeta) -> u64 {
    from.resource_version
        .as_deref()
        .and_then(|v| v.parse().ok())
        .unwrap_or(0)
}

fn unsigned_ms(since_1970: i64) -> u64 {
    u64::try_from(since_1970).unwrap_or(0)
}

fn name(from: &ObjectMeta) -> Arc<str> {
    from.name.as_deref().unwrap_or_default().into()
}

pub(super) fn key(from: &ObjectMeta) -> ObjectKey {
    let namespace = from.namespace.as_deref().unwrap_or_default();
    ObjectKey {
        namespace: namespace.into(),
        name: name(from),
    }
}

pub(super) fn exact_resources(list: &ResourceList) -> Resources {
    list.exact().unwrap_or_default()
}

/// Interprets `refuseSeconds` as Mesos does: 5 s if missing or negative, and at most 365 days.
fn refuse_ms(seconds: Option<f64>) -> u64 {
    match seconds {
        Some(s) if s >= 0.0 =>
        {
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "a float cast saturates, and the cap bounds it"
            )]
            ((s * 1_000.0) as u64).min(REFUSE_MS_MAX)
        }
        Some(_) | None => DEFAULT_REFUSE_MS,
    }
}

/// Converts a weight to thousandths, with a minimum of 1.
fn weight_milli(weight: f64) -> u64 {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the schema bounds weights to 0.001..=10^6"
    )]
    ((weight * 1_000.0).round() as u64).max(1)
}

impl Cacheable for CachedPool {
    type Kind = kinds::ResourcePool;

    fn parse(kind: kinds::ResourcePool, _now_ms: u64) -> Self {
        let quota = kind.spec.quota.unwrap_or_default();
        let ceilings = exact_resources(&quota.limits);
        let limits = quota.limits.iter().map(|(resource, _)| {
            (
                canonical(resource).to_owned(),
                ceilings.get(canonical(resource)).get(),
            )
        });
        Self {
            name: name(&kind.metadata),
            meta: meta(&kind.metadata),
            weight_milli: weight_milli(kind.spec.weight),
            priority: kind.spec.priority,
            policy: kind.spec.policy,
            ageing_ms: kind.spec.ageing.map(Span::ms),
            reserve_price: kind.spec.reserve_price.unwrap_or(0.0),
            placement: kind.spec.placement,
            preemption: kind.spec.preemption,
            preempts_for_share: kind.spec.fair_share_preemption,
            half_life_ms: kind.spec.usage_half_life.map(Span::ms),
            defragments: kind.spec.defragment,
            lends: quota.lend,
            guarantees: exact_resources(&quota.guarantees).without_ports(),
            limits: limits.collect(),
            namespaces: kind.spec.namespaces,
            status: kind.status.unwrap_or_default(),
        }
    }
}

/// Extracts a task's placement rules; most tasks have none. The task's labels are added to the
/// rules later, once it is known which labels affect placement.
fn placement_rules(key: &ObjectKey, spec: &mut kinds::TaskSpec) -> Option<Box<PlacementRules>> {
    let affinity = spec.affinity.take().map(|affinity| *affinity);
    let spread = std::mem::take(&mut spec.topology_spread_constraints);
    let tolerations = std::mem::take(&mut spec.tolerations);
    let any = affinity.is_some() || !spread.is_empty() || !tolerations.is_empty() || spec.revocable;
    let mounted = spec
        .volumes
        .iter()
        .filter_map(|one| one.persistent.as_ref());
    let volumes: Vec<ObjectKey> = mounted.map(|one| key.sibling(&one.name)).collect();
    (any || !volumes.is_empty()).then(|| {
        Box::new(PlacementRules {
            affinity,
            spread,
            tolerations,
            revocable: spec.revocable,
            volumes,
            ..PlacementRules::default()
        })
    })
}

fn claim_references(volumes: Vec<kinds::Volume>) -> Vec<kinds::ClaimReference> {
    let volumes = volumes.into_iter();
    let claims = volumes.filter_map(|one| one.persistent_volume_claim);
    // Collecting in place would keep the memory of the volumes.
    let mut all = Vec::new();
    all.extend(claims);
    all
}

fn reserved_parts<'a>(
    parts: impl Iterator<Item = (&'a String, &'a ResourceList)>,
) -> ReservedParts {
    let parts =
        parts.filter_map(|(name, list)| Some((ObjectKey::parse(name)?, exact_resources(list))));
    parts.collect()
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

fn requeue_cause(status: &kinds::TaskStatus) -> Option<RequeueCause> {
    let is_pending = status.state == lifecycle::TaskState::Pending;
    match status.reason.as_deref().filter(|_| is_pending)? {
        "Preempted" => Some(RequeueCause::Preemption),
        "Reclaimed" => Some(RequeueCause::Reclaim),
        "Drained" | "Moved" => Some(RequeueCause::Move),
        _ => None,
    }
}

fn mesos_ack_state(status: &kinds::TaskStatus) -> MesosAckState {
    let finished = status.finished_at.as_ref();
    MesosAckState {
        all_acked: status.updates.is_empty(),
        finished_ms: finished.map_or(0, |t| unsigned_ms(t.0.as_millisecond())),
    }
}

fn is_service(spec: &kinds::TaskSpec) -> bool {
    let pod = spec.pod.as_ref();
    pod.map_or(spec.restart_policy, |pod| pod.restart_policy) == RestartPolicy::Always
}

fn pod_settings(pod: &kinds::PodSettings) -> Box<CachedPodSettings> {
    Box::new(CachedPodSettings {
        uid: pod.uid.clone(),
        gated: pod.gated,
        never_preempts: pod.never_preempts,
        restarts: pod.restart_policy != RestartPolicy::Never,
        gang_size: pod.gang.as_ref().map(|gang| gang.size.max(1) as usize),
    })
}

/// A gang of Pods is indexed like a group, under a name that no TaskGroup can have.
fn group_name(spec: &kinds::TaskSpec) -> Option<String> {
    let gang = spec.pod.as_ref().and_then(|pod| pod.gang.as_ref());
    let gang = gang.map(|gang| format!("gang/{}", gang.name));
    gang.or_else(|| spec.group.clone())
}

impl Cacheable for CachedTask {
    type Kind = kinds::Task;

    fn parse(mut kind: kinds::Task, now_ms: u64) -> Self {
        let queued_us = kind.queued_us();
        let (mut spec, status) = (kind.spec, kind.status.unwrap_or_default());
        let key = key(&kind.metadata);
        let (resources, request_error) = request(&spec.resources);
        // For an active task, the agent decides whether the run is outdated.
        let idle = !status.state.is_active() && status.process.is_some();
        let changed = |process: &&kinds::Process| process.resources != spec.resources;
        let bound = status.process.as_ref().filter(changed);
        let retry_at_ms = lifecycle::should_retry(&spec, &status, now_ms);
        let labels = kind.metadata.labels.take().unwrap_or_default();
        let (required_abilities, rules) = (
            AbilitySet::required_by(&spec),
            placement_rules(&key, &mut spec),
        );
        let group = group_name(&spec).map(|group| key.sibling(&group));
        let mesos = spec.mesos.as_ref().map(|_| mesos_ack_state(&status));
        let started = status.started_at.as_ref().or(status.bound_at.as_ref());
        let reserved = reserved_parts(status.process.iter().flat_map(|run| &run.reserved));
        let reservation = spec.reservation.as_deref().filter(|_| reserved.is_empty());
        Self {
            max_run_ms: spec.max_run_time.map(Span::ms),
            started_ms: started.map_or(now_ms, |t| unsigned_ms(t.0.as_millisecond()).min(now_ms)),
            is_service: is_service(&spec),
            pod: spec.pod.as_deref().map(pod_settings),
            requeued_by: requeue_cause(&status),
            retries_now: retry_at_ms.is_some_and(|at| at <= now_ms)
                && kind.metadata.deletion_timestamp.is_none(),
            bound_resources: bound.map(|process| exact_resources(&process.resources)),
            outdated: idle && lifecycle::is_outdated(&spec, &status),
            retry_at_ms,
            unreachable_timeout: lifecycle::UnreachableTimeout::from_spec(&spec),
            retry_base_attempt: lifecycle::retry_count_start(&status),
            capped_backoff_end_ms: lifecycle::overlong_backoff(&spec, &status, now_ms),
            meta: meta(&kind.metadata),
            framework: key.sibling(&spec.framework),
            shape: Arc::new(TaskShape {
                id: 0,
                resources,
                ports: HostPortRequest::from_spec(&spec),
                constraints: spec.constraints,
                required_abilities,
                is_bridged: spec.network.is_some_and(|network| network.mode == "Bridge"),
                rules,
            }),
            claims: claim_references(spec.volumes),
            new_volume_disk: Default::default(),
            queued_us,
            priority: spec.priority,
            bid: spec.bid.unwrap_or(0.0),
            expected_ms: spec.expected_duration.map(Span::ms),
            labels: Arc::new(labels),
            restarts: spec.restart_policy != RestartPolicy::Never,
            has_process_status: status.process.is_some(),
            ready: status.ready != Some(false),
            eviction: status.eviction,
            group,
            agent: spec.agent.map(Into::into),
            reservation: reservation.and_then(ObjectKey::parse),
            reserved,
            pool: spec.pool.map(Into::into),
            mesos,
            state: status.state,
            attempt: status.attempt,
            not_before_ms: status
                .not_before
                .map_or(0, |t| unsigned_ms(t.0.as_millisecond())),
            killed: spec.killed,
            explanation_hash: status.waiting.as_ref().map(Explanation::fingerprint),
            request_error,
            status_text: status.message.or(status.reason),
            exit_code: status.exit_code,
            key,
        }
    }

    fn intern(&mut self, known: Option<&Self>, shapes: &mut ShapeInterner) {
        // The shape was just created, so the `Arc` is still unique.
        if let Some(shape) = Arc::get_mut(&mut self.shape) {
            shapes.attach_labels(shape, &self.key.namespace, &self.labels);
        }
        let same = known.filter(|known| known.shape.is_equivalent(&self.shape));
        self.shape = same.map_or_else(
            || shapes.intern(&self.shape),
            |known| Arc::clone(&known.shape),
        );
        // A task that terminated long ago and is retried only because it was just edited does not
        // keep its resources: other tasks may have taken them.
        self.retries_now &= known.is_some_and(|known| {
            known.meta.uid == self.meta.uid && (known.is_active() || known.retries_now)
        });
    }
}

impl Cacheable for CachedGroup {
    type Kind = kinds::TaskGroup;

    fn parse(kind: kinds::TaskGroup, _now_ms: u64) -> Self {
        Self {
            key: key(&kind.metadata),
            meta: meta(&kind.metadata),
            placement: kind.spec.placement,
            generation: kind.metadata.generation,
            spec: kind.spec,
            status: kind.status.unwrap_or_default(),
        }
    }
}

impl Cacheable for CachedReservation {
    type Kind = kinds::Reservation;

    fn parse(kind: kinds::Reservation, _now_ms: u64) -> Self {
        Self {
            key: key(&kind.metadata),
            meta: meta(&kind.metadata),
            pool: kind.spec.pool.as_str().into(),
            count: usize::try_from(kind.spec.count).unwrap_or(usize::MAX),
            exclusive: kind.spec.exclusive,
            drain: kind.spec.drain,
            parent: kind.spec.from.map(|from| {
                let sibling = || super::from::key(&kind.metadata).sibling(&from);
                ObjectKey::parse(&from).unwrap_or_else(sibling)
            }),
            expires_ms: kind
                .spec
                .expires_at
                .map(|t| unsigned_ms(t.0.as_millisecond())),
            attributes: kind.spec.agent_selector.match_attributes,
            resources: exact_resources(&kind.spec.resources),
            generation: kind.metadata.generation.unwrap_or_default(),
            mesos: kind.spec.mesos,
            status: kind.status.unwrap_or_default(),
        }
    }
}

impl Cacheable for CachedOffer {
    type Kind = kinds::Offer;

    fn parse(kind: kinds::Offer, _now_ms: u64) -> Self {
        let (spec, status) = (kind.spec, kind.status.unwrap_or_default());
        let key = key(&kind.metadata);
        let resources = if status.accepted.is_empty() {
            &spec.resources
        } else {
            &status.accepted
        };
        Self {
            meta: meta(&kind.metadata),
            framework: key.sibling(&spec.framework),
            shared_with: spec.shared_with.iter().map(|of| key.sibling(of)).collect(),
            accepted_by: status.accepted_by.as_ref().map(|of| key.sibling(of)),
            pool: spec.pool.as_str().into(),
            agent: spec.agent.as_str().into(),
            resources: exact_resources(resources),
            accepted_with: status.accepted_with.map(|name| key.sibling(&name)),
            reservation: spec.reservation.as_deref().and_then(ObjectKey::parse),
            reserved: reserved_parts(
                spec.reserved
                    .iter()
                    .map(|part| (&part.reservation, &part.resources)),
            ),
            conversions: status.conversions,
            expires_ms: spec.expires_at.map(|t| unsigned_ms(t.0.as_millisecond())),
            phase: status.phase,
            launched: status.launched,
            refuse_ms: refuse_ms(status.refuse_seconds),
            key,
        }
    }
}

/// Returns the host of a `host:port` address.
fn hostname(address: Option<&str>) -> Option<&str> {
    let (host, _) = address?.rsplit_once(':')?;
    Some(host.trim_matches(['[', ']'])).filter(|host| !host.is_empty())
}

impl Cacheable for CachedAgent {
    type Kind = kinds::Agent;

    fn parse(kind: kinds::Agent, now_ms: u64) -> Self {
        let attributes = kind.placement_attributes();
        let status = kind.status.unwrap_or_default();
        let usable = if status.allocatable.is_empty() {
            &status.capacity
        } else {
            &status.allocatable
        };
        Self {
            name: name(&kind.metadata),
            meta: meta(&kind.metadata),
            phase: status.phase,
            since_ms: status
                .since
                .map_or(now_ms, |t| unsigned_ms(t.0.as_millisecond()).min(now_ms)),
            boot_id: status.boot_id,
            hostname: hostname(status.address.as_deref())
                .map_or_else(|| name(&kind.metadata).to_string(), str::to_owned),
            unschedulable: kind.spec.unschedulable,
            attributes,
            offered_attributes: kind.spec.attributes,
            abilities: AbilitySet::from_reported(status.abilities.as_deref()),
            taints: kind.spec.taints,
            drain: kind.spec.drain,
            maintenance: kind.spec.maintenance,
            reserved: kind
                .spec
                .reserved
                .iter()
                .map(|one| {
                    (
                        one.pool.as_str().into(),
                        exact_resources(&one.resources).without_ports(),
                    )
                })
                .collect(),
            allocatable: exact_resources(usable),
            conditions: status.conditions,
            cluster: status.cluster,
        }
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
            let (mut cache, mut shapes) =
                (KindCache::<CachedTask>::default(), ShapeInterner::default());
            for state in &states {
                let task = json!({
                    "apiVersion": "stoa.dev/v1", "kind": "Task",
                    "metadata": { "name": "t", "namespace": "n", "uid": "u" },
                    "spec": { "framework": "f", "agent": "a", "command": ["true"] },
                    "status": { "state": state, "reason": lifecycle::SPEC_CHANGED },
                });
                let task = serde_json::from_value(task).unwrap();
                cache.take(ListWatchEvent::Item(Box::new(task)), &mut shapes, 9);
            }
            let task = cache.iter().next().unwrap();
            assert_eq!(task.retries_now, keeps, "{states:?}");
        }
    }
}

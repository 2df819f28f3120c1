//! Converts API objects to their cached form. Admission has already validated them; a value that is
//! still invalid affects only its own object.

mod disruption;
mod task;
mod topology;

pub(crate) use task::listed::TaskListParser;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::agent_group::CONSOLIDATING_ANNOTATION;
use stoa_manifests::kinds::gpu::GpuCard;
use stoa_manifests::kinds::{self, AbilitySet};
use stoa_manifests::resources::{CPUS, ResourceList, Resources, canonical};
use stoa_manifests::resources::{GPUS, Milli};

use self::disruption::allows_consolidation;
use super::amount::exact_resources;
use super::{
    Cacheable, CachedAgent, CachedGroup, CachedMeta, CachedOffer, CachedPool, CachedReservation,
    DeclaredTasks, Dependant, GroupHost, ObjectKey, ObjectName, ReservedParts,
};
use crate::time::UnixMillis;

/// Mesos's default `refuse_seconds`, applied to the unused part of an offer.
const DEFAULT_REFUSE: Span = Span::from_secs(5);

/// Mesos's upper limit for `refuse_seconds`.
const REFUSE_MAX: Span = Span::from_hours(365 * 24);

fn is_consolidating(agent: &ObjectMeta) -> bool {
    (agent.annotations.as_ref()).is_some_and(|all| all.contains_key(CONSOLIDATING_ANNOTATION))
}

fn name(from: &ObjectMeta) -> ObjectName {
    from.name.as_deref().unwrap_or_default().into()
}

/// Interprets `refuseSeconds` as Mesos does: 5 s if missing or negative, and at most 365 days.
fn refuse_for(seconds: Option<f64>) -> Span {
    match seconds {
        Some(s) if s >= 0.0 =>
        {
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "a float cast saturates, and the cap bounds it"
            )]
            Span::from_ms((s * 1_000.0) as u64).min(REFUSE_MAX)
        }
        Some(_) | None => DEFAULT_REFUSE,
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

    fn parse(kind: kinds::ResourcePool, _now: UnixMillis) -> Self {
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
            meta: CachedMeta::from_metadata(&kind.metadata),
            weight_milli: weight_milli(kind.spec.weight),
            weight_range_milli: (kind.spec.weight_range)
                .map(|range| (weight_milli(range.min), weight_milli(range.max))),
            budget: kind.spec.budget.filter(|budget| budget.period > Span::ZERO),
            run_time: kind.spec.run_time.unwrap_or_default(),
            max_running: kind.spec.max_running.map(|count| count as usize),
            priority: kind.spec.priority,
            policy: kind.spec.policy,
            ageing: kind.spec.ageing,
            reserve_price: kind.spec.reserve_price.unwrap_or(0.0),
            placement: kind.spec.placement,
            preemption: kind.spec.preemption,
            preempts_for_share: kind.spec.fair_share_preemption,
            half_life: kind.spec.usage_half_life,
            defragments: kind.spec.defragment,
            ignores_disruptions: kind.spec.ignore_disruptions,
            is_revocable: kind.spec.revocable,
            lends: quota.lend,
            guarantees: exact_resources(&quota.guarantees).without_ports(),
            limits: limits.collect(),
            tolerations: kind.spec.tolerations,
            framework_demand: kind
                .spec
                .framework_demand
                .as_ref()
                .map(DeclaredTasks::parse),
            namespaces: kind.spec.namespaces,
            status: kind.status.unwrap_or_default(),
        }
    }
}

pub(crate) fn reserved_parts<'a>(
    parts: impl Iterator<Item = (&'a String, &'a ResourceList)>,
) -> ReservedParts {
    let parts =
        parts.filter_map(|(name, list)| Some((ObjectKey::parse(name)?, exact_resources(list))));
    parts.collect()
}

impl Cacheable for CachedGroup {
    type Kind = kinds::TaskGroup;

    fn parse(kind: kinds::TaskGroup, _now: UnixMillis) -> Self {
        let status = kind.status.unwrap_or_default();
        Self {
            dependant: Dependant::of_group(&kind.metadata, kind.spec.after.as_ref(), &status),
            key: ObjectKey::from_metadata(&kind.metadata),
            meta: CachedMeta::from_metadata(&kind.metadata),
            placement: kind.spec.placement,
            generation: kind.metadata.generation,
            spec: kind.spec,
            status,
        }
    }
}

impl Cacheable for CachedReservation {
    type Kind = kinds::Reservation;

    fn parse(kind: kinds::Reservation, _now: UnixMillis) -> Self {
        Self {
            expires_at: kind
                .ends_at()
                .map(|time| UnixMillis::from_timestamp(time.0)),
            key: ObjectKey::from_metadata(&kind.metadata),
            meta: CachedMeta::from_metadata(&kind.metadata),
            pool: kind.spec.pool.as_str().into(),
            framework: (kind.spec.framework)
                .map(|name| ObjectKey::from_metadata(&kind.metadata).sibling(&name)),
            task: (kind.spec.task)
                .map(|name| ObjectKey::from_metadata(&kind.metadata).sibling(&name)),
            lends: kind.spec.lend,
            count: usize::try_from(kind.spec.count).unwrap_or(usize::MAX),
            exclusive: kind.spec.exclusive,
            drain: kind.spec.drain,
            parent: kind.spec.from.map(|from| {
                let sibling = || ObjectKey::from_metadata(&kind.metadata).sibling(&from);
                ObjectKey::parse(&from).unwrap_or_else(sibling)
            }),
            starts_at: (kind.spec.starts_at).map(|time| UnixMillis::from_timestamp(time.0)),
            requested_end: kind
                .spec
                .expires_at
                .map(|time| UnixMillis::from_timestamp(time.0)),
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

    fn parse(kind: kinds::Offer, _now: UnixMillis) -> Self {
        let spec = kind.spec;
        let status = kind.status.unwrap_or_default();
        let key = ObjectKey::from_metadata(&kind.metadata);
        let resources = if status.accepted.is_empty() {
            &spec.resources
        } else {
            &status.accepted
        };
        let resources = if spec.revocable {
            exact_resources(resources).into_revocable()
        } else {
            exact_resources(resources)
        };
        Self {
            meta: CachedMeta::from_metadata(&kind.metadata),
            framework: key.sibling(&spec.framework),
            shared_with: spec.shared_with.iter().map(|of| key.sibling(of)).collect(),
            accepted_by: status.accepted_by.as_ref().map(|of| key.sibling(of)),
            pool: spec.pool.as_str().into(),
            agent: spec.agent.as_str().into(),
            resources,
            accepted_with: status.accepted_with.map(|name| key.sibling(&name)),
            reservation: spec.reservation.as_deref().and_then(ObjectKey::parse),
            reserved: reserved_parts(
                spec.reserved
                    .iter()
                    .map(|part| (&part.reservation, &part.resources)),
            ),
            conversions: status.conversions,
            expires_at: spec
                .expires_at
                .map(|time| UnixMillis::from_timestamp(time.0)),
            phase: status.phase,
            launched: status.launched,
            refuse_for: refuse_for(status.refuse_seconds),
            key,
        }
    }
}

/// Returns the host of a `host:port` address.
fn hostname(address: Option<&str>) -> Option<&str> {
    let (host, _) = address?.rsplit_once(':')?;
    Some(host.trim_matches(['[', ']'])).filter(|host| !host.is_empty())
}

/// The agent subtracts them too, but later, and not from a number that its operator has given.
fn without_disabled_gpus(mut allocatable: Resources, cards: &[GpuCard]) -> Resources {
    let enabled = cards.iter().filter(|card| card.is_allocatable()).count();
    if enabled < cards.len()
        && let Some(enabled) = i64::try_from(enabled).ok().and_then(Milli::from_units)
    {
        allocatable.set(GPUS, allocatable.get(GPUS).min(enabled));
    }
    allocatable
}

impl Cacheable for CachedAgent {
    type Kind = kinds::Agent;

    fn parse(kind: kinds::Agent, now: UnixMillis) -> Self {
        let attributes = kind.placement_attributes();
        let gpu_cards = kind.gpu_cards();
        let status = kind.status.unwrap_or_default();
        let usable = if status.allocatable.is_empty() {
            &status.capacity
        } else {
            &status.allocatable
        };
        let allocatable = without_disabled_gpus(exact_resources(usable), &gpu_cards);
        Self {
            name: name(&kind.metadata),
            meta: CachedMeta::from_metadata(&kind.metadata),
            pod_addresses: status.pod_addresses(),
            phase: status.phase,
            since: status
                .since
                .map_or(now, |time| UnixMillis::from_timestamp(time.0).min(now)),
            boot_id: status.boot_id,
            ip: status.ip,
            hostname: hostname(status.address.as_deref())
                .map_or_else(|| name(&kind.metadata).to_string(), str::to_owned),
            unschedulable: kind.spec.unschedulable,
            attributes,
            csi_plugins: status.csi_plugins,
            offered_attributes: kind.spec.attributes,
            abilities: AbilitySet::from_reported(status.abilities.as_deref().unwrap_or_default()),
            taints: kind.spec.taints,
            drain: kind.spec.drain,
            maintenance: kind.spec.maintenance,
            reserved: kind
                .spec
                .reserved
                .iter()
                .map(|reserved| {
                    (
                        reserved.pool.as_str().into(),
                        exact_resources(&reserved.resources).without_ports(),
                    )
                })
                .collect(),
            allocatable,
            gpu_cards,
            revocable_cpus: exact_resources(&status.revocable).get(CPUS),
            member: kind.spec.group.map(|origin| {
                Box::new(GroupHost {
                    group: origin.name.into(),
                    is_held: stoa_manifests::restore::is_held(&kind.metadata),
                    allows_consolidation: allows_consolidation(&kind.metadata) != Some(false),
                    is_consolidating: is_consolidating(&kind.metadata),
                    resources: exact_resources(&origin.resources),
                    provisioning: status.provisioning,
                })
            }),
            conditions: status.conditions,
            cluster: status.cluster,
        }
    }
}

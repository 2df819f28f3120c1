//! From the kinds to the parsed objects. Admission has judged them already; what still cannot be
//! read becomes a fault of that object alone.

use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use manifests::duration::Span;
use manifests::explain::Explanation;
use manifests::kinds::{self, AbilitySet, RestartPolicy};
use manifests::lifecycle;
use manifests::ports::Wish;
use manifests::resources::{ResourceList, Resources, canonical};

use super::{
    Agent, Group, Heard, Kept, Key, Meta, Offer, Pool, Reservation, Shape, Shapes, Task, Wishes,
};

/// Mesos' default for the unused part of an offer.
const REFUSE_MS: u64 = 5_000;

/// Mesos' cap.
const REFUSE_MS_MAX: u64 = 365 * 86_400_000;

pub(super) fn meta(from: &ObjectMeta) -> Meta {
    Meta {
        uid: from.uid.clone().unwrap_or_default(),
        version: version(from),
        created_ms: from
            .creation_timestamp
            .as_ref()
            .map_or(0, |t| ms(t.0.as_millisecond())),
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

fn ms(since_1970: i64) -> u64 {
    u64::try_from(since_1970).unwrap_or(0)
}

fn name(from: &ObjectMeta) -> Arc<str> {
    from.name.as_deref().unwrap_or_default().into()
}

pub(super) fn key(from: &ObjectMeta) -> Key {
    let namespace = from.namespace.as_deref().unwrap_or_default();
    Key {
        namespace: namespace.into(),
        name: name(from),
    }
}

pub(super) fn exact(list: &ResourceList) -> Resources {
    list.exact().unwrap_or_default()
}

/// `refuseSeconds` as Mesos reads it: default 5, negative means 5, at most 365 days.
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
        Some(_) | None => REFUSE_MS,
    }
}

/// A weight in thousandths, at least one.
fn weight_milli(weight: f64) -> u64 {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the schema bounds weights to 0.001..=10^6"
    )]
    ((weight * 1_000.0).round() as u64).max(1)
}

impl Kept for Pool {
    type Kind = kinds::ResourcePool;

    fn parse(kind: kinds::ResourcePool, _now_ms: u64) -> Self {
        let quota = kind.spec.quota.unwrap_or_default();
        let ceilings = exact(&quota.limits);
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
            defragments: kind.spec.defragment,
            lends: quota.lend,
            guarantees: exact(&quota.guarantees).without_ports(),
            limits: limits.collect(),
            namespaces: kind.spec.namespaces,
            status: kind.status.unwrap_or_default(),
        }
    }
}

/// What a task asks of its place; `None` for most. Its labels follow when it is known whether they matter.
fn wishes(spec: &mut kinds::TaskSpec) -> Option<Box<Wishes>> {
    let affinity = spec.affinity.take().map(|affinity| *affinity);
    let spread = std::mem::take(&mut spec.topology_spread_constraints);
    let tolerations = std::mem::take(&mut spec.tolerations);
    let any = affinity.is_some() || !spread.is_empty() || !tolerations.is_empty() || spec.revocable;
    any.then(|| {
        Box::new(Wishes {
            affinity,
            spread,
            tolerations,
            revocable: spec.revocable,
            ..Wishes::default()
        })
    })
}

impl Kept for Task {
    type Kind = kinds::Task;

    fn parse(mut kind: kinds::Task, now_ms: u64) -> Self {
        let (mut spec, status) = (kind.spec, kind.status.unwrap_or_default());
        let key = key(&kind.metadata);
        let (resources, fault) = match spec.resources.exact() {
            Ok(resources) => (resources, None),
            Err(problems) => (
                Resources::default(),
                problems.first().map(ToString::to_string),
            ),
        };
        // Of a task that runs, the agent judges it.
        let idle = !status.state.is_active() && status.process.is_some();
        let changed = |process: &&kinds::Process| process.resources != spec.resources;
        let bound = status.process.as_ref().filter(changed);
        let retry_at_ms = lifecycle::should_retry(&spec, &status, now_ms);
        let labels = kind.metadata.labels.take().unwrap_or_default();
        let (needs, wishes) = (AbilitySet::needed(&spec), wishes(&mut spec));
        Self {
            returns: retry_at_ms.is_some_and(|at| at <= now_ms)
                && kind.metadata.deletion_timestamp.is_none(),
            bound: bound.map(|process| exact(&process.resources)),
            outdated: idle && lifecycle::is_outdated(&spec, &status),
            retry_at_ms,
            patience: lifecycle::Patience::of(&spec),
            counts_from: lifecycle::counts_from(&status),
            overlong_ms: lifecycle::overlong_pause(&spec, &status, now_ms),
            meta: meta(&kind.metadata),
            framework: key.sibling(&spec.framework),
            shape: Arc::new(Shape {
                id: 0,
                resources,
                ports: Wish::of(&spec),
                constraints: spec.constraints,
                needs,
                wishes,
            }),
            priority: spec.priority,
            bid: spec.bid.unwrap_or(0.0),
            expected_ms: spec.expected_duration.map(Span::ms),
            labels: Arc::new(labels),
            restarts: spec.restart_policy != RestartPolicy::Never,
            noted: status.process.is_some(),
            ready: status.ready != Some(false),
            eviction: status.eviction,
            group: spec.group.map(|group| key.sibling(&group)),
            agent: spec.agent.map(Into::into),
            reservation: spec.reservation.as_deref().and_then(Key::parse),
            pool: spec.pool.map(Into::into),
            mesos: spec.mesos.map(|_| Heard {
                all: status.updates.is_empty(),
                finished_ms: status.finished_at.map_or(0, |t| ms(t.0.as_millisecond())),
            }),
            state: status.state,
            attempt: status.attempt,
            not_before_ms: status.not_before.map_or(0, |t| ms(t.0.as_millisecond())),
            killed: spec.killed,
            waiting: status.waiting.as_ref().map(Explanation::mark),
            fault,
            said: status.message.or(status.reason),
            exit_code: status.exit_code,
            key,
        }
    }

    fn share(&mut self, known: Option<&Self>, shapes: &mut Shapes) {
        // It was made just now, and nobody else has it yet.
        if let Some(shape) = Arc::get_mut(&mut self.shape) {
            shapes.acquaint(shape, &self.key.namespace, &self.labels);
        }
        let same = known.filter(|known| known.shape.is_like(&self.shape));
        self.shape = same.map_or_else(
            || shapes.share(&self.shape),
            |known| Arc::clone(&known.shape),
        );
        // A task that ended long ago and is changed now has no place: others have been there since.
        self.returns &= known.is_some_and(|known| {
            known.meta.uid == self.meta.uid && (known.is_active() || known.returns)
        });
    }
}

impl Kept for Group {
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

impl Kept for Reservation {
    type Kind = kinds::Reservation;

    fn parse(kind: kinds::Reservation, _now_ms: u64) -> Self {
        Self {
            key: key(&kind.metadata),
            meta: meta(&kind.metadata),
            pool: kind.spec.pool.as_str().into(),
            count: usize::try_from(kind.spec.count).unwrap_or(usize::MAX),
            exclusive: kind.spec.exclusive,
            drain: kind.spec.drain,
            from: kind.spec.from.map(|from| {
                let sibling = || super::from::key(&kind.metadata).sibling(&from);
                Key::parse(&from).unwrap_or_else(sibling)
            }),
            expires_ms: kind.spec.expires_at.map(|t| ms(t.0.as_millisecond())),
            attributes: kind.spec.agent_selector.match_attributes,
            resources: exact(&kind.spec.resources),
            status: kind.status.unwrap_or_default(),
        }
    }
}

impl Kept for Offer {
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
            resources: exact(resources),
            accepted_with: status.accepted_with.map(|name| key.sibling(&name)),
            reservation: spec.reservation.as_deref().and_then(Key::parse),
            expires_ms: spec.expires_at.map(|t| ms(t.0.as_millisecond())),
            phase: status.phase,
            launched: status.launched,
            refuse_ms: refuse_ms(status.refuse_seconds),
            key,
        }
    }
}

impl Kept for Agent {
    type Kind = kinds::Agent;

    fn parse(kind: kinds::Agent, now_ms: u64) -> Self {
        let status = kind.status.unwrap_or_default();
        let room = if status.allocatable.is_empty() {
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
                .map_or(now_ms, |t| ms(t.0.as_millisecond()).min(now_ms)),
            boot_id: status.boot_id,
            unschedulable: kind.spec.unschedulable,
            attributes: kind.spec.attributes,
            abilities: AbilitySet::told(status.abilities.as_deref()),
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
                        exact(&one.resources).without_ports(),
                    )
                })
                .collect(),
            allocatable: exact(room),
            conditions: status.conditions,
            cluster: status.cluster,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::world::{Seen, Shelf};

    #[test]
    fn only_a_task_that_has_just_ended_keeps_its_place() {
        for (states, keeps) in [
            (vec!["Running", "Killed"], true),
            (vec!["Running", "Killed", "Killed"], true),
            (vec!["Killed"], false),
            (vec!["Pending", "Killed"], false),
        ] {
            let (mut shelf, mut shapes) = (Shelf::<Task>::default(), Shapes::default());
            for state in &states {
                let task = json!({
                    "apiVersion": "stoa.dev/v1", "kind": "Task",
                    "metadata": { "name": "t", "namespace": "n", "uid": "u" },
                    "spec": { "framework": "f", "agent": "a", "command": ["true"] },
                    "status": { "state": state, "reason": lifecycle::SPEC_CHANGED },
                });
                let task = serde_json::from_value(task).unwrap();
                shelf.take(Seen::Item(Box::new(task)), &mut shapes, 9);
            }
            let task = shelf.iter().next().unwrap();
            assert_eq!(task.returns, keeps, "{states:?}");
        }
    }
}

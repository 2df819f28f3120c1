//! The requests for what a scheduler decides apart from offers.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use kube::{Resource, ResourceExt};
use serde_json::{Value, json};
use stoa_manifests::accept::WaitReasons;
use stoa_manifests::bundle::TransactionVerb;
use stoa_manifests::kinds::{
    Framework, PREEMPTION_COST_ANNOTATION, Reservation, ReservationSpec, Task,
};

use super::{DriverSession, REFUSAL_MEMORY, has_passed};
use crate::request::DriverRequest;
use crate::round::RoundDecisions;

/// The shortest time between two writes of the reasons for waiting.
const WAITS_INTERVAL: SignedDuration = SignedDuration::from_secs(2);

/// A quarter of what an object's annotations may have. Further tasks get no reason.
const WAITS_BYTES_MAX: usize = 64 << 10;

const REASON_CHARS_MAX: usize = 256;

impl DriverSession {
    pub(super) fn writes(
        &mut self,
        decisions: RoundDecisions,
        now: Timestamp,
    ) -> Vec<DriverRequest> {
        let mut requests = Vec::from_iter(self.publish_waits(decisions.waits.into_inner(), now));
        let reservations = decisions.reservations.into_iter();
        requests.extend(reservations.filter_map(|(name, spec)| self.reserve(&name, spec)));
        requests.extend(decisions.killed.iter().filter_map(|name| self.kill(name)));
        let changes = decisions.changes.iter();
        let changes = changes.map(|it| DriverRequest::of(it.operation(&self.framework)));
        let costs = decisions.preemption_costs.iter();
        let costs =
            Vec::from_iter(costs.filter_map(|(name, cost)| self.set_preemption_cost(name, *cost)));
        let changes = changes.chain(costs);
        // A full quota would otherwise refuse the same objects in every round.
        self.refused_writes
            .retain(|_, at| !has_passed(REFUSAL_MEMORY, *at, now));
        requests.extend(changes.filter(|it| !self.refused_writes.contains_key(&it.subject())));
        requests
    }

    /// Returns the request that leaves the Framework as the next scheduler expects it.
    #[must_use]
    pub fn handover(&self) -> DriverRequest {
        self.patch_framework(json!({
            "metadata": {"annotations": {WaitReasons::ANNOTATION: null}},
            "spec": {"demand": {"suppressed": false, "choosesAgents": null}},
        }))
    }

    pub(super) fn patch_framework(&self, patch: Value) -> DriverRequest {
        DriverRequest::write::<Framework>(
            &self.namespace,
            &self.framework.name_any(),
            TransactionVerb::Patch,
            patch,
        )
    }

    fn publish_waits(
        &mut self,
        by_task: BTreeMap<String, String>,
        now: Timestamp,
    ) -> Option<DriverRequest> {
        if !has_passed(WAITS_INTERVAL, self.waits_sent_at, now) {
            return None;
        }
        let mut waits = WaitReasons::default();
        let mut bytes = 0;
        for (task, reason) in by_task {
            let reason: String = reason.chars().take(REASON_CHARS_MAX).collect();
            bytes += task.len()
                + 3
                + if waits.0.contains_key(&reason) {
                    0
                } else {
                    reason.len()
                };
            if bytes > WAITS_BYTES_MAX {
                break;
            }
            waits.0.entry(reason).or_default().push(task);
        }
        if self.waits.as_ref() == Some(&waits) {
            return None;
        }
        let text = (!waits.0.is_empty()).then(|| json!(waits).to_string());
        self.waits = Some(waits);
        self.waits_sent_at = now;
        Some(
            self.patch_framework(
                json!({"metadata": {"annotations": {WaitReasons::ANNOTATION: text}}}),
            ),
        )
    }

    fn reserve(&self, name: &str, wanted: Option<ReservationSpec>) -> Option<DriverRequest> {
        let (verb, body) = match (self.cache.reservations.records().get(name), wanted) {
            (None, None) => return None,
            (Some(stored), Some(spec)) if stored.spec == spec => return None,
            (Some(stored), Some(spec)) => (
                TransactionVerb::Update,
                json!(Reservation {
                    spec,
                    ..stored.clone()
                }),
            ),
            (Some(_), None) => (TransactionVerb::Delete, Value::Null),
            (None, Some(spec)) => {
                let mut new = Reservation::new(name, spec);
                new.owner_references_mut()
                    .extend(self.framework.owner_ref(&()));
                (TransactionVerb::Create, json!(new))
            }
        };
        Some(DriverRequest::write::<Reservation>(
            &self.namespace,
            name,
            verb,
            body,
        ))
    }

    fn set_preemption_cost(&self, name: &str, cost: i32) -> Option<DriverRequest> {
        let task = self.cache.tasks.records().get(name)?;
        let annotations = json!({PREEMPTION_COST_ANNOTATION: cost.to_string()});
        let patch = |uid: &str| json!({"metadata": {"uid": uid, "annotations": annotations}});
        let verb = TransactionVerb::Patch;
        // The Task of a Pod has the annotations of that.
        Some(match &task.spec.pod {
            Some(pod) => DriverRequest::write::<Pod>(&self.namespace, name, verb, patch(&pod.uid)),
            None => DriverRequest::write::<Task>(&self.namespace, name, verb, patch(&task.uid()?)),
        })
    }

    fn kill(&self, name: &str) -> Option<DriverRequest> {
        let task = self
            .cache
            .tasks
            .records()
            .get(name)
            .filter(|it| !it.spec.killed)?;
        let uid = json!({"uid": task.metadata.uid});
        let (verb, body) = match task.spec.pod {
            Some(_) => (TransactionVerb::Delete, json!({"preconditions": uid})),
            None => (
                TransactionVerb::Patch,
                json!({"metadata": uid, "spec": {"killed": true}}),
            ),
        };
        Some(DriverRequest::write::<Task>(
            &self.namespace,
            name,
            verb,
            body,
        ))
    }
}

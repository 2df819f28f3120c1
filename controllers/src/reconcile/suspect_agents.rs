//! Keeps the condition `SomeStartsFailing` on the agents on which work could not start that has then
//! started on another.

use serde_json::json;
use stoa_manifests::condition::{self, Condition};
use stoa_manifests::kinds::agent::SOME_STARTS_FAILING;

use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler, WorkQueue, enter_span};
use crate::effect::WriteOutcome;
use crate::model::{CachedAgent, ObjectName, ObjectRef};
use crate::object_cache::{CacheChange, ObjectCache};
use crate::time::UnixMillis;
use crate::txn;

/// Reconciles the agents that have the condition, or evidence against them.
#[derive(Debug, Default)]
pub(super) struct SuspectAgentReconciler {
    work_queue: WorkQueue<ObjectName>,
    /// The version of the evidence at the last pass, and its agents.
    seen: (u64, Vec<ObjectName>),
}

impl Reconciler for SuspectAgentReconciler {
    fn observe(&mut self, change: &CacheChange, _cache: &ObjectCache, _now: UnixMillis) {
        if let CacheChange::Agent(delta) = change
            && let Some(agent) = &delta.new
            && (agent.conditions.iter().any(is_own) || self.seen.1.contains(&agent.name))
        {
            self.work_queue.mark(agent.name.clone());
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let failures = cluster.cache.start_failures();
        if failures.version() != self.seen.0 {
            let current = (failures.version(), failures.agents().cloned().collect());
            let (_, earlier) = std::mem::replace(&mut self.seen, current);
            for name in earlier.into_iter().chain(failures.agents().cloned()) {
                self.work_queue.mark(name);
            }
        }

        let mut result = ReconcileResult::default();
        for name in self.work_queue.take_due(now) {
            let _span = enter_span("suspect-agents", &name);
            let Some(agent) = cluster.cache.agents.get(&name) else {
                continue;
            };
            let ends = failures.evidence_on(&name, now).map(|(_, one)| one.until);
            if let Some(at) = ends.min() {
                self.work_queue.mark_at(name.clone(), at);
            }
            if let Some(write) = condition_write(cluster.cache, agent, now) {
                result.writes.push(write);
                self.work_queue.hold(name);
            }
        }
        result.wake_at = self.work_queue.next_wake();
        result
    }

    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, now: UnixMillis) {
        self.work_queue
            .write_completed(&about.key.name, outcome.is_ok(), now);
    }
}

fn is_own(condition: &Condition) -> bool {
    condition.kind == SOME_STARTS_FAILING
}

fn condition_write(
    cache: &ObjectCache,
    agent: &CachedAgent,
    now: UnixMillis,
) -> Option<ReconcileWrite> {
    let evidence: Vec<_> = cache
        .start_failures()
        .evidence_on(&agent.name, now)
        .collect();
    let mut conditions = agent.conditions.clone();
    if let Some((namespace, latest)) = evidence.iter().max_by_key(|(_, one)| one.until) {
        let others = match evidence.len() - 1 {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        let wanted = Condition {
            kind: SOME_STARTS_FAILING.to_owned(),
            status: "True".to_owned(),
            reason: Some("StartedElsewhere".to_owned()),
            message: Some(format!(
                "work of namespace {namespace}{others} could not start here, but did on another agent: {}; \
                 give this host what the others have",
                latest.message
            )),
            last_transition_time: Some(txn::condition_time(now)),
        };
        condition::set(&mut conditions, wanted);
    } else {
        conditions.retain(|known| !is_own(known));
    }
    (conditions != agent.conditions)
        .then(|| ReconcileWrite::status_if_unchanged(agent, &json!({ "conditions": conditions })))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;
    use stoa_manifests::duration::Span;

    use super::*;
    use crate::reconcile::tests::ReconcilerFixture;

    type Fixture = ReconcilerFixture<SuspectAgentReconciler>;

    fn report(fixture: &mut Fixture, uid: &str, agent: &str, state: &str) {
        let reason = (state != "Running").then_some("LaunchFailed");
        let task = json!({
            "metadata": { "uid": uid },
            "spec": { "framework": "f", "command": ["a"], "agent": agent },
            "status": { "state": state, "reason": reason, "message": "no /shared" },
        });
        fixture.observe("tasks", "t", task);
    }

    fn observe_agent(fixture: &mut Fixture, status: &Value) {
        fixture.observe("agents", "a1", json!({ "spec": {}, "status": status }));
    }

    #[test]
    fn only_a_start_of_the_same_work_elsewhere_blames_a_host_and_only_for_a_while() {
        let mut fixture = Fixture::new(SuspectAgentReconciler::default());
        observe_agent(&mut fixture, &json!({}));
        report(&mut fixture, "bad", "a1", "Dropped");
        report(&mut fixture, "bad", "a2", "Failed");
        report(&mut fixture, "bad", "a2", "Running");
        report(&mut fixture, "deleted", "a1", "Dropped");
        report(&mut fixture, "namesake", "a2", "Running");
        assert!(fixture.writes().is_empty());

        report(&mut fixture, "good", "a1", "Dropped");
        report(&mut fixture, "good", "a2", "Running");
        let status = fixture.writes().remove(0)["status"].clone();
        let message = status["conditions"][0]["message"].as_str().unwrap();
        assert!(message.contains("no /shared"), "{message}");
        observe_agent(&mut fixture, &status);
        assert!(fixture.writes().is_empty());

        fixture.now += Span::from_mins(15);
        assert_eq!(fixture.writes()[0]["status"]["conditions"], json!([]));
    }
}

//! `OfferedAgent`: checks that the agent of an offer suits a task, by the rules of a binding.
//!
//! The allocator makes no offer from an agent that is closed, or that has a taint which the framework
//! does not tolerate. Such an offer is therefore stale (409). Every other mismatch is a mistake in
//! one task (422).

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Toleration;
use manifests::accept::{RefusalCause, check_agent};
use manifests::feasibility::{AgentProperties, maintenance_conflict, tolerates_cordon};
use manifests::kinds::agent::DISK_PRESSURE;
use manifests::kinds::{
    AbilitySet, Agent, AgentPhase, AgentSpec, AgentStatus, GROUP, OfferSpec, TaskSpec,
};
use objects::keys;
use objects::status::StatusCause;
use serde::Deserialize;

use super::bind::{BindError, TaskToBind, invalid_cause};
use crate::staged_txn::StagedTxn;

/// The agent of an offer, and what the accepting framework and the offer's pool tolerate.
#[derive(Debug)]
pub(crate) struct OfferedAgent {
    name: String,
    attributes: BTreeMap<String, String>,
    is_deleting: bool,
    spec: AgentSpec,
    status: AgentStatus,
    tolerations: [Vec<Toleration>; 2],
}

#[derive(Deserialize)]
struct TolerantObjectJson {
    spec: TolerantSpecJson,
}

#[derive(Deserialize)]
struct TolerantSpecJson {
    #[serde(default)]
    tolerations: Vec<Toleration>,
}

impl OfferedAgent {
    /// Reads the agent, which guards the write, so that no accept commits after a cordon. The
    /// framework and the pool do not, because their status changes all the time.
    pub(super) fn read(
        staged: &mut StagedTxn,
        offer: &OfferSpec,
        (namespace, framework): (Option<&str>, &str),
    ) -> Option<Self> {
        let key = keys::object(GROUP, "agents", None, &offer.agent);
        staged.read_encoded(&key)?;
        let agent: Agent = staged.peek(&key)?;
        let tolerant = [
            keys::object(GROUP, "frameworks", namespace, framework),
            keys::object(GROUP, "resourcepools", None, &offer.pool),
        ];
        Some(Self {
            name: offer.agent.clone(),
            attributes: agent.placement_attributes(),
            is_deleting: agent.metadata.deletion_timestamp.is_some(),
            spec: agent.spec,
            status: agent.status.unwrap_or_default(),
            tolerations: tolerant.map(|key| {
                let found = staged.peek::<TolerantObjectJson>(&key);
                found.map(|own| own.spec.tolerations).unwrap_or_default()
            }),
        })
    }

    /// Returns a cause for each task that the agent does not suit.
    ///
    /// # Errors
    /// `Stale` if the agent is closed to a task, or has a taint that it does not tolerate.
    pub(super) fn check(
        &self,
        tasks: &[TaskToBind],
        now: Timestamp,
    ) -> Result<Vec<StatusCause>, BindError> {
        let now_ms = u64::try_from(now.as_millisecond()).unwrap_or(0);
        let mut causes = Vec::new();
        for (n, task) in tasks.iter().enumerate() {
            let stale = |problem: &str| {
                let text = format!("task {} cannot start: {problem}", task.name());
                BindError::stale_task(n, RefusalCause::AgentUnavailable.because(text))
            };
            if let Some(phrase) = self.closure(&task.spec, now_ms) {
                return Err(stale(&format!("agent {} {phrase}", self.name)));
            }
            let tolerations = self.tolerations.each_ref().map(Vec::as_slice);
            let windows = &self.spec.maintenance;
            match check_agent(&self.properties(), windows, &task.spec, tolerations, now) {
                Err(taint) if taint.cause == RefusalCause::AgentUnavailable => {
                    return Err(stale(&taint.message));
                }
                Err(refusal) => causes.push(invalid_cause(&format!("tasks[{n}]."), &refusal)),
                Ok(()) => {}
            }
        }
        Ok(causes)
    }

    /// Returns a phrase about the agent if it takes no new task with these tolerations.
    fn closure(&self, task: &TaskSpec, now_ms: u64) -> Option<String> {
        let mut tolerations = self.tolerations.iter().chain([&task.tolerations]);
        let ignores_cordon = tolerations.any(|list| tolerates_cordon(list));
        let mut conditions = self.status.conditions.iter();
        let phrase = if self.is_deleting {
            "is being deleted"
        } else if self.status.phase == AgentPhase::Unreachable {
            "is unreachable"
        } else if self.spec.drain.is_some() {
            "is being drained"
        } else if self.spec.unschedulable && !ignores_cordon {
            "is cordoned"
        } else if conditions.any(|one| one.kind == DISK_PRESSURE && one.status == "True") {
            "has the condition DiskPressure"
        } else {
            return maintenance_conflict(&self.spec.maintenance, None, now_ms);
        };
        Some(phrase.to_owned())
    }

    fn properties(&self) -> AgentProperties<'_> {
        AgentProperties {
            name: &self.name,
            attributes: &self.attributes,
            abilities: AbilitySet::from_reported(self.status.abilities.as_deref()),
            taints: &self.spec.taints,
            conditions: &self.status.conditions,
        }
    }
}

/// Returns a warning for each required rule that depends on other tasks. Only the allocator has the
/// counts that these need.
pub(super) fn unchecked_rules(tasks: &[TaskToBind]) -> Vec<String> {
    let mut warnings = Vec::new();
    for (n, TaskToBind { spec, .. }) in tasks.iter().enumerate() {
        let affinity = spec.affinity.as_deref();
        let attracts = affinity.and_then(|own| {
            let pods = own.pod_affinity.as_ref()?;
            pods.required_during_scheduling_ignored_during_execution
                .as_ref()
        });
        let repels = affinity.and_then(|own| {
            let pods = own.pod_anti_affinity.as_ref()?;
            pods.required_during_scheduling_ignored_during_execution
                .as_ref()
        });
        let mut spreads = spec.topology_spread_constraints.iter();
        let rules = [
            ("affinity.podAffinity", attracts.is_some()),
            ("affinity.podAntiAffinity", repels.is_some()),
            (
                "topologySpreadConstraints",
                spreads.any(|one| one.when_unsatisfiable == "DoNotSchedule"),
            ),
        ];
        let unchecked = rules.into_iter().filter(|(_, is_set)| *is_set);
        warnings.extend(unchecked.map(|(field, _)| {
            format!(
                "tasks[{n}].spec.{field}: an accept does not check this rule; the framework must \
                 choose an agent that meets it"
            )
        }));
    }
    warnings
}

//! Whether an agent suits a task, apart from its free capacity. The allocator checks this for
//! bindings, offers and accepts.

use std::collections::BTreeMap;
use std::fmt;

use k8s_openapi::api::core::v1::{Affinity, Taint, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::condition::Condition;
use crate::kinds::agent::NETWORK_UNAVAILABLE;
use crate::kinds::{Ability, AbilitySet, Constraint, Maintenance};
use crate::selector::{matches_node, required_node_terms, tolerates};

/// The properties of an agent that decide which tasks it suits.
#[derive(Clone, Copy, Debug)]
pub struct AgentProperties<'a> {
    /// The agent's name.
    pub name: &'a str,
    /// [`crate::kinds::Agent::placement_attributes`].
    pub attributes: &'a BTreeMap<String, String>,
    /// The features that it supports.
    pub abilities: AbilitySet,
    /// Its taints.
    pub taints: &'a [Taint],
    /// Its conditions.
    pub conditions: &'a [Condition],
}

/// What a task requires of its agent.
#[derive(Clone, Copy, Debug)]
pub struct TaskRequirements<'a> {
    /// Constraints on the agent's attributes.
    pub constraints: &'a [Constraint],
    /// The features that the agent must support.
    pub abilities: AbilitySet,
    /// Whether the task needs an address of the Pod network.
    pub is_bridged: bool,
    /// The task's affinity, of which only the required node affinity applies here.
    pub affinity: Option<&'a Affinity>,
    /// The tolerations of the task, of its framework and of its pool.
    pub tolerations: [&'a [Toleration]; 3],
    /// Whether the task requests CPU or memory.
    pub has_requests: bool,
}

/// Why an agent does not suit a task. It displays as a phrase about the agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Infeasibility {
    /// An attribute constraint is not met.
    Constraint(Constraint),
    /// The agent lacks a required feature.
    MissingAbility(Ability),
    /// The agent has no Pod network, for this reason.
    NetworkUnavailable(String),
    /// No node affinity term matches.
    Affinity,
    /// The agent has an untolerated taint, given as `key=value:effect`.
    Tainted(String),
}

impl AgentProperties<'_> {
    /// Checks the task's constraints, required features, node affinity and tolerations.
    ///
    /// # Errors
    /// Returns the first requirement that the agent does not meet.
    pub fn check(&self, task: &TaskRequirements<'_>) -> Result<(), Infeasibility> {
        let is_broken = |one: &&Constraint| !one.is_satisfied_by(self.name, self.attributes);
        if let Some(broken) = task.constraints.iter().find(is_broken) {
            return Err(Infeasibility::Constraint(broken.clone()));
        }
        if let Some(ability) = task.abilities.first_missing_from(self.abilities) {
            return Err(Infeasibility::MissingAbility(ability));
        }
        if task.is_bridged
            && let Some(reason) = self.network_problem()
        {
            return Err(Infeasibility::NetworkUnavailable(reason.to_owned()));
        }
        let matches = |term| matches_node(term, self.name, self.attributes);
        let terms = task.affinity.and_then(required_node_terms);
        if terms.is_some_and(|terms| !terms.iter().any(matches)) {
            return Err(Infeasibility::Affinity);
        }
        self.check_taints(&task.tolerations, task.has_requests)
    }

    /// Checks the agent's taints, and those that its pressure conditions stand for. As in Kubernetes,
    /// memory pressure repels only tasks without requests.
    ///
    /// # Errors
    /// Returns the first taint that none of the lists tolerates.
    pub fn check_taints(
        &self,
        tolerations: &[&[Toleration]],
        has_requests: bool,
    ) -> Result<(), Infeasibility> {
        let check = |taint: &Taint| {
            let is_tolerated = taint.effect == "PreferNoSchedule"
                || tolerations.iter().any(|list| tolerates(list, taint));
            is_tolerated
                .then_some(())
                .ok_or_else(|| Infeasibility::Tainted(format_taint(taint)))
        };
        self.taints.iter().try_for_each(check)?;
        let present = self.conditions.iter().filter(|one| one.status == "True");
        let mut keys = present.filter_map(|condition| match condition.kind.as_str() {
            "MemoryPressure" if !has_requests => Some("node.kubernetes.io/memory-pressure"),
            "PIDPressure" => Some("node.kubernetes.io/pid-pressure"),
            _ => None,
        });
        keys.try_for_each(|key| {
            check(&Taint {
                key: key.to_owned(),
                effect: "NoSchedule".to_owned(),
                ..Taint::default()
            })
        })
    }

    /// Returns why the agent cannot give a task an address of the Pod network. A missing route to
    /// another host does not keep it from that.
    fn network_problem(&self) -> Option<&str> {
        let is_present = |c: &&Condition| c.kind == NETWORK_UNAVAILABLE && c.status == "True";
        let reason = self.conditions.iter().find(is_present)?.reason.as_deref();
        reason.filter(|reason| *reason != "NoRouteCreated")
    }
}

impl fmt::Display for Infeasibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Constraint(constraint) => {
                write!(f, "requires {} {:?}", constraint.attribute, constraint.operator)?;
                match constraint.values.as_slice() {
                    [] => Ok(()),
                    values => write!(f, " [{}]", values.join(", ")),
                }
            }
            Self::MissingAbility(Ability::Images) => f.write_str(
                "cannot run images, which needs Linux 5.12 or later, and root or `stoa up` with user namespaces; see `stoa doctor` on its host, or run host processes (in a Pod, with runtimeClassName: process)",
            ),
            Self::MissingAbility(ability @ (Ability::UserNamespaces | Ability::NamespaceUser)) => {
                write!(f, "cannot {ability}, which needs root")
            }
            Self::MissingAbility(ability) => write!(f, "cannot {ability}"),
            Self::NetworkUnavailable(reason) => {
                write!(f, "has the condition NetworkUnavailable ({reason})")
            }
            Self::Affinity => f.write_str("meets none of the terms of its node affinity"),
            Self::Tainted(taint) => write!(f, "has the taint {taint}, which it does not tolerate"),
        }
    }
}

/// Formats a taint as kubectl does.
fn format_taint(taint: &Taint) -> String {
    let Taint {
        key, value, effect, ..
    } = taint;
    match value.as_deref() {
        None | Some("") => format!("{key}:{effect}"),
        Some(value) => format!("{key}={value}:{effect}"),
    }
}

/// Whether a toleration names the taint that stands for a cordon. One for all taints does not count,
/// because a Task's never has.
#[must_use]
pub fn tolerates_cordon(tolerations: &[Toleration]) -> bool {
    let mut all = tolerations.iter();
    all.any(|one| one.key.as_deref() == Some("node.kubernetes.io/unschedulable"))
}

/// Returns a phrase about the agent if one of its maintenance windows excludes a task that is
/// expected to run this long. A task without an expected duration may start until the window does.
#[must_use]
pub fn maintenance_conflict(
    windows: &[Maintenance],
    expected_ms: Option<u64>,
    now_ms: u64,
) -> Option<String> {
    let ms = |time: &Time| u64::try_from(time.0.as_millisecond()).unwrap_or(0);
    windows.iter().find_map(|window| {
        let from = window.from.as_ref().map_or(0, ms);
        let until = window.until.as_ref().map_or(u64::MAX, ms);
        if until <= now_ms {
            return None;
        }
        if from <= now_ms {
            return Some(match &window.until {
                Some(until) => format!("is down for maintenance until {}", until.0),
                None => "is down for maintenance".to_owned(),
            });
        }
        let stays = expected_ms.is_some_and(|stay| now_ms.saturating_add(stay) > from);
        if !stays {
            return None;
        }
        let from = window.from.as_ref()?.0;
        Some(format!(
            "goes down for maintenance at {from}, before the task is expected to finish"
        ))
    })
}

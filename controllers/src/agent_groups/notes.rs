//! `ScalingNotes`: what the groups do for waiting work, for its explanation.
//!
//! Tenants read these, so they contain nothing that a site's command or a lender has written.

use std::collections::BTreeMap;

use stoa_manifests::explain::Explanation;
use stoa_manifests::kinds::agent_group::HostProvisioning;

use super::demand::WaitingKey;
use super::group::{GroupBlocker, GroupView, MemberStage};
use super::plan::{CapacityPlan, GroupEffect};
use crate::model::{ObjectKey, ObjectKeyExt};
use crate::queue::TaskClass;
use crate::txn;

/// The most groups for which an explanation says why they do not suit.
const UNSUITED_MAX: usize = 3;

/// The sentences for each class, and whether agents are starting for it.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct ScalingNotes(BTreeMap<WaitingKey, (String, bool)>);

impl ScalingNotes {
    pub(super) fn new(views: &[GroupView<'_>], plan: &CapacityPlan) -> Self {
        let notes = plan.effects.iter().map(|(key, effects)| {
            let texts = effects
                .iter()
                .map(|(at, effect)| describe(&views[*at], plan.groups[*at].added, *effect));
            let is_starting = effects
                .iter()
                .any(|(_, effect)| *effect == GroupEffect::Starting);
            let mut text = texts.collect::<Vec<_>>().join("; ");
            if plan.moving.contains(key) {
                text.push_str(", so that its whole group can move");
            }
            (key.clone(), (text, is_starting))
        });
        let unsuited = plan.unsuited.iter().map(|(key, reasons)| {
            let mut reasons = Vec::from_iter(reasons);
            reasons.sort_by_key(|(_, (mismatch, _))| *mismatch);
            let texts = reasons
                .into_iter()
                .take(UNSUITED_MAX)
                .map(|(at, (_, why))| {
                    format!(
                        "a new agent of group {} would not take it: {why}",
                        views[*at].name
                    )
                });
            (key.clone(), (texts.collect::<Vec<_>>().join("; "), false))
        });
        Self(notes.chain(unsuited).collect())
    }

    /// Adds the class's note to its explanation.
    pub(crate) fn add_to(&self, class: &(ObjectKey, TaskClass), explanation: &mut Explanation) {
        match self.get(class) {
            Some((text, true)) => {
                explanation.summary.clone_from(text);
                explanation.waits_for = Some("those agents to become ready".to_owned());
                explanation.notes.clear();
            }
            Some((text, false)) => explanation.summary = format!("{}; {text}", explanation.summary),
            None => {}
        }
    }

    /// Whether hosts are being started for the class.
    pub(crate) fn awaits_hosts(&self, class: &(ObjectKey, TaskClass)) -> bool {
        matches!(self.get(class), Some((_, true)))
    }

    fn get(&self, (framework, class): &(ObjectKey, TaskClass)) -> Option<&(String, bool)> {
        let class = framework
            .placeholder_owner()
            .is_none()
            .then(|| class.clone());
        self.0.get(&(framework.clone(), class))
    }
}

fn describe(view: &GroupView<'_>, added: usize, effect: GroupEffect) -> String {
    let name = view.name;
    match (effect, view.blocker.unwrap_or(GroupBlocker::AtMaximum)) {
        (GroupEffect::Starting, _) => {
            let lender = lender_note(view)
                .map(|text| format!(", but {text}"))
                .unwrap_or_default();
            match view.count(MemberStage::Starting) + added {
                1 => format!("1 agent of group {name} is starting{lender}"),
                count => format!("{count} agents of group {name} are starting{lender}"),
            }
        }
        (GroupEffect::Unsuitable, _) => format!(
            "group {name} starts no agent, because an empty one of its agents does not take it"
        ),
        (GroupEffect::Blocked, GroupBlocker::AtMaximum)
            if view.state.size() + added < view.bounds.1 =>
        {
            format!(
                "it needs more agents than group {name} may add below its maximum of {}",
                view.bounds.1
            )
        }
        (GroupEffect::Blocked, GroupBlocker::AtMaximum) => {
            format!("group {name} is at its maximum of {}", view.bounds.1)
        }
        (GroupEffect::Blocked, GroupBlocker::Deleted) => format!("group {name} is being deleted"),
        (GroupEffect::Blocked, GroupBlocker::NoProvisioner) => {
            format!("group {name} has no provisioner")
        }
        (GroupEffect::Blocked, GroupBlocker::LenderUnreachable) => {
            format!("the lender of group {name} is unreachable")
        }
        (GroupEffect::Blocked, GroupBlocker::Backoff(until)) => {
            format!(
                "group {name} has lost a host or failed to start one, and tries again at {}",
                txn::format_time(until)
            )
        }
    }
}

/// Says why the lender has not started an agent of the group.
pub(super) fn lender_note(view: &GroupView<'_>) -> Option<&'static str> {
    if view.blocker == Some(GroupBlocker::LenderUnreachable) {
        return Some("the lender is unreachable");
    }
    let starting = view
        .members
        .iter()
        .filter(|(_, stage)| *stage == MemberStage::Starting);
    let mut reasons = starting.filter_map(|(agent, _)| agent.provisioning()?.reason.as_deref());
    reasons.find_map(|reason| match reason {
        HostProvisioning::LENDER_AT_LIMIT => Some("the lender's pool is at its limit"),
        HostProvisioning::LENDER_FULL => Some("the lender has no suitable free capacity"),
        _ => None,
    })
}

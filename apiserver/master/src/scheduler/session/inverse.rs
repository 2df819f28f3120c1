//! Inverse offers: the framework is told that an agent on which it has tasks will be away.
//!
//! They are advice, as in Mesos: the agent is drained on time whatever the framework answers. So they are not stored,
//! and each new stream is told them again.

use std::collections::{BTreeMap, BTreeSet};

use manifests::kinds::Maintenance;
use serde_json::Value;

use super::{Out, Session, events};

/// An answered inverse offer is made again after this, unless the answer names a time: Mesos's default.
const REFUSE_MS: u64 = 5_000;

/// The maintenance windows of those agents that have any.
pub type Windows = BTreeMap<String, Vec<Maintenance>>;

/// The inverse offers of one stream.
#[derive(Debug, Default)]
pub(super) struct Notices {
    by_agent: BTreeMap<String, Notice>,
    made: u64,
}

#[derive(Debug)]
struct Notice {
    id: String,
    window: Maintenance,
    /// Once it is answered: when it is made again.
    again_ms: Option<u64>,
}

impl Session {
    /// Makes the inverse offers that are due, and rescinds those whose window or tasks are gone.
    pub fn warn(&mut self, framework: &Value, windows: &Windows, now_ms: u64) -> Vec<Out> {
        if windows.is_empty() && self.notices.by_agent.is_empty() {
            return Vec::new();
        }
        let running = self.tasks.values().filter(|task| task.state.is_active());
        let agents: BTreeSet<&String> = running.filter_map(|task| task.agent.as_ref()).collect();
        let next = |agent: &String| Maintenance::next(windows.get(agent)?, now_ms);
        let mut out = Vec::new();
        let Notices { by_agent, made } = &mut self.notices;
        by_agent.retain(|agent, notice| {
            let holds = agents.contains(agent) && next(agent) == Some(&notice.window);
            if !holds && notice.again_ms.is_none() {
                out.push(Out::Tell(events::rescind_inverse_offer(&notice.id)));
            }
            holds && notice.again_ms.is_none_or(|again_ms| again_ms > now_ms)
        });
        for agent in agents {
            let Some(window) = next(agent).filter(|_| !by_agent.contains_key(agent)) else {
                continue;
            };
            *made += 1;
            let id = format!("inverse-{}-{made}", self.stream);
            let away = mesos::offer::unavailability(window);
            out.push(Out::Tell(events::inverse_offer(
                &id, framework, agent, &away,
            )));
            let notice = Notice {
                id,
                window: window.clone(),
                again_ms: None,
            };
            by_agent.insert(agent.clone(), notice);
        }
        out
    }

    /// The framework accepts or declines these inverse offers, and does not want them again for `refuse_ms`.
    pub fn heed(&mut self, ids: &BTreeSet<String>, refuse_ms: Option<u64>, now_ms: u64) {
        let again_ms = now_ms.saturating_add(refuse_ms.unwrap_or(REFUSE_MS));
        let notices = self.notices.by_agent.values_mut();
        for notice in notices.filter(|notice| ids.contains(&notice.id)) {
            notice.again_ms = Some(again_ms);
        }
    }
}

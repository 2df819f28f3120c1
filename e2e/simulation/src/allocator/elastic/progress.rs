//! Checks that work does not wait although the groups could serve it.

use std::collections::BTreeMap;

use serde_json::Value;
use stoa_manifests::lifecycle::TaskState;

use super::{ElasticHistory, HistoryResult};
use crate::allocator::agent_groups::members;
use crate::allocator::server::{key_of, state};

fn cpus(task: &Value) -> u64 {
    let text = task["spec"]["resources"]["cpus"].as_str();
    text.and_then(|text| text.parse().ok()).unwrap_or(1)
}

fn has_opted_in(task: &Value) -> bool {
    task["spec"]["tolerations"]
        .as_array()
        .is_some_and(|all| !all.is_empty())
}

impl ElasticHistory {
    /// Checks that every task has finished that fits on the groups at their maximum, with its gang.
    pub(super) fn check_finished(&self) -> HistoryResult {
        let server = &self.simulation.server;
        let left = || {
            server
                .all("tasks")
                .filter(|task| state(task) != TaskState::Finished)
        };
        for task in left() {
            let gang = &task["spec"]["group"];
            let size = left().filter(|other| !gang.is_null() && other["spec"]["group"] == *gang);
            let size = size.count().max(1) as u64;
            let needs_zone =
                task["metadata"]["annotations"]["stoa.dev/required-topology"].is_string();
            let mut slots: BTreeMap<_, u64> = BTreeMap::new();
            for (_, group) in self
                .site
                .groups()
                .filter(|(_, it)| !it.is_borrowed || has_opted_in(task))
            {
                *slots.entry(needs_zone.then_some(group.zone)).or_default() +=
                    group.cpus / cpus(task) * group.max;
            }
            let is_allowed = task["spec"]["framework"] == "f" || cpus(task) <= self.limit;
            if is_allowed && slots.values().any(|count| size <= *count) {
                return Err(format!(
                    "task {} has not finished: {}",
                    key_of(task),
                    task["status"]
                ));
            }
        }
        Ok(())
    }

    /// Checks that no single task of the pool without a limit waits for a group that could grow.
    pub(super) fn check_served(&self) -> HistoryResult {
        let server = &self.simulation.server;
        let waiting = server
            .all("tasks")
            .filter(|task| state(task) == TaskState::Pending && task["spec"]["framework"] == "f");
        for task in waiting
            .filter(|task| task["spec"]["group"].is_null() && task["status"]["notBefore"].is_null())
        {
            for (name, group) in self.site.groups() {
                if cpus(task) <= group.cpus
                    && (has_opted_in(task) || !group.is_borrowed)
                    && (members(server, name).count() as u64) < group.max
                {
                    return Err(format!(
                        "task {} waits although group {name} could grow: {}",
                        key_of(task),
                        task["status"]["waiting"]
                    ));
                }
            }
        }
        Ok(())
    }
}

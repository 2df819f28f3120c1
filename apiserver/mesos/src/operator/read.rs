//! Responses to the read-only calls of the v1 operator API.

use serde_json::{Value, json};
use stoa_manifests::kinds::AgentPhase;
use stoa_mesos_types::names;

use super::message;
use super::quota;
use super::snapshot::{OperatorSnapshot, SnapshotKey};
use super::task_summary::{MesosTaskList, MesosTaskSummary};
use super::totals::{SnapshotTotals, UsageTotals};
use super::writer::ResponseWriter;

/// The data from which one response is built.
#[derive(Debug)]
pub(crate) struct OperatorView<'a> {
    /// The snapshot, filtered for the caller.
    pub(crate) snapshot: &'a OperatorSnapshot,
    /// Totals over the snapshot.
    pub(crate) totals: SnapshotTotals<'a>,
}

impl<'a> OperatorView<'a> {
    /// Computes the totals for a filtered snapshot.
    pub(crate) fn new(snapshot: &'a OperatorSnapshot) -> Self {
        let totals = SnapshotTotals::from_snapshot(snapshot);
        Self { snapshot, totals }
    }

    /// Returns all visible tasks and executors.
    pub(crate) fn summaries(
        &self,
    ) -> impl Iterator<Item = (&'a SnapshotKey, &'a MesosTaskSummary)> {
        self.snapshot
            .tasks
            .iter()
            .map(|(key, summary)| (key, &**summary))
    }

    /// Returns the tasks that Mesos would show in the list `stage`: live, unreachable or completed.
    pub(crate) fn tasks(
        &self,
        stage: MesosTaskList,
    ) -> impl Iterator<Item = (&'a SnapshotKey, &'a MesosTaskSummary)> {
        let tasks = self.summaries().filter(|(_, summary)| summary.is_task());
        tasks.filter(move |(key, summary)| self.totals.task_list(&key.0, summary) == stage)
    }

    /// Returns the non-terminal executors.
    pub(crate) fn executors(
        &self,
    ) -> impl Iterator<Item = (&'a SnapshotKey, &'a MesosTaskSummary)> {
        let live = |summary: &MesosTaskSummary| !summary.is_task() && !summary.state.is_terminal();
        self.summaries().filter(move |(_, summary)| live(summary))
    }

    /// Returns a task's role.
    pub(crate) fn role(&self, key: &SnapshotKey, summary: &'a MesosTaskSummary) -> String {
        names::role(self.totals.pool(&key.0, summary))
    }
}

/// Writes the response to `GET_STATE`. The same state is sent at the start of an event stream.
pub(crate) fn state(view: &OperatorView<'_>, writer: &mut ResponseWriter) {
    writer.enter("get_state");
    tasks(view, writer);
    executors(view, writer);
    frameworks(view, writer);
    agents(view, writer);
    writer.leave();
}

/// `GET_TASKS`.
pub(crate) fn tasks(view: &OperatorView<'_>, writer: &mut ResponseWriter) {
    writer.enter("get_tasks");
    for (name, stage) in [
        ("tasks", MesosTaskList::Live),
        ("unreachable_tasks", MesosTaskList::Unreachable),
        ("completed_tasks", MesosTaskList::Completed),
    ] {
        let tasks = view.tasks(stage);
        let tasks = tasks.map(|(key, summary)| message::task(summary, &view.role(key, summary)));
        writer.list(name, tasks);
    }
    writer.leave();
}

/// `GET_EXECUTORS`.
pub(crate) fn executors(view: &OperatorView<'_>, writer: &mut ResponseWriter) {
    writer.enter("get_executors");
    let executors = view.executors();
    writer.list(
        "executors",
        executors.map(|(_, summary)| message::executor(summary)),
    );
    writer.leave();
}

/// `GET_FRAMEWORKS`.
pub(crate) fn frameworks(view: &OperatorView<'_>, writer: &mut ResponseWriter) {
    writer.enter("get_frameworks");
    let empty = UsageTotals::default();
    for (name, ended) in [("frameworks", false), ("completed_frameworks", true)] {
        let all = view.snapshot.frameworks.iter();
        let seen = all.filter(|(_, framework)| message::has_ended(framework) == ended);
        let output = seen.map(|(key, framework)| {
            let sum = view
                .totals
                .frameworks
                .get(&(key.0.as_str(), key.1.as_str()));
            message::framework(key, framework, sum.unwrap_or(&empty))
        });
        writer.list(name, output);
    }
    writer.leave();
}

/// `GET_AGENTS`. Agents that are not ready are listed as recovered.
pub(crate) fn agents(view: &OperatorView<'_>, writer: &mut ResponseWriter) {
    writer.enter("get_agents");
    let empty = UsageTotals::default();
    let all = || view.snapshot.agents.iter();
    let ready = all().filter(|(_, agent)| message::phase(agent) == AgentPhase::Ready);
    let ready = ready.map(|((_, name), agent)| {
        let sum = view.totals.agents.get(name.as_str());
        message::agent(name, agent, sum.unwrap_or(&empty))
    });
    writer.list("agents", ready);
    let not_ready = all().filter(|(_, agent)| message::phase(agent) != AgentPhase::Ready);
    let not_ready = not_ready.map(|((_, name), agent)| message::agent_info(name, agent));
    writer.list("recovered_agents", not_ready);
    writer.leave();
}

/// `GET_ROLES`: all existing pools and all pools that frameworks refer to.
pub(crate) fn roles(view: &OperatorView<'_>, writer: &mut ResponseWriter) {
    writer.enter("get_roles");
    let empty = UsageTotals::default();
    let roles = pool_names(view).into_iter().map(|name| {
        let pool = view.snapshot.pools.get(&(String::new(), name.to_owned()));
        let sum = view.totals.pools.get(name).unwrap_or(&empty);
        message::role(&names::role(name), pool.map(|pool| &**pool), sum)
    });
    writer.list("roles", roles);
    writer.leave();
}

/// Returns the names of all pools.
pub(crate) fn pool_names<'a>(view: &OperatorView<'a>) -> std::collections::BTreeSet<&'a str> {
    let made = view.snapshot.pools.keys().map(|(_, name)| name.as_str());
    made.chain(view.totals.pools.keys().copied()).collect()
}

/// Returns a Mesos `WeightInfo` message for every pool.
pub(crate) fn weights(snapshot: &OperatorSnapshot) -> Vec<Value> {
    let pools = snapshot.pools.iter();
    let weights = pools
        .map(|((_, name), pool)| json!({"role": names::role(name), "weight": pool.spec.weight}));
    weights.collect()
}

/// Returns a Mesos `QuotaStatus` message, which lists the pools that have a quota.
pub(crate) fn quotas(snapshot: &OperatorSnapshot) -> Value {
    let pools = snapshot.pools.iter();
    let set = pools.filter_map(|((_, name), pool)| {
        let quota = pool.spec.quota.as_ref()?;
        let is_set = !quota.guarantees.is_empty() || !quota.limits.is_empty();
        is_set.then(|| (names::role(name), quota))
    });
    let mut infos = Vec::new();
    let mut configs = Vec::new();
    for (role, quota) in set {
        infos.push(json!({"role": role, "guarantee": quota::resources(&quota.guarantees)}));
        configs.push(json!({
            "role": role, "guarantees": quota::scalars(&quota.guarantees),
            "limits": quota::scalars(&quota.limits),
        }));
    }
    json!({"infos": infos, "configs": configs})
}

/// `GET_WEIGHTS`.
pub(crate) fn get_weights(view: &OperatorView<'_>, writer: &mut ResponseWriter) {
    writer.enter("get_weights");
    writer.list("weight_infos", weights(view.snapshot).into_iter());
    writer.leave();
}

/// `GET_QUOTA`.
pub(crate) fn get_quota(view: &OperatorView<'_>, writer: &mut ResponseWriter) {
    writer.enter("get_quota");
    writer.field("status", &quotas(view.snapshot));
    writer.leave();
}

/// Writes the response to `GET_OPERATIONS`. The list is always empty: Stoa applies each operation
/// as a single write, so none is ever pending.
pub(crate) fn operations(writer: &mut ResponseWriter) {
    writer.enter("get_operations");
    writer.list("operations", std::iter::empty());
    writer.leave();
}

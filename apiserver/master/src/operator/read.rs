//! Answers of the v1 operator API to calls that read.

use manifests::kinds::AgentPhase;
use mesos::names;
use serde_json::{Value, json};

use super::board::{Board, Key};
use super::card::{Card, Stage};
use super::message;
use super::quota;
use super::sheet::Sheet;
use super::tally::{Sum, Tally};

/// What one answer is made from.
#[derive(Debug)]
pub(crate) struct View<'a> {
    /// What the caller may see of the cluster.
    pub(crate) board: &'a Board,
    /// Its sums.
    pub(crate) tally: Tally<'a>,
}

impl<'a> View<'a> {
    /// The cluster as this caller sees it.
    pub(crate) fn new(board: &'a Board) -> Self {
        let tally = Tally::of(board);
        Self { board, tally }
    }

    /// Tasks and executors that the caller sees.
    pub(crate) fn cards(&self) -> impl Iterator<Item = (&'a Key, &'a Card)> {
        self.board.tasks.iter().map(|(key, card)| (key, &**card))
    }

    /// Tasks of one stage.
    pub(crate) fn tasks(&self, stage: Stage) -> impl Iterator<Item = (&'a Key, &'a Card)> {
        let tasks = self.cards().filter(|(_, card)| card.is_task());
        tasks.filter(move |(key, card)| card.stage(self.tally.is_over(&key.0, card)) == stage)
    }

    /// Executors that have not ended.
    pub(crate) fn executors(&self) -> impl Iterator<Item = (&'a Key, &'a Card)> {
        let live = |card: &Card| !card.is_task() && !card.state.is_terminal();
        self.cards().filter(move |(_, card)| live(card))
    }

    /// A task's role.
    pub(crate) fn role(&self, key: &Key, card: &'a Card) -> String {
        names::role(self.tally.pool(&key.0, card))
    }
}

/// `GET_STATE`, and the beginning of an event stream.
pub(crate) fn state(view: &View<'_>, sheet: &mut Sheet) {
    sheet.enter("get_state");
    tasks(view, sheet);
    executors(view, sheet);
    frameworks(view, sheet);
    agents(view, sheet);
    sheet.leave();
}

/// `GET_TASKS`.
pub(crate) fn tasks(view: &View<'_>, sheet: &mut Sheet) {
    sheet.enter("get_tasks");
    for (name, stage) in [
        ("tasks", Stage::Live),
        ("unreachable_tasks", Stage::Unreachable),
        ("completed_tasks", Stage::Completed),
    ] {
        let tasks = view.tasks(stage);
        let tasks = tasks.map(|(key, card)| message::task(card, &view.role(key, card)));
        sheet.list(name, tasks);
    }
    sheet.leave();
}

/// `GET_EXECUTORS`.
pub(crate) fn executors(view: &View<'_>, sheet: &mut Sheet) {
    sheet.enter("get_executors");
    let executors = view.executors();
    sheet.list(
        "executors",
        executors.map(|(_, card)| message::executor(card)),
    );
    sheet.leave();
}

/// `GET_FRAMEWORKS`.
pub(crate) fn frameworks(view: &View<'_>, sheet: &mut Sheet) {
    sheet.enter("get_frameworks");
    let nothing = Sum::default();
    for (name, over) in [("frameworks", false), ("completed_frameworks", true)] {
        let all = view.board.frameworks.iter();
        let seen = all.filter(|(_, framework)| message::is_over(framework) == over);
        let shown = seen.map(|(key, framework)| {
            let sum = view.tally.frameworks.get(&(key.0.as_str(), key.1.as_str()));
            message::framework(key, framework, sum.unwrap_or(&nothing))
        });
        sheet.list(name, shown);
    }
    sheet.leave();
}

/// `GET_AGENTS`. Agents that are not heard from are listed as recovered ones.
pub(crate) fn agents(view: &View<'_>, sheet: &mut Sheet) {
    sheet.enter("get_agents");
    let nothing = Sum::default();
    let all = || view.board.agents.iter();
    let ready = all().filter(|(_, agent)| message::phase(agent) == AgentPhase::Ready);
    let ready = ready.map(|((_, name), agent)| {
        let sum = view.tally.agents.get(name.as_str());
        message::agent(name, agent, sum.unwrap_or(&nothing))
    });
    sheet.list("agents", ready);
    let silent = all().filter(|(_, agent)| message::phase(agent) != AgentPhase::Ready);
    let silent = silent.map(|((_, name), agent)| message::agent_info(name, agent));
    sheet.list("recovered_agents", silent);
    sheet.leave();
}

/// `GET_ROLES`: all pools, and those that frameworks name.
pub(crate) fn roles(view: &View<'_>, sheet: &mut Sheet) {
    sheet.enter("get_roles");
    let nothing = Sum::default();
    let roles = pools(view).into_iter().map(|name| {
        let pool = view.board.pools.get(&(String::new(), name.to_owned()));
        let sum = view.tally.pools.get(name).unwrap_or(&nothing);
        message::role(&names::role(name), pool.map(|pool| &**pool), sum)
    });
    sheet.list("roles", roles);
    sheet.leave();
}

/// The names of all pools.
pub(crate) fn pools<'a>(view: &View<'a>) -> std::collections::BTreeSet<&'a str> {
    let made = view.board.pools.keys().map(|(_, name)| name.as_str());
    made.chain(view.tally.pools.keys().copied()).collect()
}

/// `WeightInfo` of every pool.
pub(crate) fn weights(board: &Board) -> Vec<Value> {
    let pools = board.pools.iter();
    let weights = pools
        .map(|((_, name), pool)| json!({"role": names::role(name), "weight": pool.spec.weight}));
    weights.collect()
}

/// `QuotaStatus`: pools that have a quota.
pub(crate) fn quotas(board: &Board) -> Value {
    let pools = board.pools.iter();
    let set = pools.filter_map(|((_, name), pool)| {
        let quota = pool.spec.quota.as_ref()?;
        let is_set = !quota.guarantees.is_empty() || !quota.limits.is_empty();
        is_set.then(|| (names::role(name), quota))
    });
    let (mut infos, mut configs) = (Vec::new(), Vec::new());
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
pub(crate) fn get_weights(view: &View<'_>, sheet: &mut Sheet) {
    sheet.enter("get_weights");
    sheet.list("weight_infos", weights(view.board).into_iter());
    sheet.leave();
}

/// `GET_QUOTA`.
pub(crate) fn get_quota(view: &View<'_>, sheet: &mut Sheet) {
    sheet.enter("get_quota");
    sheet.field("status", &quotas(view.board));
    sheet.leave();
}

/// `GET_OPERATIONS`: none is ever under way, since each is one write.
pub(crate) fn operations(sheet: &mut Sheet) {
    sheet.enter("get_operations");
    sheet.list("operations", std::iter::empty());
    sheet.leave();
}

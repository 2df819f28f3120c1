//! The agents of the overview: one short array for each, and the difference between two lists.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};
use stoa_manifests::condition::Condition;
use stoa_manifests::kinds::{AgentAvailability, AgentPhase, Drain};
use stoa_manifests::resources::{ResourceList, Resources};
use stoa_objects::{keys, object};
use stoa_store::KvItem;

use super::tasks::{TaskSums, TileAmounts, tile_amounts};
use crate::object_index::ObjectIndex;

/// All agents.
#[derive(Debug, Default)]
pub(crate) struct AgentIndex {
    /// Each tile is without its tasks.
    agents: BTreeMap<Box<[u8]>, (AgentTile, Resources)>,
    total: Resources,
}

/// An agent, and what its tasks request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AgentTile {
    name: Arc<str>,
    state: Cow<'static, str>,
    tasks: usize,
    used: TileAmounts,
    allocatable: TileAmounts,
}

/// The difference between two lists of tiles.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct AgentChanges {
    changed: Vec<AgentTile>,
    removed: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct TileAgent {
    spec: TileAgentSpec,
    status: TileAgentStatus,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct TileAgentSpec {
    unschedulable: bool,
    drain: Option<Drain>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct TileAgentStatus {
    phase: AgentPhase,
    allocatable: ResourceList,
    conditions: Vec<Condition>,
}

impl AgentIndex {
    /// The tiles in the order of their names, without their tasks.
    pub(crate) fn tiles(&self) -> Vec<AgentTile> {
        self.agents.values().map(|(tile, _)| tile.clone()).collect()
    }

    /// What all agents can allocate together.
    pub(crate) fn total(&self) -> &Resources {
        &self.total
    }
}

impl ObjectIndex for AgentIndex {
    fn set(&mut self, key: &[u8], item: Option<&KvItem>) {
        if let Some((_, counted)) = self.agents.remove(key) {
            self.total = self.total.saturating_sub(&counted);
        }
        let Some((item, parts)) = item.zip(keys::parse(key)) else {
            return;
        };
        let agent: TileAgent = object::decode_as(&item.value).unwrap_or_default();
        let allocatable = agent.status.allocatable.exact().unwrap_or_default();
        let tile = AgentTile {
            name: parts.name.into(),
            state: state(&agent),
            tasks: 0,
            used: TileAmounts::default(),
            allocatable: tile_amounts(&allocatable),
        };
        let mut counted = allocatable.without_ports();
        match self.total.checked_add(&counted) {
            Ok(total) => self.total = total,
            Err(_overflow) => counted = Resources::default(),
        }
        self.agents.insert(key.into(), (tile, counted));
    }

    fn keys(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.agents.keys().map(|key| &**key)
    }
}

fn state(TileAgent { spec, status }: &TileAgent) -> Cow<'static, str> {
    let drain = spec.drain.as_ref();
    let availability =
        AgentAvailability::new(status.phase, spec.unschedulable, drain, &status.conditions);
    if availability != AgentAvailability::Ready {
        return format!("{availability:?}").into();
    }
    let problem =
        stoa_health::conditions::problems("Agent", &status.conditions, jiff::Timestamp::MAX).next();
    problem.map_or("Ready".into(), |(_, health)| health.reason.into())
}

impl AgentChanges {
    /// Compares two lists that are in the order of names.
    pub(crate) fn between(before: &[AgentTile], now: &[AgentTile]) -> Self {
        let mut changes = Self::default();
        let mut before = before.iter().peekable();
        for tile in now {
            while let Some(gone) = before.next_if(|old| old.name < tile.name) {
                changes.removed.push(gone.name.to_string());
            }
            if before.next_if(|old| old.name == tile.name) != Some(tile) {
                changes.changed.push(tile.clone());
            }
        }
        changes
            .removed
            .extend(before.map(|gone| gone.name.to_string()));
        changes
    }
}

impl AgentTile {
    /// Sets what the agent's tasks request.
    pub(crate) fn set_load(&mut self, sums: &TaskSums) {
        let load = sums.load(&self.name);
        (self.tasks, self.used) = (load.tasks, load.requests);
    }
}

impl Serialize for AgentTile {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let in_units = |[cpus, mem, gpus]: TileAmounts| {
            (
                cpus as f64 / 1_000.0,
                (mem / 1_000).div_ceil(1 << 20),
                gpus / 1_000,
            )
        };
        let used = in_units(self.used);
        let all = in_units(self.allocatable);
        let name = &*self.name;
        let state = &*self.state;
        let tasks = self.tasks;
        (
            name, state, tasks, used.0, all.0, used.1, all.1, used.2, all.2,
        )
            .serialize(serializer)
    }
}

//! Sums of tasks: by state, by the reason for which they wait, and by agent.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde::{Deserialize, Serialize};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::resources::{CPUS, GPUS, MEM, ResourceList, Resources};
use stoa_objects::{keys, object};
use stoa_store::KvItem;

use crate::cluster_counts::{CountedKind, CountedObject};
use crate::object_index::ObjectIndex;

/// The reason of a task that the scheduler has not explained yet.
const QUEUED: &str = "Queued";

/// Clients can write any reason, so only the largest groups are sent.
const GROUPS_MAX: usize = 32;

const EXAMPLES_MAX: usize = 3;

/// Thousandths of CPUs, of bytes of memory and of GPUs. No sum of valid amounts overflows.
pub(super) type TileAmounts = [u128; 3];

/// The amounts that a tile shows.
pub(super) fn tile_amounts(resources: &Resources) -> TileAmounts {
    [CPUS, MEM, GPUS].map(|name| resources.get(name).as_u128())
}

/// The sums of the tasks of one namespace, or of all.
#[derive(Debug, Default)]
pub(crate) struct TaskSums {
    /// What each task adds to the sums.
    tasks: HashMap<Arc<[u8]>, (TaskState, TaskPlace)>,
    states: BTreeMap<TaskState, usize>,
    /// By reason.
    waiting: BTreeMap<String, WaitingKeys>,
    agents: HashMap<String, AgentTaskSum>,
    /// Grows whenever a sum changes. Most writes to a running task change none.
    pub(crate) generation: u64,
}

/// Tasks by the second in which they began to wait.
type WaitingKeys = BTreeSet<(i64, Arc<[u8]>)>;

#[derive(Debug, PartialEq, Eq)]
enum TaskPlace {
    Queue { reason: String, since_s: i64 },
    Agent(String, TileAmounts),
    Nowhere,
}

/// The tasks that hold resources of one agent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct AgentTaskSum {
    pub(super) tasks: usize,
    pub(super) requests: TileAmounts,
}

/// Pending tasks with the same main reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct WaitingGroup {
    reason: String,
    count: usize,
    since: String,
    summary: String,
    examples: Vec<WaitingExample>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct WaitingExample {
    namespace: String,
    name: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct SummedTask {
    metadata: SummedMetadata,
    spec: SummedBinding,
    status: SummedStatus,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SummedMetadata {
    creation_timestamp: Option<Time>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct SummedBinding {
    agent: Option<String>,
    resources: ResourceList,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct SummedStatus {
    state: TaskState,
    /// A run is charged for the resources that it was started with.
    process: Option<SummedBinding>,
    waiting: Option<SummedExplanation>,
}

#[derive(Debug, Default, Deserialize)]
struct SummedExplanation {
    summary: String,
}

impl TaskSums {
    /// The number of tasks in each state that has any.
    pub(crate) fn states(&self) -> BTreeMap<TaskState, usize> {
        let mut states = self.states.clone();
        states.retain(|_, count| *count > 0);
        states
    }

    /// The groups of pending tasks, the largest first. `read` returns a stored task.
    pub(crate) fn waiting(&self, read: impl Fn(&[u8]) -> Option<KvItem>) -> Vec<WaitingGroup> {
        let mut groups: Vec<_> = self.waiting.iter().collect();
        groups.sort_by_key(|(_, tasks)| Reverse(tasks.len()));
        let groups = groups.into_iter().take(GROUPS_MAX);
        let groups = groups.filter_map(|(reason, tasks)| {
            let (since_s, oldest) = tasks.first()?;
            let oldest = read(oldest).and_then(|item| object::decode_as::<SummedTask>(&item.value));
            let explanation = oldest.and_then(|task| task.status.waiting);
            let examples = tasks.iter().take(EXAMPLES_MAX);
            let examples = examples.filter_map(|(_, key)| keys::parse(key));
            let examples = examples.map(|parts| WaitingExample {
                namespace: parts.namespace.unwrap_or_default().to_owned(),
                name: parts.name.to_owned(),
            });
            Some(WaitingGroup {
                reason: reason.clone(),
                count: tasks.len(),
                since: Timestamp::from_second(*since_s).ok()?.to_string(),
                summary: explanation.unwrap_or_default().summary,
                examples: examples.collect(),
            })
        });
        groups.collect()
    }

    pub(super) fn load(&self, agent: &str) -> AgentTaskSum {
        self.agents.get(agent).copied().unwrap_or_default()
    }

    fn add(&mut self, key: Arc<[u8]>, state: TaskState, place: TaskPlace) {
        *self.states.entry(state).or_default() += 1;
        match &place {
            TaskPlace::Queue { reason, since_s } => {
                let group = self.waiting.entry(reason.clone()).or_default();
                group.insert((*since_s, Arc::clone(&key)));
            }
            TaskPlace::Agent(agent, requests) => {
                let load = self.agents.entry(agent.clone()).or_default();
                load.tasks += 1;
                load.requests = std::array::from_fn(|n| load.requests[n] + requests[n]);
            }
            TaskPlace::Nowhere => {}
        }
        self.tasks.insert(key, (state, place));
    }

    fn remove(&mut self, key: &[u8]) -> Option<()> {
        let (key, (state, place)) = self.tasks.remove_entry(key)?;
        *self.states.get_mut(&state)? -= 1;
        match place {
            TaskPlace::Queue { reason, since_s } => {
                let group = self.waiting.get_mut(&reason)?;
                group.remove(&(since_s, key));
                if group.is_empty() {
                    self.waiting.remove(&reason);
                }
            }
            TaskPlace::Agent(agent, requests) => {
                let load = self.agents.get_mut(&agent)?;
                load.tasks -= 1;
                load.requests = std::array::from_fn(|n| load.requests[n] - requests[n]);
                if load.tasks == 0 {
                    self.agents.remove(&agent);
                }
            }
            TaskPlace::Nowhere => {}
        }
        Some(())
    }
}

impl ObjectIndex for TaskSums {
    fn set(&mut self, key: &[u8], item: Option<&KvItem>) {
        let new = item.map(|item| parse(item).unwrap_or((TaskState::Unknown, TaskPlace::Nowhere)));
        if self.tasks.get(key) == new.as_ref() {
            return;
        }
        self.generation += 1;
        self.remove(key);
        if let Some((state, place)) = new {
            self.add(key.into(), state, place);
        }
    }

    fn keys(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.tasks.keys().map(|key| &**key)
    }
}

fn parse(item: &KvItem) -> Option<(TaskState, TaskPlace)> {
    let SummedTask {
        metadata,
        spec,
        status,
    } = object::decode_as(&item.value)?;
    let place = match spec.agent {
        _ if status.state == TaskState::Pending => queue_place(item, metadata.creation_timestamp)?,
        Some(agent) if status.state.is_active() => {
            let requests = status.process.map_or(spec.resources, |run| run.resources);
            TaskPlace::Agent(agent, tile_amounts(&requests.exact().unwrap_or_default()))
        }
        Some(_) | None => TaskPlace::Nowhere,
    };
    Some((status.state, place))
}

/// The reason and the time are those of the metric `stoa_tasks_waiting`. That has no time for a task
/// that waits for a parent or a scheduling gate, so its creation counts.
fn queue_place(item: &KvItem, created: Option<Time>) -> Option<TaskPlace> {
    match CountedObject::parse(CountedKind::Task, object::stored_json(item))? {
        CountedObject::Task {
            reason,
            waits_since_s,
            ..
        } => Some(TaskPlace::Queue {
            reason: if reason.is_empty() {
                QUEUED.to_owned()
            } else {
                reason
            },
            since_s: waits_since_s.or(created.map(|at| at.0.as_second()))?,
        }),
        CountedObject::Agent { .. } => None,
    }
}

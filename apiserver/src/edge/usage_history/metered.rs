//! Passes the stored namespaces, agents and tasks to the meter.

use std::collections::BTreeMap;

use serde::Deserialize;
use stoa_manifests::codec;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::resources::{CPUS, DISK, GPUS, MEM, ResourceList, Resources};
use stoa_objects::{keys, object};
use stoa_store::{KvItem, StoreView};
use stoa_usage_history::{
    ChargedRun, UsageKind, UsageMeter, UsageQuantities, UsageReading, UsageSubject,
};

/// The fields of a Namespace, Agent, Framework or Task that the meter needs.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct MeteredObject {
    #[serde(skip)]
    uid: String,
    spec: MeteredSpec,
    status: MeteredStatus,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct MeteredSpec {
    framework: String,
    agent: Option<String>,
    pool: Option<String>,
    resources: ResourceList,
    /// A spec's submitter, or the account of a run's process.
    #[serde(alias = "account")]
    submitter: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct MeteredStatus {
    state: TaskState,
    attempt: u32,
    process: Option<MeteredSpec>,
    capacity: ResourceList,
    created_by: Option<String>,
    cpu_milliseconds: Option<u64>,
    peak_memory_bytes: Option<u64>,
}

impl MeteredStatus {
    /// Returns what a task's run has used, once it has ended.
    fn total(&self) -> Option<UsageReading> {
        if !self.state.is_terminal() {
            return None;
        }
        Some(UsageReading {
            cpu_us: self.cpu_milliseconds?.saturating_mul(1_000),
            memory_bytes: self.peak_memory_bytes.unwrap_or(0),
        })
    }
}

/// A meter, and the uid of each namespace as of the last change that it has seen.
#[derive(Debug)]
pub(crate) struct ClusterMeter {
    pub(crate) meter: UsageMeter,
    namespaces: BTreeMap<String, String>,
}

impl ClusterMeter {
    /// Starts with all that the view has. Blocks.
    pub(crate) fn new(now_ms: u64, view: &StoreView) -> Self {
        let mut own = Self {
            meter: UsageMeter::new(now_ms),
            namespaces: BTreeMap::new(),
        };
        for (group, plural) in [("", "namespaces"), (GROUP, "agents"), (GROUP, "tasks")] {
            for item in view.prefix(&keys::resource_prefix(group, plural)) {
                own.apply(now_ms, &item.key, || Some(item.clone()), view);
            }
        }
        own
    }

    /// Notes the new value of a key, or its deletion. Loads only the values that are metered.
    pub(crate) fn apply(
        &mut self,
        at_ms: u64,
        key: &[u8],
        new: impl FnOnce() -> Option<KvItem>,
        view: &StoreView,
    ) {
        let Some(key) = keys::parse(key) else { return };
        let parsed = || parse(&new()?);
        match (key.group, key.plural, key.namespace) {
            ("", "namespaces", None) => match parsed() {
                Some(new) => _ = self.namespaces.insert(key.name.to_owned(), new.uid),
                None => _ = self.namespaces.remove(key.name),
            },
            (GROUP, "agents", None) => {
                let cores = parsed().map(|agent| amount(&exact(&agent.status.capacity), CPUS));
                self.meter.set_agent(at_ms, key.name, cores);
            }
            (GROUP, "tasks", Some(namespace)) => {
                let names = (namespace.to_owned(), key.name.to_owned());
                let task = parsed();
                if let Some(MeteredObject { status, .. }) = &task
                    && let Some(total) = status.total()
                {
                    self.meter.read_last(at_ms, &names, status.attempt, total);
                }
                let run = task.and_then(|task| self.run((namespace, key.name), task, view));
                self.meter.set_task(at_ms, names, run);
            }
            _ => {}
        }
    }

    /// Returns a task's run if it holds resources. It is charged as the allocator charges it.
    fn run(
        &self,
        (namespace, name): (&str, &str),
        task: MeteredObject,
        view: &StoreView,
    ) -> Option<ChargedRun> {
        let MeteredObject { uid, spec, status } = task;
        if !status.state.is_active() {
            return None;
        }

        let agent = spec.agent?;
        let pool = spec.pool.or_else(|| {
            let framework = view.get(&keys::object(
                GROUP,
                "frameworks",
                Some(namespace),
                &spec.framework,
            ))?;
            parse(&framework)?.spec.pool
        });
        let process = status.process.unwrap_or_default();
        let charged = if process.resources.is_empty() {
            exact(&spec.resources)
        } else {
            exact(&process.resources)
        };
        // The same user as in the run's `RunSource`.
        let user = process.submitter.or(spec.submitter).or(status.created_by);
        let namespace_uid = self.namespaces.get(namespace).map_or("", String::as_str);
        Some(ChargedRun {
            task: UsageSubject::task((namespace, namespace_uid), name, &uid),
            attempt: status.attempt,
            agent: UsageSubject::named(UsageKind::Agent, &agent),
            pool: UsageSubject::named(UsageKind::Pool, &pool.unwrap_or_default()),
            user: UsageSubject::user((namespace, namespace_uid), &user.unwrap_or_default()),
            allocated: UsageQuantities {
                cpu_allocated: amount(&charged, CPUS),
                memory_allocated: amount(&charged, MEM),
                gpu_allocated: amount(&charged, GPUS),
                disk_allocated: amount(&charged, DISK),
                ..UsageQuantities::default()
            },
        })
    }
}

/// Returns the uid of the namespace that has this name now.
pub(crate) fn namespace_uid(view: &StoreView, name: &str) -> Option<String> {
    let item = view.get(&keys::object("", "namespaces", None, name))?;
    object::uid(&item).map(str::to_owned)
}

fn parse(item: &KvItem) -> Option<MeteredObject> {
    let json = object::json_without_metadata(item);
    // From bytes, the parser would check the encoding of each string on its own.
    let parsed = codec::from_str(std::str::from_utf8(&json).ok()?).ok()?;
    Some(MeteredObject {
        uid: object::uid(item).unwrap_or_default().to_owned(),
        ..parsed
    })
}

fn exact(list: &ResourceList) -> Resources {
    list.exact().unwrap_or_default()
}

fn amount(resources: &Resources, name: &str) -> f64 {
    resources.get(name).get() as f64 / 1e3
}

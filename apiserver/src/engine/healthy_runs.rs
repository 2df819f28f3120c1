//! `?omitHealthy=true`: a list of only those Pods or Tasks that have a problem, or are starting or
//! stopping. The list of problems reads these, and so decodes no other.
//!
//! A revision identifies one state of one object, so its verdict is computed once. Time alone can end a
//! problem, such as a recent restart, but starts none in an object that is healthy or has ended.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PodStatus;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use serde::Deserialize;
use serde::de::IgnoredAny;
use stoa_health::{Health, HealthLevel};
use stoa_manifests::kinds::{GROUP, Task, TaskSpec, TaskStatus};
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::StatusError;
use stoa_objects::{keys, object};
use stoa_store::{KvItem, Revision, StoreView};

use crate::flow_control::current;

/// Objects that are judged before other requests get a turn: about a millisecond.
const JUDGED_PER_TURN: usize = 64;

/// The verdicts on the Pods and Tasks that lists have seen.
#[derive(Debug, Default)]
pub(super) struct HealthCache {
    pods: Mutex<Verdicts>,
    tasks: Mutex<Verdicts>,
}

/// By the revision of the object.
type Verdicts = HashMap<Revision, Verdict>;

#[derive(Clone, Copy, Debug)]
enum Verdict {
    Omitted,
    /// Until then, or until the object changes.
    Listed(Option<Timestamp>),
}

/// Returns the health of a stored object, unless it cannot be decoded.
type HealthFn = fn(&KvItem, Timestamp) -> Option<Health>;

impl HealthCache {
    /// Returns, in order, the keys of the objects that are not omitted.
    ///
    /// # Errors
    /// 400 for a resource that has no health of its own.
    pub(super) async fn listed_keys(
        &self,
        view: &StoreView,
        resource: &ResourceDescriptor,
        namespace: Option<&str>,
        now: Timestamp,
    ) -> Result<Vec<Bytes>, StatusError> {
        let (verdicts, health): (_, HealthFn) = match resource.id() {
            ("", "pods") => (&self.pods, pod_health),
            (GROUP, "tasks") => (&self.tasks, task_health),
            _ => {
                let text = "omitHealthy applies only to pods and tasks";
                return Err(StatusError::bad_request(text));
            }
        };
        forget_old(&mut lock(verdicts), view, resource);

        let all = Vec::from_iter(view.keys(&keys::list_prefix(resource, namespace)));
        let mut listed = Vec::new();
        let mut judged = 0;
        for (key, revision) in all {
            let known = lock(verdicts).get(&revision).copied();
            let verdict = match known.filter(|verdict| verdict.holds_at(now)) {
                Some(verdict) => verdict,
                None => {
                    judged += 1;
                    if judged % JUDGED_PER_TURN == 0 {
                        current::end_turn().await;
                    }
                    let verdict = Verdict::new(view.get(&key).and_then(|item| health(&item, now)));
                    lock(verdicts).insert(revision, verdict);
                    verdict
                }
            };
            if let Verdict::Listed(_) = verdict {
                listed.push(key);
            }
        }
        Ok(listed)
    }
}

impl Verdict {
    fn new(health: Option<Health>) -> Self {
        match health {
            Some(health) if health.level < HealthLevel::Progressing => Self::Omitted,
            health => Self::Listed(health.and_then(|health| health.until)),
        }
    }

    fn holds_at(self, now: Timestamp) -> bool {
        !matches!(self, Self::Listed(Some(until)) if until <= now)
    }
}

fn lock(verdicts: &Mutex<Verdicts>) -> MutexGuard<'_, Verdicts> {
    verdicts.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Drops the verdicts on past states, once they outnumber the objects.
fn forget_old(verdicts: &mut Verdicts, view: &StoreView, resource: &ResourceDescriptor) {
    let prefix = keys::list_prefix(resource, None);
    if verdicts.len() > 2 * view.count_from(&prefix, &prefix) {
        let revisions = view.keys(&prefix).map(|(_, revision)| revision);
        let current = revisions.filter_map(|revision| Some((revision, *verdicts.get(&revision)?)));
        *verdicts = current.collect();
    }
}

/// The parts of an object that its health depends on. The field managers would take longest to decode.
#[derive(Deserialize)]
struct StoredRun<Spec, Status> {
    metadata: RunTimes,
    spec: Spec,
    status: Option<Status>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RunTimes {
    creation_timestamp: Option<Time>,
    deletion_timestamp: Option<Time>,
}

impl From<RunTimes> for ObjectMeta {
    fn from(times: RunTimes) -> Self {
        Self {
            creation_timestamp: times.creation_timestamp,
            deletion_timestamp: times.deletion_timestamp,
            ..Self::default()
        }
    }
}

fn pod_health(item: &KvItem, now: Timestamp) -> Option<Health> {
    let pod: StoredRun<IgnoredAny, PodStatus> = object::decode_as(&item.value)?;
    let status = pod.status.as_ref();
    Some(stoa_health::of_pod_status(
        &pod.metadata.into(),
        status,
        now,
    ))
}

fn task_health(item: &KvItem, now: Timestamp) -> Option<Health> {
    let stored: StoredRun<TaskSpec, TaskStatus> = object::decode_as(&item.value)?;
    let task = Task {
        metadata: stored.metadata.into(),
        spec: stored.spec,
        status: stored.status,
    };
    Some(stoa_health::of_task(&task, now))
}

//! Finds the Events that the previous leader had not stored when it stopped. A task's status shows the
//! steps of its run, so a new leader compares the tasks of its first list with the stored Events.
//! That happens once, when the Events are first listed for their expiry, after scheduling has resumed.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Event;
use stoa_manifests::duration::Span;
use stoa_manifests::lifecycle::TaskState;

use super::{scheduled_pod_event, started_event, transition_event};
use crate::effect::EventRecord;
use crate::evict::EvictionCause;
use crate::expiry::EVENT_TTL_MS;
use crate::model::{CachedTask, ObjectKey};
use crate::object_cache::{CacheChange, ObjectCache};
use crate::recorder::{COMPONENT, PastEvent, SCHEDULER_COMPONENT, SUMMARY_REASON};
use crate::time::UnixMillis;

/// How long after the time in its status a leader may learn of a step: the agent's clock may be behind,
/// and its report may be late.
const REPORT_DELAY_MAX: Span = Span::from_mins(1);

/// An Event that the controllers have stored.
#[derive(Clone, Debug)]
pub struct StoredEvent {
    /// The object that it is about.
    about: ObjectKey,
    /// The uid of that object.
    uid: String,
    reason: String,
    message: String,
    /// The time of its last occurrence, in whole seconds.
    last_at: UnixMillis,
    /// Its resourceVersion.
    version: u64,
}

impl StoredEvent {
    /// Returns `None` for an Event of another component.
    pub(crate) fn from_event(event: Event) -> Option<Self> {
        let component = event.reporting_component.as_deref()?;
        if component != COMPONENT && component != SCHEDULER_COMPONENT {
            return None;
        }
        let about = event.involved_object;
        let namespace = about.namespace.unwrap_or_default();
        Some(Self {
            about: ObjectKey::new(&namespace, &about.name?),
            uid: about.uid?,
            reason: event.reason?,
            message: event.message.unwrap_or_default(),
            last_at: UnixMillis::from_timestamp(event.last_timestamp?.0).whole_second(),
            version: event.metadata.resource_version?.parse().ok()?,
        })
    }
}

/// The tasks as this leader first saw them. Their later changes are recorded as they happen.
#[derive(Debug, Default)]
pub(crate) struct InheritedTasks {
    tasks: Vec<Arc<CachedTask>>,
    /// When the last of them was listed.
    listed_at: UnixMillis,
}

impl InheritedTasks {
    pub(crate) fn observe(&mut self, change: &CacheChange, cache: &ObjectCache, now: UnixMillis) {
        if let CacheChange::Task(delta) = change
            && super::is_inherited(delta, cache)
            && let Some(task) = &delta.new
            && (task.state != TaskState::Pending || task.attempt > 0)
        {
            self.tasks.push(Arc::clone(task));
            self.listed_at = now;
        }
    }

    /// Returns the Events that `stored` lacks, and forgets the tasks.
    pub(crate) fn take_missing(
        &mut self,
        stored: &[StoredEvent],
        cache: &ObjectCache,
        now: UnixMillis,
    ) -> Vec<PastEvent> {
        let earlier = EarlierEvents::new(stored, cache.tasks.list_version(), now);
        let mut missing = Vec::new();
        for task in std::mem::take(&mut self.tasks) {
            let events = earlier.recent_events(&task, self.listed_at).into_iter();
            missing.extend(events.filter(|event| !earlier.contains(&task, event)));
        }
        missing
    }
}

/// What earlier leaders have stored.
struct EarlierEvents<'a> {
    /// By the uid of their object.
    by_uid: BTreeMap<&'a str, Vec<&'a StoredEvent>>,
    /// For each framework, the time before which its last summary has counted what has no Event.
    summarised_until: BTreeMap<&'a ObjectKey, UnixMillis>,
    /// Events are written in order, so a step before this time had its turn. Its Event may have expired.
    complete_until: UnixMillis,
    /// The revision of the last Event.
    last_version: u64,
}

impl<'a> EarlierEvents<'a> {
    /// This leader wrote no Event before `list_version`, at which it listed the tasks.
    fn new(stored: &'a [StoredEvent], list_version: u64, now: UnixMillis) -> Self {
        let mut earlier = Self {
            by_uid: BTreeMap::new(),
            summarised_until: BTreeMap::new(),
            complete_until: now.saturating_sub(Span::from_ms(EVENT_TTL_MS.unsigned_abs())),
            last_version: 0,
        };
        for event in stored.iter().filter(|event| event.version <= list_version) {
            earlier.by_uid.entry(&event.uid).or_default().push(event);
            earlier.last_version = earlier.last_version.max(event.version);
            if event.last_at <= now {
                let until = event.last_at.saturating_sub(REPORT_DELAY_MAX);
                earlier.complete_until = earlier.complete_until.max(until);
            }
            if event.reason == SUMMARY_REASON {
                let end_of_second = event.last_at.saturating_add(Span::from_secs(1));
                let until = earlier.summarised_until.entry(&event.about).or_default();
                *until = end_of_second.max(*until);
            }
        }
        earlier
    }

    /// Returns the Events of a task that may have been waiting to be written.
    fn recent_events(&self, task: &CachedTask, listed_at: UnixMillis) -> Vec<PastEvent> {
        let summarised_until = self.summarised_until.get(&task.framework).copied();
        let since = summarised_until
            .unwrap_or_default()
            .max(self.complete_until);
        let mut events = Vec::new();
        for (step, at) in self.steps(task, listed_at) {
            if let Some(at) = at
                && at >= since
                && let Some(record) = step.event(task)
            {
                events.push(PastEvent { record, at });
            }
        }
        events
    }

    /// Returns the time of each step that the task's status shows.
    fn steps(
        &self,
        task: &CachedTask,
        listed_at: UnixMillis,
    ) -> [(RunStep, Option<UnixMillis>); 5] {
        let has_exited = task.state.is_terminal() && task.exit_code.is_some();
        let has_started = task.state == TaskState::Running || has_exited;
        let is_bound = task.state != TaskState::Pending && task.agent.is_some();
        let requeued_at = task.requeue.as_ref().map(|requeue| requeue.at);
        let evicted_at = task
            .eviction
            .as_ref()
            .and_then(|eviction| eviction.at.as_ref());
        let is_undated = matches!(task.state, TaskState::Killing | TaskState::Unreachable);
        let entered_at = if task.state.is_terminal() {
            Some(task.ended_at)
        } else {
            // The status does not date these states. They are recent if the task changed after the last Event.
            (is_undated && task.meta.version > self.last_version).then_some(listed_at)
        };
        [
            (RunStep::Retried, requeued_at),
            (RunStep::Scheduled, is_bound.then_some(task.bound_at)),
            (RunStep::Started, has_started.then_some(task.started_at)),
            (RunStep::Preempted, evicted_at.map(UnixMillis::from)),
            (RunStep::PresentState, entered_at),
        ]
    }

    /// Whether this occurrence is stored. One Event counts the occurrences of a reason in all runs, and
    /// has the message and the time of the last.
    fn contains(&self, task: &CachedTask, event: &PastEvent) -> bool {
        let record = &event.record;
        let stored = self.by_uid.get(record.uid.as_str()).into_iter().flatten();
        stored
            .filter(|stored| stored.reason == record.reason)
            .any(|stored| {
                task.attempt == 0
                    || stored.message == record.message
                    || stored.last_at >= event.at.whole_second()
            })
    }
}

/// A step of a task's life that its status still shows afterwards.
#[derive(Clone, Copy)]
enum RunStep {
    Retried,
    Scheduled,
    Started,
    Preempted,
    /// The end of the run, or a state that interrupts it.
    PresentState,
}

impl RunStep {
    fn event(self, task: &CachedTask) -> Option<EventRecord> {
        let in_state = |state| CachedTask {
            state,
            ..task.clone()
        };
        let record = match self {
            Self::Preempted => return preemption_event(task),
            Self::Scheduled if task.pod.is_some() => scheduled_pod_event(task),
            // The agent reports the rest of a Pod's life.
            Self::Retried | Self::Started | Self::PresentState if task.pod.is_some() => None,
            Self::Retried => {
                let ended_as = task.requeue.as_ref()?.ended_as;
                transition_event(ended_as, &in_state(TaskState::Pending))
            }
            Self::Scheduled => transition_event(TaskState::Pending, &in_state(TaskState::Staging)),
            Self::Started => Some(started_event(task)),
            Self::PresentState => transition_event(TaskState::Running, task),
        };
        record.filter(|record| super::is_notable(task, record))
    }
}

fn preemption_event(task: &CachedTask) -> Option<EventRecord> {
    let eviction = task.eviction.as_ref()?;
    let reason = [EvictionCause::Preempted, EvictionCause::Reclaimed]
        .map(EvictionCause::as_str)
        .into_iter()
        .find(|reason| *reason == eviction.reason)?;
    let message = eviction.message.as_deref()?;
    Some(super::victim_event(task, eviction.attempt, reason, message))
}

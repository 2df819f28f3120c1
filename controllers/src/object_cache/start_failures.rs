//! Where work could not start, and which of those failures a start on another agent has shown to be the
//! host's.
//!
//! A user can make her job fail on the host that she chooses. So this evidence closes no agent: it only
//! makes her own namespace try that agent last, and everybody once several namespaces agree.

use std::collections::BTreeMap;

use foldhash::HashMap;
use stoa_manifests::duration::Span;

use super::{ObjectCache, ObjectDelta};
use crate::model::{CachedTask, ObjectKey, ObjectName, StartOutcome};
use crate::time::UnixMillis;

/// How long a failure counts.
const REMEMBERED_FOR: Span = Span::from_mins(15);

/// Work that cannot start on so many agents is itself at fault.
const TRIED_AGENTS_MAX: usize = 5;

/// With evidence from so many namespaces, all work tries the agent last.
const NAMESPACES_MIN: usize = 3;

/// The message is repeated in a condition of the Agent.
const MESSAGE_BYTES_MAX: usize = 500;

/// The recent failures to start.
#[derive(Debug, Default)]
pub(crate) struct StartFailureIndex {
    by_work: HashMap<ObjectKey, WorkStarts>,
    /// By agent and namespace. No inner map is empty.
    evidence: BTreeMap<ObjectName, BTreeMap<ObjectName, HostEvidence>>,
    /// Grows with each change of `evidence`.
    version: u64,
    next_expiry: UnixMillis,
}

/// The failures of one task or workload.
#[derive(Debug, Default)]
struct WorkStarts {
    /// The agents on which it has failed, each with the message until that has become evidence.
    tried: BTreeMap<ObjectName, Option<String>>,
    until: UnixMillis,
}

/// Work that could not start on an agent, and has then started on another.
#[derive(Debug)]
pub(crate) struct HostEvidence {
    work: ObjectKey,
    /// The agent on which it has started.
    witness: ObjectName,
    /// Why it could not start.
    pub(crate) message: String,
    /// When it stops counting.
    pub(crate) until: UnixMillis,
}

impl ObjectCache {
    /// Returns where work could not start.
    pub(crate) const fn start_failures(&self) -> &StartFailureIndex {
        &self.start_failures
    }
}

impl StartFailureIndex {
    /// Returns a test for the agents that the task may try after this one, or `None` if this is its last.
    pub(crate) fn untried<'a>(
        &'a self,
        task: &CachedTask,
        agent: &'a ObjectName,
    ) -> Option<impl Fn(&ObjectName) -> bool + use<'a>> {
        let starts = self.starts_of(task);
        let earlier = starts.into_iter().flat_map(|starts| starts.tried.keys());
        let count = earlier.filter(|tried| *tried != agent).count();
        (count + 1 < TRIED_AGENTS_MAX).then_some(move |other: &ObjectName| {
            other != agent && starts.is_none_or(|starts| !starts.tried.contains_key(other))
        })
    }

    /// Whether the work of this namespace tries the agent last.
    pub(crate) fn is_suspect(&self, agent: &str, namespace: &str, now: UnixMillis) -> bool {
        self.evidence_on(agent, now).count() >= NAMESPACES_MIN
            || self
                .evidence_on(agent, now)
                .any(|(own, _)| **own == *namespace)
    }

    /// Returns the evidence against an agent, by namespace.
    pub(crate) fn evidence_on(
        &self,
        agent: &str,
        now: UnixMillis,
    ) -> impl Iterator<Item = (&ObjectName, &HostEvidence)> + use<'_> {
        let all = self.evidence.get(agent).into_iter().flatten();
        all.filter(move |(_, evidence)| now < evidence.until)
    }

    /// Returns the agents against which there may be evidence.
    pub(crate) fn agents(&self) -> impl Iterator<Item = &ObjectName> {
        self.evidence.keys()
    }

    /// Returns a number that changes with the evidence.
    pub(crate) const fn version(&self) -> u64 {
        self.version
    }

    pub(super) fn observe(&mut self, delta: &ObjectDelta<CachedTask>, now: UnixMillis) {
        if self.next_expiry <= now {
            self.next_expiry = now + REMEMBERED_FOR;
            self.by_work.retain(|_, starts| now < starts.until);
            self.retract(|_, evidence| evidence.until <= now);
        }
        let Some(task) = delta.new.as_deref() else {
            return;
        };
        let Some((outcome, agent)) = task.start.zip(task.agent.as_ref()) else {
            return;
        };
        let is_new = delta.old.as_ref().is_none_or(|old| old.start != task.start);
        match outcome {
            StartOutcome::Started => self.on_started(task, agent, now),
            StartOutcome::Refused if is_new => self.on_refused(task, agent, now),
            StartOutcome::Failed if is_new => self.on_failed(task, agent),
            StartOutcome::Refused | StartOutcome::Failed => {}
        }
    }

    fn starts_of(&self, task: &CachedTask) -> Option<&WorkStarts> {
        if self.by_work.is_empty() {
            return None;
        }
        self.by_work.get(&work_of(task))
    }

    fn on_refused(&mut self, task: &CachedTask, agent: &ObjectName, now: UnixMillis) {
        let work = work_of(task);
        self.retract(|_, evidence| evidence.work == work && evidence.witness == *agent);
        let mut message = task.status_text.clone().unwrap_or_default();
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        let starts = self.by_work.entry(work).or_default();
        starts.tried.insert(agent.clone(), Some(message));
        starts.until = now + REMEMBERED_FOR;
    }

    /// The work has failed on its last agent too, so a later start shows only that it was corrected.
    fn on_failed(&mut self, task: &CachedTask, agent: &ObjectName) {
        let work = work_of(task);
        let Some(starts) = self.by_work.get_mut(&work) else {
            return;
        };
        starts.tried.insert(agent.clone(), None);
        starts
            .tried
            .values_mut()
            .for_each(|message| *message = None);
        self.retract(|_, evidence| evidence.work == work && evidence.witness == *agent);
    }

    fn on_started(&mut self, task: &CachedTask, agent: &ObjectName, now: UnixMillis) {
        if self.by_work.is_empty() {
            return;
        }
        let work = work_of(task);
        let Some(starts) = self.by_work.get_mut(&work) else {
            return;
        };
        for (failed, message) in &mut starts.tried {
            if let Some(message) = message.take()
                && failed != agent
            {
                let evidence = HostEvidence {
                    work: work.clone(),
                    witness: agent.clone(),
                    message,
                    until: now + REMEMBERED_FOR,
                };
                let by_namespace = self.evidence.entry(failed.clone()).or_default();
                by_namespace.insert(work.namespace.clone(), evidence);
                self.version += 1;
            }
        }
        // The host has been repaired.
        self.retract(|suspect, evidence| suspect == agent && evidence.work == work);
    }

    fn retract(&mut self, is_void: impl Fn(&ObjectName, &HostEvidence) -> bool) {
        self.evidence.retain(|agent, by_namespace| {
            let count = by_namespace.len();
            by_namespace.retain(|_, evidence| !is_void(agent, evidence));
            self.version += u64::from(by_namespace.len() < count);
            !by_namespace.is_empty()
        });
    }
}

/// Returns what the runs have in common that need the same of a host. A new task of the same name may not.
fn work_of(task: &CachedTask) -> ObjectKey {
    task.controller()
        .unwrap_or_else(|| task.key.sibling(&task.meta.uid))
}

//! The launch queue. A free slot goes to the user with the fewest launches, whose runs start in FIFO order.
//!
//! A waiting run has not started anything, so a kill ends it at once. A later attempt of a task
//! joins the queue only when all earlier attempts have ended.

use std::collections::{BTreeMap, VecDeque};

use stoa_runtime::RunId;

use super::{Effect, TaskManager};
use crate::task::run::{LAUNCH_TIMEOUT_MS, RunEvent, RunState};

/// Maximum number of concurrent launches. A launch lasts from writing the checkpoint until the
/// command starts. Launches are CPU-bound, so a higher limit would only make each launch slower.
pub(crate) const LAUNCHES_MAX: usize = 16;

/// A user without a launch gets a slot up to this number, so that none waits for the hung launches of
/// another.
const FIRST_LAUNCHES_MAX: usize = 2 * LAUNCHES_MAX;

/// A namespace and, among colleagues, an account.
type LaunchUser = (String, Option<String>);

/// The runs that wait for a launch slot, and the runs that are launching. A launch that hangs loses its
/// slot, so that it does not block other launches.
#[derive(Debug, Default)]
pub(super) struct LaunchQueue {
    /// Each run has its position among the runs of all users. No queue is empty.
    waiting: BTreeMap<LaunchUser, VecDeque<(u64, RunId)>>,
    next_position: u64,
    /// Each run has the time at which its launch started.
    launching: BTreeMap<RunId, (u64, LaunchUser)>,
}

impl LaunchQueue {
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    fn push(&mut self, user: LaunchUser, id: RunId) {
        let queue = self.waiting.entry(user).or_default();
        queue.push_back((self.next_position, id));
        self.next_position += 1;
    }

    /// Removes the run that gets the next slot, if a slot is free for it.
    fn pop(&mut self) -> Option<(LaunchUser, RunId)> {
        let launches = |user: &LaunchUser| {
            let all = self.launching.values();
            all.filter(|(_, other)| other == user).count()
        };
        let heads = self.waiting.iter();
        let heads =
            heads.filter_map(|(user, queue)| Some((launches(user), queue.front()?.0, user)));
        let (count, _, user) = heads.min()?;
        let slots = if count == 0 {
            FIRST_LAUNCHES_MAX
        } else {
            LAUNCHES_MAX
        };
        if self.launching.len() >= slots {
            return None;
        }

        let user = user.clone();
        let queue = self.waiting.get_mut(&user)?;
        let (_, id) = queue.pop_front()?;
        if queue.is_empty() {
            self.waiting.remove(&user);
        }
        Some((user, id))
    }
}

impl TaskManager {
    /// Queues a run, unless an earlier attempt of its task is still active. The earlier attempt may
    /// be in its grace period and still using the task's resources and ports.
    pub(super) fn enqueue(&mut self, id: &RunId) {
        let is_active = |other: &RunId| {
            other.attempt() < id.attempt() && self.run(other).is_some_and(|run| !run.is_over())
        };
        let Some(entry) = self.runs.get(id) else {
            return;
        };
        if !entry.awaits_parent && !self.runs_of(id.uid()).iter().any(is_active) {
            let submitter = entry.spec.submitter().map(str::to_owned);
            let user = (entry.spec.namespace.clone(), submitter);
            self.launch_queue.push(user, id.clone());
        }
    }

    /// Updates the launch queue after a run's state change. Depending on the new state, it queues
    /// the run, frees the run's launch slot, or queues later attempts of the same task.
    pub(super) fn update_launch_queue(&mut self, id: &RunId, was_over: bool) {
        let Some(run) = self.run(id) else { return };
        let is_over = run.is_over();
        match run {
            RunState::Accepted { .. } | RunState::Launching { .. } => {}
            RunState::Waiting { .. } => self.enqueue(id),
            RunState::Held
            | RunState::Fetching { .. }
            | RunState::Aborting { .. }
            | RunState::Running { .. }
            | RunState::Killing { .. }
            | RunState::Ended { .. }
            | RunState::Reported { .. } => self.free_launch_slot(id),
        }
        if is_over && !was_over {
            for later in self.runs_of(id.uid()) {
                if later.attempt() > id.attempt() && self.is_waiting(&later) {
                    self.enqueue(&later);
                }
            }
        }
    }

    pub(super) fn free_launch_slot(&mut self, id: &RunId) {
        if let Some((since_ms, _)) = self.launch_queue.launching.remove(id) {
            self.timers
                .remove(&(since_ms + LAUNCH_TIMEOUT_MS, id.clone()));
        }
    }

    fn is_waiting(&self, id: &RunId) -> bool {
        matches!(self.run(id), Some(RunState::Waiting { .. }))
    }

    /// Gives each free slot to the next waiting run.
    pub(super) fn fill_launch_slots(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        let launching = &mut self.launch_queue.launching;
        launching.retain(|_, (since_ms, _)| now_ms < *since_ms + LAUNCH_TIMEOUT_MS);
        while let Some((user, id)) = self.launch_queue.pop() {
            if self.is_waiting(&id) {
                self.launch_queue
                    .launching
                    .insert(id.clone(), (now_ms, user));
                self.timers.insert((now_ms + LAUNCH_TIMEOUT_MS, id.clone()));
                self.apply(&id, RunEvent::SlotGranted, now_ms, effects);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_launches_of_one_user_do_not_delay_another() {
        let mut queue = LaunchQueue::default();
        let push = |queue: &mut LaunchQueue, namespace: &str, count: usize| {
            for number in 0..count {
                let id = RunId::new(&format!("{namespace}{number}"), 0).unwrap();
                queue.push((namespace.to_owned(), None), id);
            }
        };
        let fill = |queue: &mut LaunchQueue| {
            let mut started = Vec::new();
            while let Some((user, id)) = queue.pop() {
                started.push(id.uid().to_owned());
                queue.launching.insert(id, (0, user));
            }
            started
        };
        push(&mut queue, "array", 100);
        assert_eq!(fill(&mut queue).len(), LAUNCHES_MAX);
        push(&mut queue, "echo", 2);
        assert_eq!(fill(&mut queue), ["echo0"]);
        queue.launching.pop_first();
        queue.launching.pop_first();
        assert_eq!(fill(&mut queue), ["echo1"]);
    }
}

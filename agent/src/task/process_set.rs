//! The processes of one run: start order, restarts with backoff, shutdown order, and when the run
//! is over.
//!
//! The supervisor reports events to a [`ProcessSet`] and performs the actions from
//! [`ProcessSet::take_actions`].

mod pod;

use self::pod::PodSlot;
use super::container_spec::{ContainerRole, ProcessPlan, ProcessRestartPolicy};
use super::observed::DEFAULT_GRACE_MS;

/// Backoff before the second restart. The first restart is immediate, and the backoff doubles with
/// each restart after the second, as in the kubelet.
const BACKOFF_MS: u64 = 10_000;

/// The maximum backoff.
const BACKOFF_MAX_MS: u64 = 300_000;

/// If a process runs for this long, its backoff is reset and its next restart is immediate.
const BACKOFF_RESET_MS: u64 = 600_000;

/// Interval between repeated SIGKILLs. The signal is repeated because the first one may be sent
/// before the process exists.
const KILL_RETRY_MS: u64 = 1_000;

/// An action for the supervisor. The process is given by its index in the list of plans.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProcessAction {
    /// Start the process.
    Start(usize),
    /// Send the process its stop signal.
    Terminate(usize),
    /// Send the stop signal now, because the grace period has ended before or during the preStop
    /// hook. Only a Pod's containers get this last chance.
    Signal(usize),
    /// Kill the process.
    Kill(usize),
}

/// The processes of one run.
#[derive(Clone, Debug)]
pub(crate) struct ProcessSet {
    slots: Vec<ProcessSlot>,
    grace_ms: u64,
    /// The deadline for all processes to exit, once the run is being stopped.
    stop_deadline_ms: Option<u64>,
    /// The first process that failed and will not restart.
    first_failed: Option<usize>,
    /// The process that exited last, not counting sidecars.
    last_exited: Option<usize>,
    is_pod: bool,
    /// When all containers of a Pod start again, after a `RestartAllContainers` rule has matched.
    restart_all_ms: Option<u64>,
}

#[derive(Clone, Debug)]
struct ProcessSlot {
    role: ContainerRole,
    restart: ProcessRestartPolicy,
    state: SlotState,
    /// Whether the process has exec'd its command at least once. A Pod's container must also have
    /// passed its postStart hook and its startup probe.
    has_started: bool,
    /// The backoff before the process's next restart.
    backoff_ms: u64,
    pod: Option<PodSlot>,
}

#[derive(Clone, Copy, Debug)]
enum SlotState {
    /// Not started yet.
    New,
    /// Running.
    Alive {
        since_ms: u64,
        /// The time at which to kill the process. It is set once the stop signal has been sent.
        kill_ms: Option<u64>,
    },
    /// The process has exited, and restarts at `until_ms`.
    BackingOff { until_ms: u64 },
    /// The process will not be started again.
    Done,
}

impl ProcessSet {
    /// Creates the process set for these plans, with no process started. `grace_ms` is the grace
    /// period that applies when the run stops without an outside request.
    #[must_use]
    pub(crate) fn new(plans: &[ProcessPlan], grace_ms: Option<u64>) -> Self {
        let slot = |plan: &ProcessPlan| ProcessSlot {
            role: plan.role,
            restart: plan.restart,
            state: SlotState::New,
            has_started: false,
            backoff_ms: 0,
            pod: None,
        };
        Self {
            slots: plans.iter().map(slot).collect(),
            grace_ms: grace_ms.unwrap_or(DEFAULT_GRACE_MS),
            stop_deadline_ms: None,
            first_failed: None,
            last_exited: None,
            is_pod: false,
            restart_all_ms: None,
        }
    }

    /// Records that the process has exec'd its command.
    pub(crate) fn on_started(&mut self, index: usize) {
        let Some(slot) = self.slots.get_mut(index) else {
            return;
        };
        match &slot.pod {
            None => slot.has_started = true,
            Some(pod) if pod.is_in_post_start() => {}
            Some(_) => self.on_running(index),
        }
    }

    /// Records that the process has exited or failed to exec.
    pub(crate) fn on_exited(&mut self, index: usize, is_success: bool, now_ms: u64) {
        let is_stopping = self.stop_deadline_ms.is_some();
        let Some(slot) = self.slots.get_mut(index) else {
            return;
        };
        let is_final = is_stopping || !slot.should_restart(is_success);
        if is_final {
            slot.state = SlotState::Done;
        } else {
            slot.back_off(now_ms);
        }
        if slot.role != ContainerRole::Sidecar && self.first_failed.is_none() {
            self.last_exited = Some(index);
            self.first_failed = (is_final && !is_success).then_some(index);
        }
    }

    /// Records that the supervisor itself sent this process its stop signal. The process may be
    /// restarted.
    pub(crate) fn on_terminating(&mut self, index: usize, now_ms: u64) {
        let at_ms = now_ms.saturating_add(self.grace_ms);
        if let Some(slot) = self.slots.get_mut(index) {
            slot.kill_at(at_ms);
        }
    }

    /// Stops the run by this deadline. Later calls can only move the deadline earlier.
    pub(crate) fn stop(&mut self, by_ms: u64) {
        let by_ms = self
            .stop_deadline_ms
            .map_or(by_ms, |earlier| earlier.min(by_ms));
        (self.stop_deadline_ms, self.restart_all_ms) = (Some(by_ms), None);
        for slot in &mut self.slots {
            match &mut slot.state {
                SlotState::Alive {
                    kill_ms: Some(at_ms),
                    ..
                } => *at_ms = (*at_ms).min(by_ms),
                SlotState::Alive { kill_ms: None, .. } => {}
                state @ (SlotState::New | SlotState::BackingOff { .. } | SlotState::Done) => {
                    *state = SlotState::Done
                }
            }
        }
    }

    /// Stops the run, allowing the grace period that was passed to `new`.
    pub(crate) fn stop_gracefully(&mut self, now_ms: u64) {
        self.stop(now_ms.saturating_add(self.grace_ms));
    }

    /// Returns the actions that are due. Each action is returned only once.
    pub(crate) fn take_actions(&mut self, now_ms: u64) -> Vec<ProcessAction> {
        if self.stop_deadline_ms.is_none() && self.should_stop() {
            self.stop_gracefully(now_ms);
        }
        let mut actions = match self.stop_deadline_ms {
            Some(by_ms) => self.stop_actions(by_ms, now_ms),
            None => self.start_actions(now_ms),
        };
        for index in 0..self.slots.len() {
            let slot = &mut self.slots[index];
            if slot.kill_due_ms().is_none_or(|at_ms| at_ms > now_ms) {
                continue;
            }
            if slot.pod.as_ref().map(PodSlot::kill_from_ms) == Some(None) {
                self.on_signaled(index, now_ms);
                actions.push(ProcessAction::Signal(index));
            } else if let SlotState::Alive { kill_ms, .. } = &mut slot.state {
                *kill_ms = Some(now_ms.saturating_add(KILL_RETRY_MS));
                actions.push(ProcessAction::Kill(index));
            }
        }
        actions
    }

    /// Returns the earliest time at which a timed action may be due.
    #[must_use]
    pub(crate) fn wake_ms(&self) -> Option<u64> {
        let times = self.slots.iter().filter_map(|slot| match slot.state {
            SlotState::Alive { .. } => slot.kill_due_ms().or(self.stop_deadline_ms),
            SlotState::BackingOff { until_ms } => {
                Some(until_ms).filter(|_| slot.pod.as_ref().is_none_or(PodSlot::has_plan))
            }
            SlotState::New | SlotState::Done => None,
        });
        times.chain(self.restart_all_due_ms()).min()
    }

    /// Whether no process is left and none will start.
    #[must_use]
    pub(crate) fn is_over(&self) -> bool {
        self.stop_deadline_ms.is_some() && !self.slots.iter().any(ProcessSlot::is_alive)
    }

    /// Returns the process that determines the run's exit status: the first process that failed, or
    /// else the last one to exit. Returns `None` if no process started.
    #[must_use]
    pub(crate) fn deciding_process(&self) -> Option<usize> {
        if self.is_pod {
            return self.deciding_container();
        }
        self.first_failed.or(self.last_exited)
    }

    /// Whether all main processes have exited, or a process has failed permanently. In a Pod, only
    /// the failure of an init container counts.
    fn should_stop(&self) -> bool {
        let mut mains = self
            .slots
            .iter()
            .filter(|slot| slot.role == ContainerRole::Main);
        self.first_failed.is_some()
            || self.slots.iter().any(ProcessSlot::fails_its_pod)
            || mains.all(|slot| matches!(slot.state, SlotState::Done))
    }

    fn start_actions(&mut self, now_ms: u64) -> Vec<ProcessAction> {
        let mut actions = self.single_stop_actions();
        if self.restart_all_due_ms().is_some_and(|at| at <= now_ms) {
            self.restart_all_ms = None;
        }
        let mut is_unblocked = self.restart_all_ms.is_none();
        for (index, slot) in self.slots.iter_mut().enumerate() {
            let is_due = match slot.state {
                SlotState::New => is_unblocked || slot.role == ContainerRole::Ephemeral,
                SlotState::BackingOff { until_ms } => until_ms <= now_ms,
                SlotState::Alive { .. } | SlotState::Done => false,
            };
            if is_due && slot.pod.as_ref().is_none_or(PodSlot::has_plan) {
                slot.pod.iter_mut().for_each(PodSlot::on_start);
                let (since_ms, kill_ms) = (now_ms, None);
                slot.state = SlotState::Alive { since_ms, kill_ms };
                actions.push(ProcessAction::Start(index));
            }
            is_unblocked &= slot.unblocks_next();
        }
        actions
    }

    /// Stops init and main processes together, then the sidecars one at a time in reverse order.
    fn stop_actions(&mut self, by_ms: u64, now_ms: u64) -> Vec<ProcessAction> {
        let is_late = by_ms <= now_ms;
        let is_left = |slot: &ProcessSlot| slot.is_alive() && slot.role != ContainerRole::Sidecar;
        let has_others = self.slots.iter().any(is_left);
        let last = self.slots.iter().rposition(ProcessSlot::is_alive);
        let mut actions = Vec::new();
        for (index, slot) in self.slots.iter_mut().enumerate() {
            let is_turn = match slot.role {
                ContainerRole::Init | ContainerRole::Main | ContainerRole::Ephemeral => true,
                ContainerRole::Sidecar => is_late || (!has_others && last == Some(index)),
            };
            if is_turn && matches!(slot.state, SlotState::Alive { kill_ms: None, .. }) {
                slot.kill_at(by_ms);
                if !is_late {
                    actions.push(ProcessAction::Terminate(index));
                }
            }
        }
        actions
    }
}

impl ProcessSlot {
    const fn is_alive(&self) -> bool {
        matches!(self.state, SlotState::Alive { .. })
    }

    /// Whether the process restarts after this exit.
    fn should_restart(&self, is_success: bool) -> bool {
        match self.restart {
            ProcessRestartPolicy::Never => false,
            ProcessRestartPolicy::OnFailure => !is_success,
            // An init process that has succeeded is not run again.
            ProcessRestartPolicy::Always => !is_success || self.role != ContainerRole::Init,
        }
    }

    /// Whether the processes that come after this one in start order may start.
    fn unblocks_next(&self) -> bool {
        let is_done = matches!(self.state, SlotState::Done);
        match self.role {
            ContainerRole::Init => is_done,
            ContainerRole::Sidecar => is_done || self.has_started,
            ContainerRole::Main | ContainerRole::Ephemeral => {
                !self.is_alive() || !self.pod.as_ref().is_some_and(PodSlot::is_in_post_start)
            }
        }
    }

    /// Returns the time at which the process's grace period ends, if it is being stopped.
    fn kill_due_ms(&self) -> Option<u64> {
        let SlotState::Alive { kill_ms, .. } = self.state else {
            return None;
        };
        let from_ms = self.pod.as_ref().and_then(PodSlot::kill_from_ms);
        Some(kill_ms?.max(from_ms.unwrap_or(0)))
    }

    /// Returns the time of the restart.
    fn back_off(&mut self, now_ms: u64) -> u64 {
        if let SlotState::Alive { since_ms, .. } = self.state
            && now_ms.saturating_sub(since_ms) >= BACKOFF_RESET_MS
        {
            self.backoff_ms = 0;
        }
        let until_ms = now_ms.saturating_add(self.backoff_ms);
        self.state = SlotState::BackingOff { until_ms };
        self.backoff_ms = (2 * self.backoff_ms).clamp(BACKOFF_MS, BACKOFF_MAX_MS);
        until_ms
    }

    fn kill_at(&mut self, at_ms: u64) {
        if let SlotState::Alive { kill_ms, .. } = &mut self.state {
            *kill_ms = Some(kill_ms.map_or(at_ms, |earlier| earlier.min(at_ms)));
        }
    }
}

#[cfg(test)]
mod tests;

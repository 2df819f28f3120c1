//! Handles the signals that the supervisor receives.

use std::io;

use super::SupervisedRun;
use crate::StopReason;
use crate::edge::kernel::clock;
use crate::edge::kernel::signals::SupervisorSignal;
use crate::edge::process::kill;
use crate::edge::process::supervisor_output::log_run_error;

impl SupervisedRun<'_> {
    /// Handles all pending signals. Returns true if a child has exited.
    pub(in crate::edge::process) fn handle_signals(&mut self) -> io::Result<bool> {
        let mut has_ended = false;
        while let Some(signal) = self.signals.read()? {
            match signal {
                SupervisorSignal::Child => has_ended = true,
                SupervisorSignal::Stop => self.on_stop_signal(),
                SupervisorSignal::Reload => {
                    if let Err(error) = self.reload_directives() {
                        log_run_error(
                            self.dir,
                            &format!("cannot apply the agent's directives: {error}"),
                        );
                    }
                }
            }
        }
        Ok(has_ended)
    }

    /// Handles a stop signal. The agent writes a kill record before it sends the signal. A signal
    /// without a kill record therefore means that the host or service is shutting down.
    fn on_stop_signal(&mut self) {
        self.note_stop();
        if self.has_plans
            && let Ok(Some(kill)) = self.dir.kill_record()
        {
            self.lifecycle
                .stop(kill.deadline_ms.saturating_sub(self.policy.kill_margin_ms));
        } else if !self.is_shutting_down {
            self.is_shutting_down = true;
            self.stop_at_ms = Some(clock::now_ms() + self.policy.shutdown_delay_ms);
        }
    }

    /// Notes a stop from outside, unless the containers that decide the result have already exited.
    pub(super) fn note_stop(&mut self) {
        self.was_stopped |= !self.lifecycle.is_ending();
    }

    /// Whether a shutdown is stopping the run, with or without the agent's help.
    pub(in crate::edge::process) fn is_interrupted(&self) -> bool {
        let kill = self.dir.kill_record().ok().flatten();
        self.is_shutting_down || kill.is_some_and(|kill| kill.stop == StopReason::AgentStopped)
    }

    pub(super) fn stop_all(&mut self) {
        if self.has_plans {
            self.lifecycle.stop_gracefully(clock::now_ms());
        } else if let Some(started) = &self.started {
            kill::terminate(started, self.spec);
        }
    }
}

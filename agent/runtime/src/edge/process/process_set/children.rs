//! Lets the children of a command use its grace period. The command is often a
//! shell, which dies of the stop signal at once.

use std::os::fd::AsFd;
use std::time::Duration;

use rustix::process::{Signal, kill_process};

use super::SupervisedRun;
use crate::Started;
use crate::edge::kernel::raw::{self, ChildWait};
use crate::edge::kernel::{clock, signals};
use crate::edge::process::exit_status::ProcessExit;
use crate::edge::process::kill;

/// How often the children are counted, and the kill record is read: a second kill may shorten the grace period.
const RECHECK_INTERVAL_MS: u64 = 100;

impl SupervisedRun<'_> {
    /// Sends the stop signal in such a way that it reaches the command's children. Returns false if
    /// the container is to be stopped in the usual way.
    pub(super) fn stop_with_children(&self, index: usize) -> bool {
        let container = &self.containers[index];
        let plan = &container.plan;
        let command = container.record.running;
        let Some(process) = &container.process else {
            return false;
        };
        let Some((pid, ticks)) = command else {
            return false;
        };
        if plan.stops_children && plan.own_pids {
            return kill_process(process.pid, signals::from_number(plan.stop_signal)).is_ok();
        }
        let is_on_host = plan.stops_children && !plan.has_image();
        if is_on_host {
            let signal = signals::from_number(plan.stop_signal);
            let started = Started {
                pid,
                ticks,
                at_us: process.started_us,
            };
            let members = match self.containers.len() {
                1 => kill::pids(self.spec, Some(&started)),
                // A sidecar gets its signal later.
                _ => kill::container_pids(pid, plan),
            };
            kill::send_stop_signal(&started, &members, signal);
        }
        is_on_host
    }

    /// Ends a container, unless its command got the stop signal and has left children. The container's log
    /// and status, and the stop of the sidecars, then wait for those.
    pub(super) fn on_command_exit(&mut self, index: usize, status: ProcessExit) {
        let container = &mut self.containers[index];
        let plan = &container.plan;
        if let Some(process) = &mut container.process
            && plan.stops_children
            && !plan.own_pids
            && container.record.history.is_stopping
            && process.hook.is_none()
            && status != ProcessExit::Signaled(Signal::KILL.as_raw())
            && !kill::container_pids(process.pid.as_raw_nonzero().get(), plan).is_empty()
        {
            process.deferred_exit = Some(status);
        } else {
            self.on_container_exit(index, status);
        }
    }

    pub(super) fn deferred_exit(&self, index: usize) -> Option<ProcessExit> {
        self.containers[index].process.as_ref()?.deferred_exit
    }

    /// Ends the containers whose last child has exited.
    pub(super) fn check_deferred_exits(&mut self) {
        for index in 0..self.containers.len() {
            if let Some(status) = self.deferred_exit(index) {
                self.on_command_exit(index, status);
            }
        }
    }

    /// Returns when to check again. Not every process of a container is the supervisor's child.
    pub(super) fn children_check_ms(&self, now_ms: u64) -> Option<u64> {
        let is_waiting = (0..self.containers.len()).any(|it| self.deferred_exit(it).is_some());
        is_waiting.then_some(now_ms + RECHECK_INTERVAL_MS)
    }

    /// If the run is being stopped, waits within the grace period for the remaining processes: those of a
    /// plain command, and those in sessions of their own.
    pub(in crate::edge::process) fn wait_for_children(&mut self) {
        while let Some(left_ms) = self.children_grace_ms() {
            match raw::reap_child(false) {
                Ok(ChildWait::Reaped(child)) => {
                    self.reaped.add(&child);
                    continue;
                }
                Ok(ChildWait::AllRunning) => {}
                Ok(ChildWait::NoChildren) | Err(_) => break,
            }
            let watched = self.terminal.watched().chain([self.signals.as_fd()]);
            let timeout = Duration::from_millis(left_ms.min(RECHECK_INTERVAL_MS));
            self.pump.wait(&watched.collect::<Vec<_>>(), Some(timeout));
            self.terminal.copy(&mut self.pump, 0);
            while let Ok(Some(_already_stopping)) = self.signals.read() {}
        }
        self.terminal.copy(&mut self.pump, 0);
    }

    /// Returns how much of the grace period is left, if the run is being stopped and its children get that.
    fn children_grace_ms(&self) -> Option<u64> {
        // With several containers, a process in another session has had no signal.
        let is_on_host = matches!(&self.containers[..], [only] if !only.plan.has_image());
        if !is_on_host && self.spec.mesos.is_none() {
            return None;
        }
        let kill = self.dir.kill_record().ok()??;
        let left_ms = kill
            .deadline_ms
            .saturating_sub(clock::now_ms() + self.policy.kill_margin_ms);
        (left_ms > 0).then_some(left_ms)
    }
}

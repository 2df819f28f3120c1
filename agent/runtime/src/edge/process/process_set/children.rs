//! Lets the children of a command use its grace period. The command is often a
//! shell, which dies of the stop signal at once.

use std::os::fd::AsFd;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{WaitOptions, kill_process, wait};

use super::SupervisedRun;
use crate::Started;
use crate::edge::kernel::{clock, signals};
use crate::edge::process::kill;

/// How often the kill record is read again, because a second kill may shorten the grace period.
const RECHECK_INTERVAL_MS: u64 = 100;

impl SupervisedRun<'_> {
    /// Sends the stop signal in such a way that it reaches the command's children. Returns false if
    /// the container is to be stopped in the usual way.
    pub(super) fn stop_with_children(&self, index: usize) -> bool {
        let container = &self.containers[index];
        let (plan, command) = (&container.plan, container.record.running);
        let (Some(process), Some((pid, ticks))) = (&container.process, command) else {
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
                _ => kill::container_pids(&started, plan),
            };
            kill::send_stop_signal(&started, &members, signal);
        }
        is_on_host
    }

    /// If the run is being stopped, waits until the command's children have exited or the grace
    /// period is over.
    pub(in crate::edge::process) fn wait_for_children(&mut self) {
        while let Some(left_ms) = self.children_grace_ms() {
            match wait(WaitOptions::NOHANG) {
                Ok(Some(_)) | Err(Errno::INTR) => continue,
                Ok(None) => {}
                Err(_no_child) => break,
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
    pub(super) fn children_grace_ms(&self) -> Option<u64> {
        let is_on_host = self.containers.iter().any(|it| !it.plan.has_image());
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

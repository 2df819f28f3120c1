//! One combination of a stop, a launch and a program, and the result that it must have.

use std::path::{Path, PathBuf};

use stoa_manifests::lifecycle::TaskState;

use super::stop::StopMethod;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LaunchMethod {
    /// `stoa run` in the foreground.
    Run,
    Task,
    /// A task of an external framework, launched by accepting an offer.
    Offer,
    Group,
    Array,
    /// An ordinary Job. It replaces only Pods that have stopped, so it always sees their phase.
    Job,
    Mesos,
    /// A Mesos task in a default executor.
    MesosGroup,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SignalReaction {
    Exits(i32),
    Ignores,
    /// It has exited before the stop, but the servers do not know that yet.
    HasExited(i32),
}

#[derive(Debug)]
pub(super) struct InterruptionCase {
    pub(super) stop: StopMethod,
    pub(super) launch: LaunchMethod,
    pub(super) reaction: SignalReaction,
    pub(super) name: String,
    /// Once it handles signals, the program writes its pid and its supervisor's here.
    pub(super) pid_file: PathBuf,
}

impl InterruptionCase {
    pub(super) fn all(stop: StopMethod, dir: &Path) -> Vec<Self> {
        use LaunchMethod::{Array, Group, Job, Mesos, MesosGroup, Offer, Run, Task};
        use SignalReaction::{Exits, HasExited, Ignores};

        let mut cases = Vec::new();
        for launch in [Run, Task, Offer, Group, Array, Job, Mesos, MesosGroup] {
            for reaction in [Exits(0), Exits(1), Ignores, HasExited(0), HasExited(1)] {
                let name = format!("x{launch:?}-{reaction:?}")
                    .to_lowercase()
                    .replace(['(', ')'], "");
                let pid_file = dir.join(&name);
                cases.push(Self {
                    stop,
                    launch,
                    reaction,
                    name,
                    pid_file,
                });
            }
        }
        cases.retain(Self::is_possible);
        cases
    }

    fn is_possible(&self) -> bool {
        // The test cannot place an exit just before a stop that the agent decides on its own.
        let can_be_timed = !self.has_exited();
        let has_code = matches!(self.reaction, SignalReaction::Exits(_));
        let has_manifest = self.launch != LaunchMethod::Run;
        match self.stop {
            StopMethod::Cancellation
            | StopMethod::Preemption
            | StopMethod::Drain
            | StopMethod::Shutdown
            | StopMethod::Reboot => true,
            StopMethod::PodEviction => self.is_pod(),
            StopMethod::SpecChange => {
                matches!(self.launch, LaunchMethod::Task | LaunchMethod::Offer)
            }
            StopMethod::ExecutorLoss => self.launch == LaunchMethod::MesosGroup,
            StopMethod::TimeLimit => can_be_timed,
            StopMethod::Probe => can_be_timed && has_manifest && !self.is_array(),
            StopMethod::DiskLimit => can_be_timed && has_manifest && !self.is_mesos(),
            StopMethod::OomKill => has_code,
            StopMethod::ExpectedOomKill => has_code && !self.is_mesos(),
        }
    }

    pub(super) const fn has_exited(&self) -> bool {
        matches!(self.reaction, SignalReaction::HasExited(_))
    }

    pub(super) const fn is_pod(&self) -> bool {
        matches!(self.launch, LaunchMethod::Job)
    }

    pub(super) const fn is_array(&self) -> bool {
        matches!(self.launch, LaunchMethod::Array)
    }

    pub(super) const fn is_mesos(&self) -> bool {
        matches!(self.launch, LaunchMethod::Mesos | LaunchMethod::MesosGroup)
    }

    /// Returns the program. SIGUSR1 makes it do the rest of its work.
    pub(super) fn script(&self) -> String {
        let (on_stop, code) = match self.reaction {
            SignalReaction::Exits(code) | SignalReaction::HasExited(code) => {
                (format!("exit {code}"), code)
            }
            SignalReaction::Ignores => (String::new(), 0),
        };
        let rest = if self.has_exited() {
            format!("exit {code}")
        } else if self.stop == StopMethod::DiskLimit {
            "head -c 3000000 /dev/zero >$STOA_SANDBOX/large".to_owned()
        } else {
            format!("tail /dev/zero; exit {code}")
        };
        let pid_file = self.pid_file.display();
        // The parent of an index is its pilot's launcher.
        let supervisor = if self.is_array() {
            "`cut -d' ' -f4 /proc/$PPID/stat`"
        } else {
            "$PPID"
        };
        format!(
            "trap '{on_stop}' TERM; trap '{rest}' USR1; echo began; echo ${{$}} {supervisor} >{pid_file}; \
             while :; do sleep 600 & wait; done"
        )
    }

    /// Returns the state and the reason of the first run. Its exit code is `None` if it never started.
    pub(super) fn expected_run(&self, exit_code: Option<i32>) -> (TaskState, Option<&'static str>) {
        use TaskState::{Failed, Finished, Killed};

        match self.reaction {
            SignalReaction::HasExited(0) => return (Finished, None),
            SignalReaction::HasExited(_) => return (Failed, Some("CommandFailed")),
            SignalReaction::Exits(_) | SignalReaction::Ignores => {}
        }
        let with_host = if self.is_pod() { Failed } else { Killed };
        let (state, reason) = match self.stop {
            StopMethod::Cancellation => (Killed, "KillRequested"),
            StopMethod::SpecChange => (Killed, "SpecChanged"),
            StopMethod::Preemption => (Killed, "Reclaimed"),
            StopMethod::Drain => (Killed, "Drained"),
            StopMethod::PodEviction => (Killed, "Evicted"),
            StopMethod::Shutdown => (with_host, "AgentStopped"),
            StopMethod::Reboot => (with_host, "AgentRebooted"),
            StopMethod::TimeLimit => (Failed, "DeadlineExceeded"),
            // The probe of a Pod stops only its container.
            StopMethod::Probe if self.is_pod() && exit_code == Some(1) => (Failed, "CommandFailed"),
            StopMethod::Probe if self.is_pod() => (Failed, "CommandSignaled"),
            StopMethod::Probe => (Failed, "Unhealthy"),
            StopMethod::DiskLimit if self.is_pod() => (Failed, "Evicted"),
            StopMethod::DiskLimit => (Failed, "DiskLimit"),
            StopMethod::ExecutorLoss => (Failed, "ExecutorTerminated"),
            // On cgroup v2, the kernel kills all processes of a Pod's container.
            StopMethod::ExpectedOomKill if exit_code == Some(0) => (Finished, "OOMKilled"),
            StopMethod::OomKill | StopMethod::ExpectedOomKill => (Failed, "MemoryLimit"),
        };
        (state, Some(reason))
    }

    /// Whether the Task, group or Job succeeds, given its first run.
    pub(super) fn succeeds(&self, state: TaskState) -> bool {
        let is_ordinary_job = self.launch == LaunchMethod::Job;
        // As at its deadline, an ordinary Job fails without waiting for the results of its Pods.
        let has_failed_at_once = is_ordinary_job && self.stop == StopMethod::Cancellation;
        // The result is that of an earlier spec.
        let is_outdated = self.stop == StopMethod::SpecChange;
        state == TaskState::Finished && !has_failed_at_once && !is_outdated
    }

    /// Returns the `KIND/NAME` that users name.
    pub(super) fn work(&self) -> String {
        match self.launch {
            LaunchMethod::Run | LaunchMethod::Task | LaunchMethod::Offer => {
                format!("task/{}", self.name)
            }
            LaunchMethod::Group => format!("taskgroup/{}", self.name),
            LaunchMethod::Array | LaunchMethod::Job => format!("job/{}", self.name),
            LaunchMethod::Mesos | LaunchMethod::MesosGroup => {
                format!(
                    "task/{}",
                    stoa_mesos_types::names::task("mesos", &self.name)
                )
            }
        }
    }
}

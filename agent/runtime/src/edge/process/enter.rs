//! Runs a command in the namespaces and cgroups of a running container, like `nsenter`. Used for
//! exec, exec probes and lifecycle hooks.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::process::ExitCode;

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, kill_process_group, pidfd_open};
use rustix::stdio;
use rustix::termios::{isatty, tcgetattr};
use rustix::thread::{ThreadNameSpaceType, move_into_thread_name_spaces};

use super::steps::UserNamespace;
use super::{cgroup, freezer, init, launch, plain, program, steps};
use crate::IsolationStep;
use crate::container_spec::ProcessPlan;
use crate::edge::files::run::RunDir;
use crate::edge::kernel::fork::{ParentProcess, SingleThreaded};
use crate::edge::kernel::procs;
use crate::edge::kernel::signals::{SupervisorSignal, SupervisorSignals};
use crate::program::NOT_EXECUTABLE;

/// The namespaces to join, by their names in `/proc/PID/ns`. The PID namespace is handled
/// separately, because joining it only affects later children.
const NAMESPACES: [(&str, ThreadNameSpaceType); 6] = [
    ("user", ThreadNameSpaceType::USER),
    ("mnt", ThreadNameSpaceType::MOUNT),
    ("cgroup", ThreadNameSpaceType::CONTROL_GROUP),
    ("uts", ThreadNameSpaceType::HOST_NAME_AND_NIS_DOMAIN_NAME),
    ("ipc", ThreadNameSpaceType::INTER_PROCESS_COMMUNICATION),
    ("net", ThreadNameSpaceType::NETWORK),
];

/// A command to run inside a running container.
#[derive(Debug)]
pub(super) struct ContainerExec {
    /// The container's launch plan, with the command replaced.
    pub(super) plan: ProcessPlan,
    /// The target process's PID and its start time in clock ticks.
    pub(super) target: (i32, u64),
}

/// Runs a command in the named container of a run, with this process's stdio. Returns the command's
/// exit code.
///
/// # Errors
/// The container is not running, is frozen, or cannot be entered.
pub(super) fn enter(
    dir: &RunDir,
    container: &str,
    command: Vec<String>,
    single_threaded: SingleThreaded,
) -> io::Result<ExitCode> {
    let mut exec = find_target(dir, container, command)?;
    if isatty(stdio::stdin()) {
        // Full-screen programs need TERM, and every current terminal is xterm-compatible.
        let kind = exec.plan.env.entry("TERM".to_owned());
        kind.or_insert_with(|| "xterm".to_owned());
    }
    // The freeze may have begun since the agent's check. A later one suspends the command like any
    // other process of the run. The supervisor's hooks skip this check, because a failed hook kills
    // its container, and a stop starts the preStop hook before it thaws the run.
    freezer::refuse_if_frozen(dir)?;
    if exec.plan.cgroups().is_empty() {
        // A lack of inodes must not fail a probe, or keep a user from deleting files.
        let _best_effort = dir.mark_entered();
    }
    exec.run(single_threaded)
}

fn find_target(dir: &RunDir, container: &str, command: Vec<String>) -> io::Result<ContainerExec> {
    let (plan, target) = if let Some(plans) = dir.plans()? {
        let plan = plans.into_iter().find(|plan| plan.name == container);
        (
            plan,
            dir.process_record(container)?.and_then(|now| now.running),
        )
    } else {
        let spec = dir.spec()?;
        let plan = spec.map(|spec| plain::plan(&spec));
        let started = dir.started()?.map(|started| (started.pid, started.ticks));
        (plan.filter(|plan| plan.name == container), started)
    };
    let missing = || {
        io::Error::new(
            ErrorKind::NotFound,
            format!("there is no process {container:?}"),
        )
    };
    let mut plan = plan.ok_or_else(missing)?;
    plan.remove_index_variables();
    let plan = ProcessPlan {
        command,
        secret_program: None,
        ..plan
    };
    let target = target.ok_or_else(|| not_running(container))?;
    Ok(ContainerExec { plan, target })
}

fn not_running(container: &str) -> io::Error {
    io::Error::new(ErrorKind::NotFound, format!("{container:?} is not running"))
}

impl ContainerExec {
    /// Enters the container, runs the command and waits for it.
    pub(super) fn run(self, single_threaded: SingleThreaded) -> io::Result<ExitCode> {
        let (pid, ticks) = self.target;
        let gone = || not_running(&self.plan.name);
        // Open the pidfd before checking the start time, so that it cannot refer to a process that
        // reused the PID.
        let pidfd = pidfd_open(Pid::from_raw(pid).ok_or_else(gone)?, PidfdFlags::empty())?;
        if !procs::is_alive(pid, ticks)? {
            return Err(gone());
        }
        // The user namespace is joined last, by a step of the plan, because the earlier steps need
        // root on the host.
        let is_private = |step: &IsolationStep| matches!(step, IsolationStep::PrivateUsers { .. });
        let users = if self.plan.steps.contains(&IsolationStep::Users) {
            Some(UserNamespace::of_process(pid)?)
        } else if self.plan.steps.iter().any(is_private) {
            Some(UserNamespace::private_of(pid)?)
        } else {
            None
        };
        let namespaces = NAMESPACES
            .iter()
            .filter(|(name, _)| users.is_none() || *name != "user");
        let namespaces = namespaces.filter(|(name, _)| has_other_namespace(pid, name));
        let namespaces = namespaces.fold(ThreadNameSpaceType::empty(), |all, one| all | one.1);
        // If the target process is exiting, it no longer has namespaces. Fail in that case, so that
        // the command does not run in the host's namespaces.
        let has_root = self
            .plan
            .steps
            .iter()
            .any(|step| matches!(step, IsolationStep::Root(_)));
        if has_root && !namespaces.contains(ThreadNameSpaceType::MOUNT) {
            return Err(gone());
        }
        if has_other_namespace(pid, "pid") {
            move_into_thread_name_spaces(pidfd.as_fd(), ThreadNameSpaceType::PROCESS_ID)?;
        }
        let parent = ParentProcess::current()?;
        let signals = SupervisorSignals::block()?;
        if let Some(command) = single_threaded.fork()? {
            return wait_for_command(command, &signals);
        }
        drop(signals);
        let join = || {
            parent.die_with_parent()?;
            self.join(pidfd.as_fd(), namespaces, users.as_ref())?;
            launch::restore_death_signal(&parent)
        };
        let (code, message) = match join() {
            Ok(()) => program::exec_plan(&self.plan, None),
            Err(e) => (NOT_EXECUTABLE, format!("cannot enter the container: {e}")),
        };
        let _nobody_listens = writeln!(io::stderr(), "{message}");
        Ok(ExitCode::from(code))
    }

    /// Gives this process the target's cgroups, namespaces, working directory and identity.
    fn join(
        &self,
        target: BorrowedFd<'_>,
        namespaces: ThreadNameSpaceType,
        users: Option<&UserNamespace>,
    ) -> io::Result<()> {
        launch::reset_oom_score(&self.plan)?;
        launch::mark_process(&self.plan);
        // The supervisor searches for marked processes once the target has exited. It may have
        // missed this one.
        if self.plan.cgroups().is_empty() && !procs::is_alive(self.target.0, self.target.1)? {
            return Err(not_running(&self.plan.name));
        }
        launch::apply_steps(&self.plan, None, |step| {
            matches!(step, IsolationStep::AppArmor { .. })
        })?;
        // Join the cgroups first, because their paths are only valid in the host's mount namespace.
        for path in self.plan.cgroups() {
            match cgroup::join(&path) {
                // The container has enabled controllers for child cgroups of its own, as systemd
                // does. Its cgroup v2 then accepts no process.
                Err(e) if e.kind() == ErrorKind::ResourceBusy => {
                    cgroup::join(&cgroup::find_process(&path, self.target.0).ok_or(e)?)?;
                }
                joined => joined?,
            }
        }
        launch::set_non_dumpable()?;
        if !namespaces.is_empty() {
            move_into_thread_name_spaces(target, namespaces)?;
        }
        if self.plan.has_image() {
            steps::reopen_dev_null()?;
        }
        if self.plan.runs_as_namespace_user() {
            launch::restore_huge_pages();
            // Drop privileges before chdir. The task controls the path and its symlinks, and root
            // would bypass directory permissions.
            launch::apply_steps(&self.plan, users, IsolationStep::is_per_process)?;
            launch::enter_working_dir(&self.plan)?;
        } else {
            launch::apply_process_steps(&self.plan, users)?;
        }
        launch::claim_terminal();
        // A terminal that was hung up before this process claimed it has sent no SIGHUP.
        if matches!(tcgetattr(stdio::stdin()), Err(Errno::IO)) {
            return Err(io::Error::other("the terminal has been closed"));
        }
        Ok(())
    }
}

/// Returns true if process `pid` and this process are in different namespaces of the kind `space`.
/// Callers check this because joining one's own namespace is an error.
fn has_other_namespace(pid: i32, space: &str) -> bool {
    let link = |process: &str| fs::read_link(format!("/proc/{process}/ns/{space}")).ok();
    let theirs = link(&pid.to_string());
    theirs.is_some() && theirs != link("self")
}

/// Waits for the command to exit. On SIGTERM or SIGINT, kills the command's whole process group,
/// because no other process would kill it.
fn wait_for_command(command: Pid, signals: &SupervisorSignals) -> io::Result<ExitCode> {
    loop {
        if let Some(status) = init::reap(command)? {
            return Ok(ExitCode::from(status.exit_code()));
        }
        if signals.next(None)? == Some(SupervisorSignal::Stop) {
            let _leads_none_yet = kill_process_group(command, Signal::KILL);
            let _has_ended = kill_process(command, Signal::KILL);
        }
    }
}

//! Runs a command in the surroundings of a process that runs: for a look inside, for checks by command, and
//! for hooks.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::process::ExitCode;

use rustix::process::{
    Pid, PidfdFlags, Signal, chdir, ioctl_tiocsctty, kill_process, kill_process_group, pidfd_open,
};
use rustix::stdio;
use rustix::termios::isatty;
use rustix::thread::{ThreadNameSpaceType, move_into_thread_name_spaces};

use super::steps::Users;
use super::{cgroup, first, launch, plain, program, steps};
use crate::edge::files::run::RunDir;
use crate::edge::kernel::fork::{Alone, Parent};
use crate::edge::kernel::procs;
use crate::edge::kernel::signals::{Call, Signals};
use crate::task::Step;
use crate::task::pod::Plan;
use crate::task::program::NOT_EXECUTABLE;

/// The namespaces that a process may have of its own, by their names in `/proc`. The one of processes is
/// another matter: only later children are born into it.
const SPACES: [(&str, ThreadNameSpaceType); 6] = [
    ("user", ThreadNameSpaceType::USER),
    ("mnt", ThreadNameSpaceType::MOUNT),
    ("cgroup", ThreadNameSpaceType::CONTROL_GROUP),
    ("uts", ThreadNameSpaceType::HOST_NAME_AND_NIS_DOMAIN_NAME),
    ("ipc", ThreadNameSpaceType::INTER_PROCESS_COMMUNICATION),
    ("net", ThreadNameSpaceType::NETWORK),
];

/// A command for the surroundings of a process.
#[derive(Debug)]
pub(super) struct Visit {
    /// How that process was started, but with this command.
    pub(super) plan: Plan,
    /// Its process id, and its start time in clock ticks.
    pub(super) host: (i32, u64),
}

/// Runs a command beside the process `member` of a run, with the inputs and outputs of this process. Answers
/// with its exit code.
///
/// # Errors
/// When that process does not run, or cannot be joined.
pub(super) fn enter(
    dir: &RunDir,
    member: &str,
    command: Vec<String>,
    alone: Alone,
) -> io::Result<ExitCode> {
    let mut visit = find(dir, member, command)?;
    if isatty(stdio::stdin()) {
        // Programs that draw look for the terminal's kind, and every terminal of today can do this much.
        let kind = visit.plan.env.entry("TERM".to_owned());
        kind.or_insert_with(|| "xterm".to_owned());
    }
    visit.run(alone)
}

fn find(dir: &RunDir, member: &str, command: Vec<String>) -> io::Result<Visit> {
    let (plan, host) = if let Some(plans) = dir.plans()? {
        let plan = plans.into_iter().find(|plan| plan.name == member);
        (plan, dir.progress(member)?.and_then(|now| now.running))
    } else {
        let spec = dir.spec()?;
        let plan = spec.map(|spec| plain::plan(&spec)).transpose()?;
        let started = dir.started()?.map(|started| (started.pid, started.ticks));
        (plan.filter(|plan| plan.name == member), started)
    };
    let missing = || {
        io::Error::new(
            ErrorKind::NotFound,
            format!("there is no process {member:?}"),
        )
    };
    let plan = plan.ok_or_else(missing)?;
    let plan = Plan { command, ..plan };
    let host = host.ok_or_else(|| not_running(member))?;
    Ok(Visit { plan, host })
}

fn not_running(member: &str) -> io::Error {
    io::Error::new(ErrorKind::NotFound, format!("{member:?} is not running"))
}

impl Visit {
    /// Joins the process, runs the command, and waits for it.
    pub(super) fn run(self, alone: Alone) -> io::Result<ExitCode> {
        let (number, ticks) = self.host;
        let gone = || not_running(&self.plan.name);
        // Opened before the second look, so that it is of no later process with the same number.
        let host = pidfd_open(Pid::from_raw(number).ok_or_else(gone)?, PidfdFlags::empty())?;
        if !procs::is_alive(number, ticks)? {
            return Err(gone());
        }
        // The run's own users are joined last, by a step of the plan: the steps before it take the machine's root.
        let has_users = self.plan.steps.contains(&Step::Users);
        let users = has_users.then(|| Users::of(number)).transpose()?;
        let spaces = SPACES
            .iter()
            .filter(|(name, _)| !has_users || *name != "user");
        let spaces = spaces.filter(|(name, _)| is_apart(number, name));
        let spaces = spaces.fold(ThreadNameSpaceType::empty(), |all, one| all | one.1);
        // A process that is exiting has no namespaces any more. The command must not run in the host's instead.
        let has_root = self
            .plan
            .steps
            .iter()
            .any(|step| matches!(step, Step::Root(_)));
        if has_root && !spaces.contains(ThreadNameSpaceType::MOUNT) {
            return Err(gone());
        }
        if is_apart(number, "pid") {
            move_into_thread_name_spaces(host.as_fd(), ThreadNameSpaceType::PROCESS_ID)?;
        }
        let (parent, signals) = (Parent::me()?, Signals::take()?);
        if let Some(command) = alone.fork()? {
            return accompany(command, &signals);
        }
        drop(signals);
        let join = || {
            parent.bind()?;
            self.join(host.as_fd(), spaces, users.as_ref())?;
            launch::bind_again(&parent)
        };
        let (code, message) = match join() {
            Ok(()) => program::start(&self.plan),
            Err(e) => (NOT_EXECUTABLE, format!("cannot join the process: {e}")),
        };
        let _nobody_listens = writeln!(io::stderr(), "{message}");
        Ok(ExitCode::from(code))
    }

    /// Makes this process one like its host.
    fn join(
        &self,
        host: BorrowedFd<'_>,
        spaces: ThreadNameSpaceType,
        users: Option<&Users>,
    ) -> io::Result<()> {
        // Their paths are the machine's, so the groups come first.
        for step in &self.plan.steps {
            if let Step::Cgroup { path } = step {
                cgroup::join(path)?;
            }
        }
        launch::hide()?;
        if !spaces.is_empty() {
            move_into_thread_name_spaces(host, spaces)?;
        }
        if self.plan.own_pids {
            steps::own_nothing()?;
        }
        if self.plan.runs_as_namespace_user() {
            // The task chooses the path and the links on it. Root would get through closed directories.
            launch::take(&self.plan, users, Step::is_of_process)?;
            chdir(&self.plan.working_dir)?;
        } else {
            chdir(&self.plan.working_dir)?;
            launch::take(&self.plan, users, Step::is_of_process)?;
        }
        if isatty(stdio::stdin()) {
            // Its shell can then stop and resume what it runs.
            ioctl_tiocsctty(stdio::stdin())?;
        }
        Ok(())
    }
}

/// True when the process has a namespace of this kind that is not this process's. It is an error to join
/// one's own.
fn is_apart(pid: i32, space: &str) -> bool {
    let link = |process: &str| fs::read_link(format!("/proc/{process}/ns/{space}")).ok();
    let theirs = link(&pid.to_string());
    theirs.is_some() && theirs != link("self")
}

/// Waits for the command. At a wish to stop it ends with what it has started: nobody else would end that.
fn accompany(command: Pid, signals: &Signals) -> io::Result<ExitCode> {
    loop {
        if let Some(fate) = first::reap(command)? {
            return Ok(ExitCode::from(fate.exit_code()));
        }
        if signals.next(None)? == Some(Call::Stop) {
            let _leads_none_yet = kill_process_group(command, Signal::KILL);
            let _has_ended = kill_process(command, Signal::KILL);
        }
    }
}

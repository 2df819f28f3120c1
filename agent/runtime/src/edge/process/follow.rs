//! Spawns a run's supervisor, or finds the supervisor again after an agent restart. Tracks the
//! supervisor until the run finishes.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;

use super::claimant::{claimant_pidfd, signal_supervisor};
use super::reuse::{IdleSupervisor, SupervisorGroup};
use super::{cgroup, freezer, kill};
use crate::edge::files::run::{RUN_STATE_FILES, RunClaim, RunDir};
use crate::edge::files::unless_disk_full;
use crate::edge::kernel::clock;
use crate::edge::kernel::inotify::FileWatcher;
use crate::edge::kernel::readonly_exe::ReadOnlyExe;
use crate::edge::kernel::ready::PollableFd;
use crate::{DowntimeCause, ExitCause, RunExit, Started, StopReason, lost_exit};

/// A supervisor started by this agent process.
#[derive(Debug)]
pub struct Supervisor {
    /// The read end of the supervisor's stdout. The supervisor closes its stdout once the command
    /// is running.
    started_pipe: Option<OwnedFd>,
    origin: SupervisorOrigin,
}

#[derive(Debug)]
enum SupervisorOrigin {
    /// Forked by the fork server. The supervisor holds the other end of this socket until it exits.
    Socket(OwnedFd, Option<SupervisorGroup>),
    /// Spawned directly as a child of the agent.
    Child(Child),
}

impl Supervisor {
    /// Wraps a supervisor from the fork server, given the agent's ends of its pipe and socket.
    pub(super) const fn from_fork_server(
        started_pipe: OwnedFd,
        socket: OwnedFd,
        group: Option<SupervisorGroup>,
    ) -> Self {
        Self {
            started_pipe: Some(started_pipe),
            origin: SupervisorOrigin::Socket(socket, group),
        }
    }

    /// Returns true if the supervisor was requested from the fork server.
    pub const fn is_from_fork_server(&self) -> bool {
        matches!(self.origin, SupervisorOrigin::Socket(..))
    }

    /// Waits until the command is running or the supervisor has exited.
    pub async fn wait_for_start(&mut self) -> io::Result<()> {
        match self.started_pipe.take() {
            Some(noted) => wait_until_closed(noted).await,
            None => Ok(()),
        }
    }

    /// Waits until the supervisor is done with the run. Returns it if it can take another.
    pub async fn wait_until_done(self) -> io::Result<Option<IdleSupervisor>> {
        let mut child = match self.origin {
            SupervisorOrigin::Socket(socket, group) => {
                return IdleSupervisor::wait_for(socket, group).await;
            }
            SupervisorOrigin::Child(child) => child,
        };
        let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or_else(|| io::Error::other("the supervisor has an invalid PID"))?;
        wait_until_readable(pidfd_open(pid, PidfdFlags::empty())?).await?;
        child.wait().map(|_status| None)
    }
}

async fn wait_until_closed(pipe: OwnedFd) -> io::Result<()> {
    let mut receiver = pipe::Receiver::from_owned_fd(pipe)?;
    let mut rest = [0_u8; 16];
    while receiver.read(&mut rest).await? > 0 {}
    Ok(())
}

/// Spawns a supervisor by executing it, without the fork server.
pub fn spawn(supervisor: &[String], data_dir: &Path, dir: &RunDir) -> io::Result<Supervisor> {
    let (program, leading) = split_program(supervisor)?;
    // Use a read-only mount, because the init process of every container is a fork of this
    // executable.
    let exe = ReadOnlyExe::new(Path::new(program));
    let mut command = Command::new(exe.path());
    command
        .arg0(program)
        .args(leading)
        .arg("--dir")
        .arg(dir.path())
        .env_clear()
        .current_dir("/");
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(open_log(data_dir)?)
        .spawn()?;
    Ok(Supervisor {
        started_pipe: child.stdout.take().map(OwnedFd::from),
        origin: SupervisorOrigin::Child(child),
    })
}

/// Splits the supervisor command into the executable and its leading arguments.
pub(super) fn split_program(supervisor: &[String]) -> io::Result<(&String, &[String])> {
    let missing = || io::Error::other("no supervisor executable is configured");
    supervisor.split_first().ok_or_else(missing)
}

/// Opens `supervisor.log` in the agent's data directory, which is the stderr of all supervisors.
pub(super) fn open_log(data_dir: &Path) -> io::Result<File> {
    /// Supervisors only log errors, so this holds thousands of them.
    const BYTES_MAX: u64 = 1 << 20;
    let mut options = File::options();
    options.create(true).append(true).mode(0o600);
    let log = options.open(data_dir.join("supervisor.log"))?;
    // Running supervisors have the file open, so it cannot be replaced.
    if log.metadata()?.len() > BYTES_MAX {
        log.set_len(0)?;
    }
    Ok(log)
}

/// Waits until the process that claimed the run has exited or released the run.
pub async fn wait_until_unsupervised(dir: &RunDir, claim: &RunClaim) -> io::Result<()> {
    let Some(descriptor) = claimant_pidfd(claim)? else {
        return Ok(());
    };
    let changes = FileWatcher::new();
    match changes.add_entries(dir.path(), RUN_STATE_FILES) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        added => added?,
    }
    let end = wait_until_readable(descriptor);
    tokio::pin!(end);
    while dir.read_claim()?.is_some_and(|now| now.names_supervisor()) {
        tokio::select! {
            () = changes.wait() => {}
            ended = &mut end => return ended,
        }
    }
    Ok(())
}

/// Waits until the command is running and returns its process. Returns `None` if the supervisor
/// exits first.
pub async fn wait_until_started(dir: &RunDir, claim: &RunClaim) -> io::Result<Option<Started>> {
    if let Some(started) = dir.started()? {
        return Ok(Some(started));
    }
    let changes = FileWatcher::new();
    changes.add_entries(dir.path(), RUN_STATE_FILES)?;
    let Some(descriptor) = claimant_pidfd(claim)? else {
        return dir.started();
    };
    let end = wait_until_readable(descriptor);
    tokio::pin!(end);
    loop {
        if let Some(started) = dir.started()? {
            return Ok(Some(started));
        }
        tokio::select! {
            () = changes.wait() => {}
            ended = &mut end => {
                ended?;
                return dir.started();
            }
        }
    }
}

/// Returns true while the supervisor that claimed the run is alive.
pub fn is_supervised(claim: &RunClaim) -> io::Result<bool> {
    Ok(claimant_pidfd(claim)?.is_some())
}

/// Sends SIGKILL to the supervisor that claimed the run. Any process that it was launching dies
/// with it.
pub fn kill_supervisor(dir: &RunDir) -> io::Result<()> {
    signal_supervisor(dir, Signal::KILL)
}

/// Makes a supervisor read its directives again. A supervisor that has not claimed the run
/// yet will read them anyway.
pub fn notify_supervisor(dir: &RunDir) -> io::Result<()> {
    signal_supervisor(dir, Signal::USR1)
}

/// Tells a supervisor of a stop that has no kill record. It would otherwise take the command's exit for
/// its own result.
pub fn interrupt_supervisor(dir: &RunDir) -> io::Result<()> {
    signal_supervisor(dir, Signal::TERM)
}

async fn wait_until_readable(descriptor: OwnedFd) -> io::Result<()> {
    PollableFd::new(descriptor)?.readable().await
}

/// Returns a run's exit record, or `None` while its supervisor is alive. If the supervisor died
/// without writing the record, infers the record from `downtime`.
///
/// An inferred record is written to disk. If the disk is full, the record is only kept in memory,
/// and a restarted agent infers the same result.
pub fn resolve_exit(dir: &RunDir, downtime: DowntimeCause) -> io::Result<Option<RunExit>> {
    let claim = dir.read_claim()?;
    if claim.as_ref().map_or(Ok(false), is_supervised)? {
        return Ok(None);
    }
    if let Some(end) = dir.exit()? {
        // The process that records the exit of a started run has removed its cgroups before.
        if end.started_us.is_none() {
            cgroup::destroy(&dir.spec_or_default()?.cgroups);
        }
        return Ok(Some(end));
    }
    let spec = dir.spec_or_default()?;
    let now_us = clock::now_us();
    let end = match claim {
        None => {
            let claimed = RunClaim::for_current_process(true).and_then(|claim| dir.claim(&claim));
            if !unless_disk_full(claimed, true)? {
                return Ok(None); // A supervisor claimed the run first.
            }
            let message =
                "the supervisor exited before starting the task (see supervisor.log)".to_owned();
            RunExit::without_start(ExitCause::NotPrepared { message }, now_us)
        }
        // The agent died after forbidding the start but before writing the exit record. Report an
        // agent stop as the reason: if a user had requested the kill, the servers would already
        // know.
        Some(claim) if claim.forbids => {
            let stop = StopReason::AgentStopped;
            RunExit::without_start(ExitCause::KilledBeforeStart { stop }, now_us)
        }
        Some(_) => {
            let started = dir.started()?;
            // Kill any processes that the run left behind.
            freezer::resume(dir)?;
            kill::kill_orphans(started.as_ref(), &spec)?;
            lost_exit(downtime, started, now_us)
        }
    };
    cgroup::destroy(&spec.cgroups);
    unless_disk_full(dir.write_exit(&end), ())?;
    Ok(Some(end))
}

/// Prevents a run from starting, by deleting the checkpointed spec that a supervisor needs. This
/// needs no free disk space. Returns false if a supervisor has already claimed the run.
pub fn forbid_start(dir: &RunDir) -> io::Result<bool> {
    if dir.read_claim()?.is_some_and(|claim| !claim.forbids) {
        return Ok(false);
    }
    let spec = dir.spec_or_default()?;
    cgroup::destroy(&spec.cgroups);
    dir.remove_checkpoint().map(|()| true)
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;
    use std::sync::mpsc;

    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    use super::*;
    use crate::RunSpec;
    use crate::edge::kernel::procs;

    fn new_dir(root: &tempfile::TempDir, spec: &RunSpec) -> RunDir {
        std::fs::create_dir(root.path().join("tasks")).unwrap();
        let dir = RunDir::new(root.path().join("tasks/u.0"));
        dir.create(spec).unwrap();
        dir
    }

    /// The file descriptor limit is per process, so the test runs in its own process.
    #[test]
    fn fd_exhaustion_is_not_treated_as_an_exit() {
        const IS_CHILD: &str = "STOA_TEST_ALONE";
        if std::env::var_os(IS_CHILD).is_none() {
            let path = std::any::type_name_of_val(&fd_exhaustion_is_not_treated_as_an_exit);
            let (_crate, name) = path.split_once("::").unwrap();
            let mut child = Command::new(std::env::current_exe().unwrap());
            let output = child
                .args(["--exact", name])
                .env(IS_CHILD, "1")
                .output()
                .unwrap();
            let report = String::from_utf8_lossy(&output.stdout);
            assert!(report.contains("test result: ok. 1 passed"), "{report}");
            return;
        }
        let claim = RunClaim::for_current_process(false).unwrap();
        let before = getrlimit(Resource::Nofile);
        let none = Rlimit {
            current: Some(0),
            ..before
        };
        setrlimit(Resource::Nofile, none).unwrap();
        let attended = is_supervised(&claim);
        let is_alive = procs::is_alive(claim.pid, claim.ticks);
        setrlimit(Resource::Nofile, before).unwrap();
        assert!(
            attended.is_err() && is_alive.is_err(),
            "{attended:?} {is_alive:?}"
        );
        assert!(is_supervised(&claim).unwrap());
    }

    /// PIDs start over in a restarted container.
    #[test]
    fn supervisor_pid_reused_by_a_thread_counts_as_exited() {
        let (report, reported) = mpsc::channel();
        let (hold, held) = mpsc::channel::<()>();
        let thread = std::thread::spawn(move || {
            let number = rustix::thread::gettid().as_raw_nonzero().get();
            report.send(number).unwrap();
            let _hung_up = held.recv();
        });
        let pid = reported.recv().unwrap();
        let claim = RunClaim {
            pid,
            ticks: procs::stat(pid).unwrap().start_ticks,
            forbids: false,
            is_released: false,
        };
        let root = tempfile::tempdir().unwrap();
        let dir = new_dir(&root, &RunSpec::default());
        assert!(dir.claim(&claim).unwrap());
        let end = resolve_exit(&dir, DowntimeCause::Crashed).unwrap().unwrap();
        assert_eq!(end.cause, ExitCause::SupervisorLost);
        drop(hold);
        thread.join().unwrap();
    }

    #[tokio::test]
    async fn a_released_supervisor_gets_no_signal_and_is_not_waited_for() {
        let mut process = Command::new("sleep").arg("1000").spawn().unwrap();
        let pid = i32::try_from(process.id()).unwrap();
        let claim = RunClaim {
            pid,
            ticks: procs::stat(pid).unwrap().start_ticks,
            forbids: false,
            is_released: false,
        };
        let root = tempfile::tempdir().unwrap();
        let dir = new_dir(&root, &RunSpec::default());
        assert!(dir.claim(&claim).unwrap());
        let mut waiting = Box::pin(wait_until_unsupervised(&dir, &claim));
        assert!(futures::poll!(&mut waiting).is_pending());

        dir.mark_released(&claim).unwrap();
        waiting.await.unwrap();
        interrupt_supervisor(&dir).unwrap();
        process.kill().unwrap();
        assert_eq!(
            process.wait().unwrap().signal(),
            Some(Signal::KILL.as_raw())
        );
    }

    #[test]
    fn cgroups_of_a_run_that_never_started_are_removed() {
        let root = tempfile::tempdir().unwrap();
        let group = root.path().join("group");
        std::fs::create_dir(&group).unwrap();
        let spec = RunSpec {
            cgroups: vec![group.clone()],
            ..RunSpec::default()
        };
        let dir = new_dir(&root, &spec);
        let stop = StopReason::Requested;
        let cause = ExitCause::KilledBeforeStart { stop };
        assert!(dir.abort_before_start(&spec, cause, 1).unwrap());
        assert!(
            resolve_exit(&dir, DowntimeCause::Crashed)
                .unwrap()
                .is_some()
        );
        assert!(!group.exists());
    }
}

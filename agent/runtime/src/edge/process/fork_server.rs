//! The fork server: a small helper process of the agent that creates supervisors by forking itself.
//!
//! Without the fork server, each supervisor is executed separately. Every such exec maps a
//! multi-megabyte binary and applies tens of thousands of relocations, and supervisors cannot share
//! the relocated memory. Forked supervisors share all of that memory.
//!
//! The fork server exits with its agent, but the supervisors keep running. The agent retries any
//! request that the fork server has not handled, if necessary after an agent restart. The run's
//! claim ensures that a run starts only once.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::iter;
use std::mem::{self, MaybeUninit};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::{Arc, Mutex, PoisonError};

use rustix::io::{Errno, fcntl_dupfd_cloexec};
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socketpair,
};
use rustix::process::setsid;
use rustix::thread::set_name;
use rustix::{cmsg_space, stdio};

use super::follow::{self, Supervisor};
use super::reuse::{self, IdleSupervisors, SupervisorGroup};
use super::supervise::{self, SuperviseOutcome};
use super::supervisor_output::log_error;
use crate::RunSpec;
use crate::edge::files::run::RunDir;
use crate::edge::kernel::clock;
use crate::edge::kernel::fork::SingleThreaded;
use crate::edge::kernel::readonly_exe::ReadOnlyExe;
use crate::edge::kernel::signals::auto_reap_children;

/// Number of file descriptors passed to a supervisor: stdout, stderr, and a socket that it holds open
/// until it exits or takes another run.
const PASSED_FDS: usize = 3;

/// The kernel's maximum path length.
const PATH_MAX: usize = 4_096;

/// Backoff before restarting a fork server that exited by itself. The supervisor executable may not
/// support running as a fork server.
const RESTART_BACKOFF_MS: u64 = 60_000;

/// The agent's handle on its fork server, which is started on first use.
#[derive(Debug)]
pub struct ForkServer {
    /// The supervisor executable and its leading arguments.
    program: Arc<[String]>,
    /// The agent's data directory. It is passed to the fork server as an argument, to distinguish
    /// the fork servers of several agents.
    root: PathBuf,
    state: Mutex<ForkServerState>,
    /// The supervisors that can take a request in place of the fork server.
    pub idle: IdleSupervisors,
}

#[derive(Debug, Default)]
struct ForkServerState {
    process: Option<ForkServerProcess>,
    not_before_ms: u64,
}

#[derive(Debug)]
struct ForkServerProcess {
    child: Child,
    socket: OwnedFd,
}

impl ForkServer {
    /// Takes the supervisor's command and the data directory. No process is started yet.
    pub fn new(program: Arc<[String]>, root: PathBuf) -> Self {
        Self {
            program,
            root,
            state: Mutex::default(),
            idle: IdleSupervisors::default(),
        }
    }

    /// Requests a supervisor for a run.
    ///
    /// # Errors
    /// The fork server is not running and cannot be started.
    pub fn request_supervisor(&self, dir: &RunDir, spec: &RunSpec) -> io::Result<Supervisor> {
        let log = follow::open_log(&self.root)?;
        let (started_pipe, stdout) = io::pipe()?;
        let (socket, theirs) = request_sockets()?;
        let fds = [stdout.as_fd(), log.as_fd(), theirs.as_fd()];
        let group = SupervisorGroup::of(dir, spec)?;
        let mut idle = iter::from_fn(|| self.idle.pop(group.as_ref()?));
        let is_reused = idle.any(|socket| send(&socket, dir, &fds).is_ok());
        if !is_reused {
            self.request(dir, &fds)?;
        }
        Ok(Supervisor::from_fork_server(
            started_pipe.into(),
            socket,
            group,
        ))
    }

    fn request(&self, dir: &RunDir, fds: &[BorrowedFd<'_>; PASSED_FDS]) -> io::Result<()> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let now_ms = clock::now_ms();
        if let Some(mut process) = state.process.take() {
            if send(&process.socket, dir, fds).is_ok() {
                state.process = Some(process);
                return Ok(());
            }
            if process.kill_and_check_exited() {
                state.not_before_ms = now_ms + RESTART_BACKOFF_MS;
            }
        }
        if now_ms < state.not_before_ms {
            return Err(io::Error::other(
                "the fork server exited recently and has not been restarted yet",
            ));
        }
        let process = state.process.insert(self.start()?);
        send(&process.socket, dir, fds)
    }

    fn start(&self) -> io::Result<ForkServerProcess> {
        let (program, leading) = follow::split_program(&self.program)?;
        // Use a read-only mount, because every supervisor and every container's init process is a
        // fork of this executable.
        let exe = ReadOnlyExe::new(Path::new(program));
        let (socket, theirs) = request_sockets()?;
        let mut command = Command::new(exe.path());
        command
            .arg0(program)
            .args(leading)
            .arg("--nursery")
            .arg(&self.root);
        command.env_clear().current_dir("/");
        let child = command.stdin(theirs).stdout(Stdio::null()).spawn()?;
        Ok(ForkServerProcess { child, socket })
    }
}

impl ForkServerProcess {
    /// Kills and reaps the fork server. Returns true if the fork server had already exited by
    /// itself, which means that it cannot work.
    fn kill_and_check_exited(&mut self) -> bool {
        let _has_ended = self.child.kill();
        let status = self.child.wait();
        status.is_ok_and(|status| status.code().is_some())
    }
}

impl Drop for ForkServerProcess {
    /// Kills the fork server. Running supervisors are unaffected. A caller whose request has not
    /// been handled sees its pipes close.
    fn drop(&mut self) {
        let _nothing_to_learn = self.kill_and_check_exited();
    }
}

fn request_sockets() -> io::Result<(OwnedFd, OwnedFd)> {
    let kind = SocketType::SEQPACKET;
    Ok(socketpair(
        AddressFamily::UNIX,
        kind,
        SocketFlags::CLOEXEC,
        None,
    )?)
}

/// Sends a request without blocking. A fork server whose socket is full counts as broken.
fn send(socket: &OwnedFd, dir: &RunDir, fds: &[BorrowedFd<'_>; PASSED_FDS]) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(PASSED_FDS))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !control.push(SendAncillaryMessage::ScmRights(fds)) {
        return Err(io::Error::other(
            "the control buffer is too small for the file descriptors",
        ));
    }
    let path = IoSlice::new(dir.path().as_os_str().as_bytes());
    let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
    sendmsg(socket, &[path], &mut control, flags)?;
    Ok(())
}

/// A request to fork a supervisor for a run.
struct ForkRequest {
    dir: PathBuf,
    fds: [OwnedFd; PASSED_FDS],
}

/// The fork server's main function. Forks supervisors until the agent closes the socket. In each
/// forked child, this function supervises one or more runs and returns the exit code.
pub(super) fn serve(single_threaded: SingleThreaded) -> io::Result<ExitCode> {
    // Set the process name. The process was executed through `/proc/self/fd/N`, so its name would
    // otherwise be the number N.
    set_name(c"stoa")?;
    super::steps::compile_default_filters();
    let mut next = fork_loop(single_threaded)?;
    while let Some(ForkRequest { dir, fds }) = next {
        let [stdout, stderr, socket] = fds;
        stdio::dup2_stdout(stdout)?;
        stdio::dup2_stderr(stderr)?;
        let dir = RunDir::new(dir);
        match supervise::run(&dir, single_threaded) {
            SuperviseOutcome::Released if reuse::wait_while_idle(&socket)? => {
                next = receive(&socket)?
            }
            SuperviseOutcome::Forked(child) => {
                drop(socket);
                return Ok(child.run(&dir));
            }
            outcome @ (SuperviseOutcome::Released | SuperviseOutcome::Exit(_)) => {
                // The agent takes the closed socket for the end of this process, so the kernel closes it.
                mem::forget(socket);
                return Ok(outcome.finish(&dir));
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Forks once for each request. In the forked child, returns that request. In the fork server,
/// returns `None` once the socket closes.
fn fork_loop(single_threaded: SingleThreaded) -> io::Result<Option<ForkRequest>> {
    // Start a new session, so that signals from the agent's terminal do not reach supervisors.
    let _already_leads = setsid();
    auto_reap_children()?;
    let socket = fcntl_dupfd_cloexec(stdio::stdin(), 3)?;
    stdio::dup2_stdin(File::open("/dev/null")?)?;
    while let Some(request) = receive(&socket)? {
        match single_threaded.fork() {
            Ok(None) => return Ok(Some(request)),
            Ok(Some(_supervisor)) => {}
            // The agent sees the run's pipes close and spawns a supervisor itself.
            Err(e) => log_error(&format!("the fork server cannot fork: {e}")),
        }
    }
    Ok(None)
}

fn receive(socket: &OwnedFd) -> io::Result<Option<ForkRequest>> {
    let mut path = vec![0; PATH_MAX];
    let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(PASSED_FDS))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let length = loop {
        let mut parts = [IoSliceMut::new(&mut path)];
        match recvmsg(socket, &mut parts, &mut control, RecvFlags::CMSG_CLOEXEC) {
            Err(Errno::INTR) => {}
            received => break received?.bytes,
        }
    };
    if length == 0 {
        return Ok(None);
    }
    path.truncate(length);
    let mut fds = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(given) = message {
            fds.extend(given);
        }
    }
    let wrong_count = |fds: Vec<OwnedFd>| {
        let message = format!(
            "received {} file descriptors for a supervisor, expected 3",
            fds.len()
        );
        io::Error::new(ErrorKind::InvalidData, message)
    };
    Ok(Some(ForkRequest {
        dir: PathBuf::from(OsString::from_vec(path)),
        fds: fds.try_into().map_err(wrong_count)?,
    }))
}

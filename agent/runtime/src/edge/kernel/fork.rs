//! `fork` and `vfork` for single-threaded processes.

use std::ffi::{c_int, c_void};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::parent_id;

use nix::libc;
use nix::unistd::ForkResult;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::process::{
    Pid, PidfdFlags, Signal, WaitOptions, getpid, kill_process, pidfd_open,
    set_parent_process_death_signal, waitpid,
};
use rustix::thread::{
    LinkNameSpaceType, ThreadNameSpaceType, UnshareFlags, move_into_link_name_space,
    move_into_thread_name_spaces, unshare_unsafe,
};

/// The stack of a child that shares this process's memory. Only the pages that it uses cost anything.
const VFORK_STACK_BYTES: usize = 64 << 10;

/// Proof that this process has a single thread, as supervisors always do.
///
/// `fork` copies only the calling thread. A lock held by another thread, such as the allocator's,
/// would stay locked forever in the child.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SingleThreaded(());

impl SingleThreaded {
    /// Checks that this process has exactly one thread.
    ///
    /// # Errors
    /// The process has several threads, or `/proc` cannot be read.
    pub(crate) fn check() -> io::Result<Self> {
        match fs::read_dir("/proc/self/task")?.count() {
            1 => Ok(Self(())),
            count => Err(io::Error::other(format!(
                "cannot fork: this process has {count} threads instead of one"
            ))),
        }
    }

    /// Forks. Returns the child's PID in the parent and `None` in the child.
    #[expect(
        unsafe_code,
        reason = "safe in a process with one thread, which `self` proves"
    )]
    pub(crate) fn fork(self) -> io::Result<Option<Pid>> {
        match unsafe { nix::unistd::fork() }? {
            ForkResult::Child => Ok(None),
            ForkResult::Parent { child } => Pid::from_raw(child.as_raw())
                .map(Some)
                .ok_or_else(|| io::Error::other("fork returned PID 0")),
        }
    }

    /// Calls `exec` in a child that shares this process's memory, and waits until the child has
    /// executed a program or died. Returns `None` if `exec` has returned; the child is then reaped.
    ///
    /// `exec` must not allocate, since a kill could leave the heap half changed. It must not change
    /// its user either, who could then write to this process's memory.
    #[expect(
        unsafe_code,
        reason = "no other code uses the memory meanwhile: the only thread of this process waits"
    )]
    pub(crate) fn vfork(self, exec: &dyn Fn()) -> io::Result<Option<Pid>> {
        struct Child<'a> {
            exec: &'a dyn Fn(),
            has_returned: bool,
        }
        extern "C" fn run(child: *mut c_void) -> c_int {
            // SAFETY: this is the pointer below, and the parent is suspended.
            let child = unsafe { &mut *child.cast::<Child<'_>>() };
            (child.exec)();
            child.has_returned = true;
            libc::EXIT_FAILURE
        }

        let mut child = Child {
            exec,
            has_returned: false,
        };
        // The element type gives the stack its alignment of 16 bytes.
        let mut stack = Vec::<u128>::with_capacity(VFORK_STACK_BYTES / size_of::<u128>());
        let top = stack.spare_capacity_mut().as_mut_ptr_range().end;
        let flags = libc::CLONE_VM | libc::CLONE_VFORK | libc::SIGCHLD;
        // SAFETY: `stack` and `child` outlive the call, which returns only once the child no longer
        // uses them. A supervisor has no signal handler that could run in the child.
        let pid = unsafe { libc::clone(run, top.cast(), flags, (&raw mut child).cast()) };
        let pid = Pid::from_raw(pid.max(0)).ok_or_else(io::Error::last_os_error)?;
        if child.has_returned {
            retry_on_intr(|| waitpid(Some(pid), WaitOptions::empty()))?;
            return Ok(None);
        }
        Ok(Some(pid))
    }

    /// Like [`Self::fork`], but the child is PID 1 of a new PID namespace.
    #[expect(
        unsafe_code,
        reason = "unsafe only because of other flags, which unshare the file descriptor table"
    )]
    pub(crate) fn fork_in_pid_namespace(self) -> io::Result<Option<Pid>> {
        self.fork_after(|| unsafe { unshare_unsafe(UnshareFlags::NEWPID) })
    }

    /// Like [`Self::fork`], but the child is in the PID namespace of the process `pidfd`.
    pub(crate) fn fork_in_pid_namespace_of(self, pidfd: BorrowedFd<'_>) -> io::Result<Option<Pid>> {
        self.fork_after(|| move_into_thread_name_spaces(pidfd, ThreadNameSpaceType::PROCESS_ID))
    }

    /// Forks after `enter` has chosen the PID namespace of children. Later children are not affected.
    fn fork_after(self, enter: impl FnOnce() -> rustix::io::Result<()>) -> io::Result<Option<Pid>> {
        let mine = File::open("/proc/self/ns/pid")?;
        let restore =
            || move_into_link_name_space(mine.as_fd(), Some(LinkNameSpaceType::ProcessID));
        // Root of a user namespace may not return to the host's PID namespace.
        if restore() == Err(Errno::PERM) {
            return self.fork_twice(enter);
        }
        enter()?;
        let forked = self.fork();
        if matches!(forked, Ok(None)) {
            return forked;
        }
        if let Err(error) = restore()
            && let Ok(Some(child)) = &forked
        {
            kill_process(*child, Signal::KILL)?;
            return Err(error.into());
        }
        forked
    }

    /// Calls `enter` in a short-lived child, which forks again. This process must be a subreaper, so
    /// that it inherits the second child.
    fn fork_twice(self, enter: impl FnOnce() -> rustix::io::Result<()>) -> io::Result<Option<Pid>> {
        let (mut outer, mut inner) = UnixStream::pair()?;
        let Some(first) = self.fork()? else {
            drop(outer);
            let pid_or_errno = match enter().map_err(io::Error::from).and_then(|()| self.fork()) {
                // A parent-death signal must not be set while the first child is the parent.
                Ok(None) => return io::copy(&mut inner, &mut io::sink()).map(|_| None),
                Ok(Some(second)) => second.as_raw_pid(),
                Err(error) => -error.raw_os_error().unwrap_or(Errno::IO.raw_os_error()),
            };
            let _parent_has_died = inner.write_all(&pid_or_errno.to_ne_bytes());
            std::process::exit(0);
        };
        drop(inner);
        retry_on_intr(|| waitpid(Some(first), WaitOptions::empty()))?;
        let mut bytes = [0; 4];
        outer.set_nonblocking(true)?;
        outer.read_exact(&mut bytes)?;
        match i32::from_ne_bytes(bytes) {
            pid @ 1.. => Ok(Pid::from_raw(pid)),
            errno => Err(io::Error::from_raw_os_error(-errno)),
        }
    }
}

/// A handle on the parent process, which lets a forked child ensure that it dies with the parent.
/// Create the handle before the fork and use it in the child.
#[derive(Debug)]
pub(crate) struct ParentProcess {
    pid: u32,
    pidfd: OwnedFd,
}

impl ParentProcess {
    /// Returns a handle on the current process.
    pub(crate) fn current() -> io::Result<Self> {
        Ok(Self {
            pid: std::process::id(),
            pidfd: pidfd_open(getpid(), PidfdFlags::empty())?,
        })
    }

    /// Sets PR_SET_PDEATHSIG, so that this process is killed when its parent exits. Changing the
    /// UID clears the setting, so call this again after such a change.
    ///
    /// # Errors
    /// The parent has already exited.
    pub(crate) fn die_with_parent(&self) -> io::Result<()> {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        // In a new PID namespace, the parent's PID appears as 0.
        let is_same = [0, self.pid].contains(&parent_id());
        let mut ended = [PollFd::new(&self.pidfd, PollFlags::IN)];
        let now = Timespec {
            tv_sec: 0,
            tv_nsec: 0,
        };
        if is_same && poll(&mut ended, Some(&now))? == 0 {
            Ok(())
        } else {
            Err(io::Error::other("the supervisor has died"))
        }
    }
}

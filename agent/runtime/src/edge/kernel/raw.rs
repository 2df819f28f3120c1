//! Safe wrappers for syscalls that the project's dependencies do not provide.
#![expect(
    unsafe_code,
    reason = "each function makes one system call with pointers to values that outlive it"
)]

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

use nix::libc;
use rustix::thread::UnshareFlags;

use crate::EbpfInstruction;
use crate::seccomp::BpfInstruction;

/// Moves this process into new namespaces (`unshare`). The process must be single-threaded.
pub(crate) fn unshare_namespaces(flags: UnshareFlags) -> io::Result<()> {
    let namespaces = UnshareFlags::NEWNS
        | UnshareFlags::NEWIPC
        | UnshareFlags::NEWUTS
        | UnshareFlags::NEWCGROUP
        | UnshareFlags::NEWUSER
        | UnshareFlags::NEWNET;
    // SAFETY: this call is only unsafe if it unshares the file descriptor table between threads.
    // None of the flags in `namespaces` affects that table.
    unsafe { rustix::thread::unshare_unsafe(flags & namespaces) }?;
    Ok(())
}

/// The arguments of `mount_setattr`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MountChange<'a> {
    /// Attributes to set, `MOUNT_ATTR_*`.
    pub(crate) set: u64,
    /// Attributes to clear.
    pub(crate) clear: u64,
    /// `MS_PRIVATE` or `MS_SLAVE`, or 0 to leave the propagation unchanged.
    pub(crate) propagation: u64,
    /// Whether to apply the change to all submounts too.
    pub(crate) recursive: bool,
    /// The user namespace of an ID-mapped mount: a file with on-disk UID N appears to belong to UID
    /// N of that namespace.
    pub(crate) idmap_userns: Option<BorrowedFd<'a>>,
}

/// Calls `mount_setattr` on the mount whose root is the file descriptor `mount`. The mount may be
/// attached or detached.
pub(crate) fn mount_setattr(mount: impl AsFd, change: MountChange<'_>) -> io::Result<()> {
    /// `struct mount_attr`.
    #[repr(C)]
    struct MountAttr {
        set: u64,
        clear: u64,
        propagation: u64,
        user_namespace: u64,
    }
    let owners = change.idmap_userns.map(|namespace| namespace.as_raw_fd());
    let attributes = MountAttr {
        set: change.set | owners.map_or(0, |_| MOUNT_ATTR_IDMAP),
        clear: change.clear,
        propagation: change.propagation,
        user_namespace: owners.map_or(0, |number| number.unsigned_abs().into()),
    };
    let all = if change.recursive { AT_RECURSIVE } else { 0 };
    // SAFETY: the path and the struct outlive the call, and the size argument matches the struct.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mount.as_fd().as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH | all,
            &raw const attributes,
            size_of::<MountAttr>(),
        )
    };
    check_result(result)
}

/// Defined here because the headers of some C libraries lack these constants.
const AT_RECURSIVE: libc::c_int = 0x8000;
const MOUNT_ATTR_IDMAP: u64 = 0x10_0000;

/// Installs a seccomp filter on the calling thread.
pub(crate) fn install_seccomp_filter(program: &[BpfInstruction]) -> io::Result<()> {
    /// `struct sock_fprog`.
    #[repr(C)]
    struct SockFprog {
        length: libc::c_ushort,
        instructions: *const BpfInstruction,
    }
    let program = SockFprog {
        length: program.len().try_into().map_err(io::Error::other)?,
        instructions: program.as_ptr(),
    };
    // SAFETY: the kernel copies the program, and `BpfInstruction` has the layout of `struct
    // sock_filter`.
    let result = unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            0_u64,
            &raw const program,
        )
    };
    check_result(result)
}

/// Makes a BPF program the device filter of a cgroup v2, replacing the cgroup's previous filter.
pub(crate) fn attach_device_filter(
    cgroup: impl AsFd,
    program: &[EbpfInstruction],
) -> io::Result<()> {
    /// The start of `union bpf_attr` for `BPF_PROG_LOAD`.
    #[repr(C)]
    struct BpfProgLoad {
        program_type: u32,
        count: u32,
        instructions: u64,
        license: u64,
    }
    let load = BpfProgLoad {
        program_type: BPF_PROG_TYPE_CGROUP_DEVICE,
        count: program.len().try_into().map_err(io::Error::other)?,
        instructions: program.as_ptr().expose_provenance() as u64,
        license: c"".as_ptr().expose_provenance() as u64,
    };
    // SAFETY: the kernel copies the program and the licence, and the size matches the struct.
    let loaded = unsafe {
        libc::syscall(
            libc::SYS_bpf,
            BPF_PROG_LOAD,
            &raw const load,
            size_of_val(&load),
        )
    };
    check_result(loaded)?;
    let loaded = RawFd::try_from(loaded).map_err(io::Error::other)?;
    // SAFETY: the call returned a new file descriptor, which nothing else owns.
    let loaded = unsafe { OwnedFd::from_raw_fd(loaded) };
    // `union bpf_attr` for `BPF_PROG_ATTACH`: the target, the program, the type and the flags.
    let attach = [
        cgroup.as_fd().as_raw_fd(),
        loaded.as_raw_fd(),
        BPF_CGROUP_DEVICE,
        0,
    ];
    // SAFETY: the array outlives the call, and the size matches it.
    let result = unsafe {
        libc::syscall(
            libc::SYS_bpf,
            BPF_PROG_ATTACH,
            attach.as_ptr(),
            size_of_val(&attach),
        )
    };
    check_result(result)
}

const BPF_PROG_LOAD: libc::c_int = 5;
const BPF_PROG_ATTACH: libc::c_int = 8;
const BPF_PROG_TYPE_CGROUP_DEVICE: u32 = 15;
const BPF_CGROUP_DEVICE: libc::c_int = 6;

/// Closes every file descriptor, and sleeps until the process is killed. The process must be
/// single-threaded.
pub(crate) fn close_all_and_sleep() -> ! {
    // SAFETY: the owners of the descriptors never run again, because this function does not return.
    unsafe {
        libc::syscall(libc::SYS_close_range, 0_u32, u32::MAX, 0_u32);
        loop {
            libc::pause();
        }
    }
}

/// Marks every file descriptor except stdin, stdout and stderr as close-on-exec.
pub(crate) fn set_cloexec_on_all() -> io::Result<()> {
    // SAFETY: this only sets flags and closes no descriptor.
    let result = unsafe {
        libc::syscall(
            libc::SYS_close_range,
            3_u32,
            u32::MAX,
            libc::CLOSE_RANGE_CLOEXEC,
        )
    };
    check_result(result)
}

/// Gives this process a new, empty session keyring.
pub(crate) fn join_new_keyring() -> io::Result<()> {
    // SAFETY: the only pointer is null, which asks for an anonymous keyring.
    let result = unsafe {
        libc::syscall(
            libc::SYS_keyctl,
            libc::KEYCTL_JOIN_SESSION_KEYRING,
            std::ptr::null::<libc::c_char>(),
        )
    };
    check_result(result)
}

/// Restores the default action of a signal with a raw syscall. The C library refuses to do this for
/// the real-time signals that it reserves, although its own `posix_spawn` leaves those signals
/// ignored.
pub(crate) fn restore_default_action(signal: libc::c_int) -> io::Result<()> {
    // An all-zero `struct sigaction` in the kernel's layout means `SIG_DFL`, no flags and an empty
    // mask.
    let action = [0_u64; 4];
    // SAFETY: the structure outlives the call, and installs no handler.
    let result = unsafe {
        libc::syscall(
            libc::SYS_rt_sigaction,
            signal,
            action.as_ptr(),
            std::ptr::null_mut::<u64>(),
            size_of::<u64>(),
        )
    };
    check_result(result)
}

/// Returns the kernel's bound on the error of the wall clock, in microseconds (`adjtimex`).
pub(crate) fn clock_error_max_us() -> io::Result<libc::c_long> {
    // SAFETY: the structure consists of integers.
    let mut state: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: the structure outlives the call, which only reads because no mode is set.
    check_result(unsafe { libc::adjtimex(&raw mut state) }.into())?;
    Ok(state.maxerror)
}

/// Returns the page size. An arm64 kernel has pages of 4, 16 or 64 KiB.
pub(crate) fn page_bytes() -> u64 {
    // SAFETY: the call takes no pointer, and cannot fail for this name.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) }.unsigned_abs()
}

/// The result of [`reap_child`].
#[derive(Debug)]
pub(crate) enum ChildWait {
    Reaped(ReapedChild),
    AllRunning,
    NoChildren,
}

/// A child that has ended, and what it has used together with the children that it has reaped.
#[derive(Debug)]
pub(crate) struct ReapedChild {
    pub(crate) pid: i32,
    /// The wait status.
    pub(crate) status: libc::c_int,
    pub(crate) cpu_us: u64,
    /// The peak of the largest of these processes. It starts at the parent's, and exec keeps it.
    pub(crate) resident_bytes: u64,
}

/// Reaps any child (`wait4`).
pub(crate) fn reap_child(may_block: bool) -> io::Result<ChildWait> {
    let flags = libc::__WALL | if may_block { 0 } else { libc::WNOHANG };
    let mut status = 0;
    // SAFETY: the structure consists of integers.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    let pid = loop {
        // SAFETY: the status and the structure outlive the call.
        let pid = unsafe { libc::wait4(-1, &raw mut status, flags, &raw mut usage) };
        match check_result(pid.into()) {
            Ok(()) if pid == 0 => return Ok(ChildWait::AllRunning),
            Ok(()) => break pid,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) if e.raw_os_error() == Some(libc::ECHILD) => return Ok(ChildWait::NoChildren),
            Err(e) => return Err(e),
        }
    };
    let us =
        |time: libc::timeval| time.tv_sec.unsigned_abs() * 1_000_000 + time.tv_usec.unsigned_abs();
    Ok(ChildWait::Reaped(ReapedChild {
        pid,
        status,
        cpu_us: us(usage.ru_utime) + us(usage.ru_stime),
        resident_bytes: usage.ru_maxrss.unsigned_abs() << 10,
    }))
}

fn check_result(result: libc::c_long) -> io::Result<()> {
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

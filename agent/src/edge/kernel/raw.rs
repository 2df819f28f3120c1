//! Calls of the kernel that no crate of ours offers as safe functions.
#![expect(
    unsafe_code,
    reason = "each function makes one system call with pointers to values that outlive it"
)]

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use nix::libc;
use rustix::thread::UnshareFlags;

use crate::task::filter::Instruction;

/// Leaves namespaces for new ones. Only for a process with one thread.
pub(crate) fn leave_namespaces(of: UnshareFlags) -> io::Result<()> {
    let namespaces = UnshareFlags::NEWNS
        | UnshareFlags::NEWIPC
        | UnshareFlags::NEWUTS
        | UnshareFlags::NEWCGROUP
        | UnshareFlags::NEWUSER
        | UnshareFlags::NEWNET;
    // SAFETY: what is left after the mask does not touch the table of descriptors, whose division between threads
    // is what makes this call dangerous.
    unsafe { rustix::thread::unshare_unsafe(of & namespaces) }?;
    Ok(())
}

/// How mounts change.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Change<'a> {
    /// Attributes to set, `MOUNT_ATTR_*`.
    pub(crate) set: u64,
    /// Attributes to clear.
    pub(crate) clear: u64,
    /// `MS_PRIVATE` or `MS_SLAVE`; 0 leaves it as it is.
    pub(crate) propagation: u64,
    /// True: the mounts below it change too.
    pub(crate) all: bool,
    /// A user namespace: a file of user N on the disk is shown as one of that namespace's user N.
    pub(crate) owners: Option<BorrowedFd<'a>>,
}

/// Changes the mount that this descriptor is the root of, whether it is part of a file system yet or not.
pub(crate) fn change_mount(mount: impl AsFd, change: Change<'_>) -> io::Result<()> {
    /// `struct mount_attr`.
    #[repr(C)]
    struct Attributes {
        set: u64,
        clear: u64,
        propagation: u64,
        user_namespace: u64,
    }
    let owners = change.owners.map(|namespace| namespace.as_raw_fd());
    let attributes = Attributes {
        set: change.set | owners.map_or(0, |_| MOUNT_ATTR_IDMAP),
        clear: change.clear,
        propagation: change.propagation,
        user_namespace: owners.map_or(0, |number| number.unsigned_abs().into()),
    };
    let all = if change.all { AT_RECURSIVE } else { 0 };
    // SAFETY: the path and the structure outlive the call, and the size is the structure's.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mount.as_fd().as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH | all,
            &raw const attributes,
            size_of::<Attributes>(),
        )
    };
    done(result)
}

/// Missing in some C libraries' headers.
const AT_RECURSIVE: libc::c_int = 0x8000;
const MOUNT_ATTR_IDMAP: u64 = 0x10_0000;

/// Has every later system call of this thread judged by a program.
pub(crate) fn filter_calls(program: &[Instruction]) -> io::Result<()> {
    /// `struct sock_fprog`.
    #[repr(C)]
    struct Program {
        length: libc::c_ushort,
        instructions: *const Instruction,
    }
    let program = Program {
        length: program.len().try_into().map_err(io::Error::other)?,
        instructions: program.as_ptr(),
    };
    // SAFETY: the kernel copies the program, whose instructions have its own layout.
    let result = unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            0_u64,
            &raw const program,
        )
    };
    done(result)
}

/// Has every descriptor but the first three closed when this process becomes another program.
pub(crate) fn close_at_exec() -> io::Result<()> {
    // SAFETY: no descriptor is closed now.
    let result = unsafe {
        libc::syscall(
            libc::SYS_close_range,
            3_u32,
            u32::MAX,
            libc::CLOSE_RANGE_CLOEXEC,
        )
    };
    done(result)
}

/// Restores the default action of a signal. The C library refuses that for the real-time signals that it reserves,
/// although its own `posix_spawn` leaves them ignored.
pub(crate) fn restore_default_action(signal: libc::c_int) -> io::Result<()> {
    // The kernel's `struct sigaction`: `SIG_DFL`, no flags and an empty mask are all zero.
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
    done(result)
}

fn done(result: libc::c_long) -> io::Result<()> {
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

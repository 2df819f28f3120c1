//! Switches a process's user and groups, and drops its capabilities.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::BorrowedFd;
use std::path::Path;

use rustix::fs::{FileType, Gid, Mode, OFlags, ResolveFlags, Uid, chmod, chown, fchown, fstat};
use rustix::io::Errno;
use rustix::process::{DumpableBehavior, getegid, geteuid, set_dumpable_behavior};
use rustix::stdio;
use rustix::thread::{
    CapabilitySet, CapabilitySets, UnshareFlags, capabilities, capability_is_in_bounding_set,
    configure_capability_in_ambient_set, remove_capability_from_bounding_set, set_capabilities,
    set_keep_capabilities, set_thread_groups, set_thread_res_gid, set_thread_res_uid,
};

use crate::edge::kernel::{id_map, raw, resolve, subordinate_ids};
use crate::isolate::{ResolvedUser, find_account};
use crate::{HostAccount, ProcessIdentity};

/// Maximum number of bytes to read from `/etc/passwd` or `/etc/group`. This is enough for any real
/// file, and small enough to fit within any process's memory limit.
const ACCOUNT_FILE_BYTES_MAX: u64 = 4 << 20;

pub(super) fn switch_to(identity: &ProcessIdentity) -> io::Result<()> {
    let account = resolve_user(identity)?;
    if identity.not_root && account.uid == 0 {
        return Err(io::Error::new(
            ErrorKind::PermissionDenied,
            "runAsNonRoot is set, but the container would run as root; specify another user",
        ));
    }
    let kept = identity.capabilities.map(CapabilitySet::from_bits_retain);
    kept.map_or(Ok(()), restrict_bounding_set)?;
    if identity.names_ids() {
        chown_for_user(&account, identity.sandbox.as_deref()).map_err(explain_unmapped)?;
        if let Some(entry) = &identity.passwd_entry {
            // Most programs run without it, and the root file system may be read-only.
            let _stays_unnamed = ensure_passwd_entry(account.uid, entry);
        }
        if identity.ambient != 0 && account.uid != 0 {
            set_keep_capabilities(true)?;
            become_user(&account)?;
            return raise_ambient(CapabilitySet::from_bits_retain(identity.ambient));
        }
        become_user(&account).map_err(explain_unmapped)?;
    }
    kept.map_or(Ok(()), restrict_capabilities)
}

fn explain_unmapped(error: io::Error) -> io::Error {
    if error.kind() != ErrorKind::InvalidInput {
        return error;
    }
    id_map::unmapped("that user or one of its groups")
}

/// Gives this process the identity's UID and GID in a user namespace of its own, unless it has them.
pub(super) fn nest_as(identity: &ProcessIdentity) -> io::Result<()> {
    let account = resolve_user(identity)?;
    let own = (geteuid().as_raw(), getegid().as_raw());
    let wanted = (account.uid, account.gid);
    if own == wanted {
        return Ok(());
    }
    raw::unshare_namespaces(UnshareFlags::NEWUSER)?;
    subordinate_ids::map_one("self", wanted, own)
}

/// Enters a user namespace in which the identity's UID and GID are this process's present ones.
pub(super) fn swap_with_root(identity: &ProcessIdentity) -> io::Result<()> {
    let account = resolve_user(identity)?;
    subordinate_ids::enter_swapped(account.uid, account.gid)
}

/// Adds a line to the image's `/etc/passwd` if the uid has none, because programs such as Hadoop
/// fail without it. Never writes to a file of another mount.
fn ensure_passwd_entry(uid: u32, entry: &str) -> io::Result<()> {
    let users = read_account_file("/etc/passwd")?;
    let uid = uid.to_string();
    if users
        .lines()
        .any(|line| line.split(':').nth(2) == Some(&uid))
    {
        return Ok(());
    }
    let root = rustix::fs::open("/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    let flags = OFlags::WRONLY | OFlags::APPEND | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let rules = ResolveFlags::IN_ROOT | ResolveFlags::NO_XDEV | ResolveFlags::NO_MAGICLINKS;
    let mut file = File::from(resolve::open(root, Path::new("etc/passwd"), flags, rules)?);
    let separator = if users.ends_with('\n') { "" } else { "\n" };
    writeln!(file, "{separator}{entry}")
}

/// Leaves this process only these capabilities, in such a way that they survive exec.
fn raise_ambient(wanted: CapabilitySet) -> io::Result<()> {
    let kept = capabilities(None)?.permitted & wanted;
    let sets = CapabilitySets {
        effective: kept,
        permitted: kept,
        inheritable: kept,
    };
    set_capabilities(None, sets)?;
    let mut all = kept.iter();
    Ok(all.try_for_each(|one| configure_capability_in_ambient_set(one, true))?)
}

/// Switches to the UID `id`, with the GID `id` as the only group, and permanently drops all
/// capabilities.
pub(super) fn become_unprivileged(id: u32, groups: &[u32]) -> io::Result<()> {
    chown_pipes(id, Some(id))?;
    leave_session_keyring()?;
    drop_privileges_as(id, id, groups.to_vec())
}

/// Like [`become_unprivileged`], with the groups of an account.
pub(super) fn become_account(account: &HostAccount) -> io::Result<()> {
    chown_pipes(account.uid, Some(account.gid))?;
    leave_session_keyring()?;
    drop_privileges_as(account.uid, account.gid, account.groups.clone())
}

/// Like [`become_unprivileged`], for a process that does not use its stdio.
pub(in crate::edge::process) fn drop_privileges(id: u32) -> io::Result<()> {
    drop_privileges_as(id, id, Vec::new())
}

fn drop_privileges_as(uid: u32, gid: u32, groups: Vec<u32>) -> io::Result<()> {
    restrict_bounding_set(CapabilitySet::empty())?;
    become_user(&ResolvedUser {
        uid,
        gid,
        groups,
        home: None,
    })?;
    restrict_capabilities(CapabilitySet::empty())?;
    // Changing the user reset the dumpable flag to the host's default. Clear it again, because the
    // supervisor's file descriptors are still open in this process.
    Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Whoever inherits a session keyring may read its keys, and systemd gives the agent one. The new one
/// is created as root, because a user may own only 200 keys.
fn leave_session_keyring() -> io::Result<()> {
    match raw::join_new_keyring() {
        // The kernel or the agent's own seccomp filter keeps the command from keyrings too.
        Err(e) if matches!(Errno::from_io_error(&e), Some(Errno::NOSYS | Errno::PERM)) => Ok(()),
        joined => joined,
    }
}

/// Resolves the requested identity to numeric IDs.
fn resolve_user(identity: &ProcessIdentity) -> io::Result<ResolvedUser> {
    let mut account = match &identity.user {
        Some(user) => {
            let users = read_account_file("/etc/passwd")?;
            let groups = read_account_file("/etc/group")?;
            let found = find_account(user, &users, &groups);
            found.map_err(|error| io::Error::new(ErrorKind::NotFound, error))?
        }
        None => ResolvedUser {
            uid: geteuid().as_raw(),
            gid: getegid().as_raw(),
            groups: vec![],
            home: None,
        },
    };
    account.gid = identity.group.unwrap_or(account.gid);
    if identity.strict_groups {
        account.groups.clear();
    }
    account.groups.extend(&identity.groups);
    // As after a login, so that a setgid program does not take the user out of its own group.
    account.groups.push(account.gid);
    account.groups.sort_unstable();
    account.groups.dedup();
    Ok(account)
}

/// Reads a passwd or group file. Returns an empty string if the image does not have the file.
fn read_account_file(path: &str) -> io::Result<String> {
    // Opening a FIFO would block without O_NONBLOCK.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let file = match rustix::fs::open(path, flags, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(String::new()),
        opened => File::from(opened?),
    };
    let mut text = Vec::new();
    if file.metadata()?.is_file() {
        file.take(ACCOUNT_FILE_BYTES_MAX).read_to_end(&mut text)?;
    }
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// Returns the home directory of this process's user.
pub(in crate::edge::process) fn home_dir() -> Option<String> {
    let users = read_account_file("/etc/passwd").ok()?;
    let user = geteuid().as_raw().to_string();
    find_account(&user, &users, "").ok()?.home
}

/// Chowns the stdio pipes and the sandbox to the user.
fn chown_for_user(account: &ResolvedUser, sandbox: Option<&Path>) -> io::Result<()> {
    if account.uid == 0 {
        return Ok(());
    }
    chown_pipes(account.uid, None)?;
    if let Some(sandbox) = sandbox {
        chown(sandbox, Some(Uid::from_raw(account.uid)), None)?;
        // Other containers of the run may run as different users, so make the sandbox
        // world-writable. Its parent directories keep out users from outside the run.
        chmod(sandbox, Mode::from_raw_mode(0o1777))?;
    }
    Ok(())
}

/// Chowns the stdio pipes, because programs that open `/dev/stdout` by name need permission on
/// them.
pub(super) fn chown_pipes(user: u32, group: Option<u32>) -> io::Result<()> {
    let user = Some(Uid::from_raw(user));
    let group = group.map(Gid::from_raw);
    let all = [stdio::stdin(), stdio::stdout(), stdio::stderr()];
    let mut pipes = all.into_iter().filter(|file| is_pipe(*file));
    Ok(pipes.try_for_each(|pipe| fchown(pipe, user, group))?)
}

/// Switches to root in the user namespace that this process has joined.
pub(super) fn become_root() -> io::Result<()> {
    become_user(&ResolvedUser {
        uid: 0,
        gid: 0,
        groups: vec![],
        home: None,
    })
}

fn is_pipe(file: BorrowedFd<'_>) -> bool {
    fstat(file).is_ok_and(|found| FileType::from_raw_mode(found.st_mode) == FileType::Fifo)
}

/// Switches to the account's groups and user. The groups come first, because only root may change
/// them.
fn become_user(account: &ResolvedUser) -> io::Result<()> {
    let groups: Vec<Gid> = account.groups.iter().copied().map(Gid::from_raw).collect();
    match set_thread_groups(&groups) {
        // Such a namespace has no other group, and forbids the call.
        Err(Errno::PERM) if id_map::is_single_user() => {}
        set => set?,
    }
    let group = Gid::from_raw(account.gid);
    set_thread_res_gid(group, group, group)?;
    let user = Uid::from_raw(account.uid);
    Ok(set_thread_res_uid(user, user, user)?)
}

/// Restricts the capability bounding set, which limits every program that this process executes.
fn restrict_bounding_set(kept: CapabilitySet) -> io::Result<()> {
    for bit in 0..u64::BITS {
        let one = CapabilitySet::from_bits_retain(1 << bit);
        match capability_is_in_bounding_set(one) {
            Ok(true) if !kept.contains(one) => remove_capability_from_bounding_set(one)?,
            Ok(_) => {}
            Err(_the_kernel_has_no_more) => break,
        }
    }
    Ok(())
}

/// Drops all capabilities of a container's init process except CAP_KILL. The init process lives as
/// long as the command, so the command could otherwise gain those capabilities through ptrace.
pub(in crate::edge::process) fn drop_init_capabilities() -> io::Result<()> {
    restrict_bounding_set(CapabilitySet::KILL)?;
    restrict_capabilities(CapabilitySet::KILL)
}

/// Restricts this process's own capability sets to `kept`. A process that has switched to a
/// non-root user has already lost all capabilities.
fn restrict_capabilities(kept: CapabilitySet) -> io::Result<()> {
    let held = capabilities(None)?;
    let sets = CapabilitySets {
        effective: held.effective & kept,
        permitted: held.permitted & kept,
        inheritable: CapabilitySet::empty(),
    };
    Ok(set_capabilities(None, sets)?)
}

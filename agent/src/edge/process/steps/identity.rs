//! Makes a process another user's, and takes rights from it.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::fd::BorrowedFd;
use std::path::Path;

use rustix::fs::{FileType, Gid, Mode, OFlags, Uid, chmod, chown, fchown, fstat};
use rustix::process::{DumpableBehavior, getegid, geteuid, set_dumpable_behavior};
use rustix::stdio;
use rustix::thread::{
    CapabilitySet, CapabilitySets, capabilities, capability_is_in_bounding_set,
    remove_capability_from_bounding_set, set_capabilities, set_thread_groups, set_thread_res_gid,
    set_thread_res_uid,
};

use crate::task::Identity;
use crate::task::isolate::{Account, find_account};

/// More than any list of users needs, and little enough for any process.
const LIST_BYTES_MAX: u64 = 4 << 20;

pub(super) fn assume(wanted: &Identity) -> io::Result<()> {
    let account = account(wanted)?;
    if wanted.not_root && account.user == 0 {
        return Err(io::Error::new(
            ErrorKind::PermissionDenied,
            "runAsNonRoot forbids to start it as root; name another user",
        ));
    }
    let kept = wanted.capabilities.map(CapabilitySet::from_bits_retain);
    kept.map_or(Ok(()), bound)?;
    if wanted.user.is_some() || wanted.group.is_some() || !wanted.groups.is_empty() {
        hand_over(&account, wanted.sandbox.as_deref())?;
        become_user(&account)?;
    }
    kept.map_or(Ok(()), narrow)
}

/// Takes this id as user and only group, and drops every capability permanently.
pub(super) fn become_unprivileged(id: u32) -> io::Result<()> {
    bound(CapabilitySet::empty())?;
    give_pipes(id, Some(id))?;
    become_user(&Account {
        user: id,
        group: id,
        groups: vec![],
        home: None,
    })?;
    narrow(CapabilitySet::empty())?;
    // The change of user has reset this to the host's default, and the supervisor's descriptors are still open.
    Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Who it will be, in numbers.
fn account(wanted: &Identity) -> io::Result<Account> {
    let mut account = match &wanted.user {
        Some(user) => {
            let (users, groups) = (list("/etc/passwd")?, list("/etc/group")?);
            let found = find_account(user, &users, &groups);
            found.map_err(|problem| io::Error::new(ErrorKind::NotFound, problem))?
        }
        None => Account {
            user: geteuid().as_raw(),
            group: getegid().as_raw(),
            groups: vec![],
            home: None,
        },
    };
    account.group = wanted.group.unwrap_or(account.group);
    account.groups.extend(&wanted.groups);
    Ok(account)
}

/// The text of a list of users or groups. An image need not have one.
fn list(path: &str) -> io::Result<String> {
    // To open a pipe would mean to wait for its other end.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let file = match rustix::fs::open(path, flags, Mode::empty()) {
        Err(rustix::io::Errno::NOENT) => return Ok(String::new()),
        opened => File::from(opened?),
    };
    let mut text = Vec::new();
    if file.metadata()?.is_file() {
        file.take(LIST_BYTES_MAX).read_to_end(&mut text)?;
    }
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// The home folder of the user that this process is.
pub(in crate::edge::process) fn home() -> Option<String> {
    let users = list("/etc/passwd").ok()?;
    let user = geteuid().as_raw().to_string();
    find_account(&user, &users, "").ok()?.home
}

/// Gives the user what it has to write to.
fn hand_over(account: &Account, sandbox: Option<&Path>) -> io::Result<()> {
    if account.user == 0 {
        return Ok(());
    }
    give_pipes(account.user, None)?;
    if let Some(sandbox) = sandbox {
        chown(sandbox, Some(Uid::from_raw(account.user)), None)?;
        // Other processes of the run may be other users. The folders above are closed to everybody else.
        chmod(sandbox, Mode::from_raw_mode(0o1777))?;
    }
    Ok(())
}

/// Programs open `/dev/stdout` by its name, which takes the right to it.
pub(super) fn give_pipes(user: u32, group: Option<u32>) -> io::Result<()> {
    let (user, group) = (Some(Uid::from_raw(user)), group.map(Gid::from_raw));
    let all = [stdio::stdin(), stdio::stdout(), stdio::stderr()];
    let mut pipes = all.into_iter().filter(|file| is_pipe(*file));
    Ok(pipes.try_for_each(|pipe| fchown(pipe, user, group))?)
}

/// Makes this process root of the user namespace that it has joined.
pub(super) fn become_root() -> io::Result<()> {
    become_user(&Account {
        user: 0,
        group: 0,
        groups: vec![],
        home: None,
    })
}

fn is_pipe(file: BorrowedFd<'_>) -> bool {
    fstat(file).is_ok_and(|found| FileType::from_raw_mode(found.st_mode) == FileType::Fifo)
}

/// The groups first: only root may change them.
fn become_user(account: &Account) -> io::Result<()> {
    let groups: Vec<Gid> = account.groups.iter().copied().map(Gid::from_raw).collect();
    set_thread_groups(&groups)?;
    let group = Gid::from_raw(account.group);
    set_thread_res_gid(group, group, group)?;
    let user = Uid::from_raw(account.user);
    Ok(set_thread_res_uid(user, user, user)?)
}

/// Takes rights from every program that this process will ever start.
fn bound(kept: CapabilitySet) -> io::Result<()> {
    for place in 0..u64::BITS {
        let one = CapabilitySet::from_bits_retain(1 << place);
        match capability_is_in_bounding_set(one) {
            Ok(true) if !kept.contains(one) => remove_capability_from_bounding_set(one)?,
            Ok(_) => {}
            Err(_the_kernel_has_no_more) => break,
        }
    }
    Ok(())
}

/// Leaves process 1 of an image nothing but the right to send signals to every user there. A command that may look into
/// its neighbours would have what they have, and this one stays for as long as the command.
pub(in crate::edge::process) fn retire() -> io::Result<()> {
    bound(CapabilitySet::KILL)?;
    narrow(CapabilitySet::KILL)
}

/// Takes rights from this process. Another user than root has none left by now.
fn narrow(kept: CapabilitySet) -> io::Result<()> {
    let held = capabilities(None)?;
    let sets = CapabilitySets {
        effective: held.effective & kept,
        permitted: held.permitted & kept,
        inheritable: CapabilitySet::empty(),
    };
    Ok(set_capabilities(None, sets)?)
}

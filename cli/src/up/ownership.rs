//! Who owns the files of a data directory: under sudo, and after it has moved between root and a user.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::{getegid, geteuid};
use stoa_agent::SubordinateIds;

use crate::exit::{CliError, CliResult};
use crate::local_dirs::sudo_user;
use crate::quote::quoted;

/// The entries of a data directory, other than those of servers and agents, without their extensions.
const SHARED_ENTRIES: [&str; 7] = [
    ".gitignore",
    "cluster",
    "kubeconfig",
    "lock",
    "logs",
    "pid",
    "pki",
];

/// Gives the directory itself to the user of sudo, because kubectl creates a lock file in it. A
/// directory that also has other content keeps its owner.
pub(super) fn share_directory(root: &Path) -> io::Result<()> {
    let Some((user, group)) = sudo_user() else {
        return Ok(());
    };
    if has_only_own_entries(root) {
        lchown(root, Some(user), Some(group))?;
    }
    Ok(())
}

/// Whether the directory has nothing but the files of a local cluster.
pub(super) fn has_only_own_entries(root: &Path) -> bool {
    entries(root).all(|path| is_own_entry(&path))
}

fn is_own_entry(path: &Path) -> bool {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    let number = stem.strip_prefix(['s', 'a']);
    SHARED_ENTRIES.contains(&&*stem) || number.is_some_and(|number| number.parse::<u8>().is_ok())
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let all = fs::read_dir(dir).into_iter().flatten().flatten();
    all.map(|entry| entry.path())
}

/// Records that root now runs the agents, if this process is root's.
pub(super) fn take_agents(agent_dirs: &[PathBuf]) {
    if !geteuid().is_root() {
        return;
    }
    for dir in agent_dirs {
        // The owner of this file is the user who may reset the agent.
        let _has_never_run = lchown(dir.join("lock"), Some(0), Some(0));
    }
}

/// Refuses a directory in which root or another user has left files that this user cannot change.
pub(super) fn check_access(root: &Path, agent_dirs: &[PathBuf]) -> CliResult {
    let mut own = entries(root).filter(|path| is_own_entry(path));
    let Some(file) = own.find_map(|path| find_inaccessible(path, 2)) else {
        return Ok(());
    };
    // Unpacked images would have the wrong owners if root used them again.
    let images = agent_dirs
        .iter()
        .map(|dir| format!(" {}*", quoted(dir.join("images"))));
    let (user, group) = own_user();
    let images = images.collect::<String>();
    let dir = quoted(root);
    Err(CliError::new(format!(
        "{} belongs to another user, because the cluster has run as root or as that user",
        file.display()
    ))
    .hint(format!(
        "run `stoa up` with sudo again, or take the cluster over:\n  \
         sudo stoa down --data-dir {dir} && sudo rm -rf{images} && sudo chown -R {user}:{group} {dir}\n\
         That deletes the pulled and loaded images. Volumes that root created need root"
    )))
}

/// Looks `depth` levels below `path`. Deeper files belong to tasks, which may own them as they like.
fn find_inaccessible(path: PathBuf, depth: u8) -> Option<PathBuf> {
    if access(&path, Access::READ_OK | Access::WRITE_OK) == Err(Errno::ACCESS) && is_foreign(&path)
    {
        return Some(path);
    }
    let depth = depth.checked_sub(1)?;
    entries(&path).find_map(|inner| find_inaccessible(inner, depth))
}

/// The containers of a rootless agent run as the user's subordinate IDs.
fn is_foreign(path: &Path) -> bool {
    let subordinate = SubordinateIds::of(own_user()).users.unwrap_or_default();
    let owner = fs::symlink_metadata(path).map(|found| found.uid());
    owner.is_ok_and(|uid| uid != geteuid().as_raw() && !subordinate.contains(&uid))
}

/// Returns this process's UID and GID.
pub(super) fn own_user() -> (u32, u32) {
    (geteuid().as_raw(), getegid().as_raw())
}

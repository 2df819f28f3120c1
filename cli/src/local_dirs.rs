//! Where the data directories of local clusters are: in a project, or under a name.

use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use rustix::process::{FlockType, fcntl_getlk, geteuid};

use crate::exit::{CliError, CliResult};
use crate::output;

/// The data directory of a project's cluster.
pub(crate) const UP_DATA_DIR: &str = "stoa-data";

/// The variable that selects another data directory.
pub(crate) const UP_DATA_DIR_ENV: &str = "STOA_UP_DATA_DIR";

/// Returns the UID and GID of the user who has started this process with sudo.
pub(crate) fn sudo_user() -> Option<(u32, u32)> {
    if !geteuid().is_root() {
        return None;
    }
    let id = |name| env::var(name).ok()?.parse().ok();
    id("SUDO_UID").zip(id("SUDO_GID"))
}

/// Returns the nearest `stoa-data`, in the working directory or above it, that `is_wanted` accepts.
/// Above it, another user's directory is skipped, because its kubeconfig could run any program.
pub(crate) fn find_in_project(is_wanted: impl Fn(&Path) -> bool) -> Option<PathBuf> {
    let here = PathBuf::from(UP_DATA_DIR);
    if is_wanted(&here) {
        return Some(here);
    }
    let working = env::current_dir().ok()?;
    let above = working.ancestors().skip(1).map(|dir| dir.join(UP_DATA_DIR));
    above.filter(|dir| is_wanted(dir)).find(|dir| {
        let is_foreign = is_foreign(dir);
        if is_foreign {
            let dir = dir.display();
            output::warn(&[format!("ignoring {dir}, which belongs to another user")]);
        }
        !is_foreign
    })
}

fn is_foreign(dir: &Path) -> bool {
    let is_own = |uid| uid == geteuid().as_raw() || sudo_user().is_some_and(|it| it.0 == uid);
    let entries = [fs::symlink_metadata(dir), fs::metadata(dir)];
    entries.iter().flatten().any(|found| !is_own(found.uid()))
}

fn state_dir() -> Option<PathBuf> {
    let set = env::var_os("XDG_STATE_HOME").map(PathBuf::from);
    let default = || Some(env::home_dir()?.join(".local/state"));
    let state = set.filter(|dir| dir.is_absolute()).or_else(default)?;
    Some(state.join("stoa"))
}

/// Returns the data directory of the cluster with this name.
pub(crate) fn named(name: &str) -> CliResult<PathBuf> {
    let no_home = || CliError::new("this user has no home directory").hint("use --data-dir");
    Ok(state_dir().ok_or_else(no_home)?.join("clusters").join(name))
}

/// Returns the directory of the named cluster that was started last, unless it has been deleted.
pub(crate) fn current_named() -> Option<PathBuf> {
    state_dir()?.join("current").canonicalize().ok()
}

/// Makes [`current_named`] return this cluster.
pub(crate) fn select_named(name: &str) -> io::Result<()> {
    let link = state_dir().ok_or(io::ErrorKind::NotFound)?.join("current");
    let draft = link.with_extension(std::process::id().to_string());
    symlink(Path::new("clusters").join(name), &draft)?;
    fs::rename(draft, link)
}

/// Returns the kubeconfig of the local cluster that commands use by default.
pub(crate) fn kubeconfig() -> Option<PathBuf> {
    let has_file = |dir: &Path| dir.join("kubeconfig").is_file();
    let set = env::var_os(UP_DATA_DIR_ENV).map(PathBuf::from);
    let dir = set
        .filter(|dir| has_file(dir))
        .or_else(|| find_in_project(has_file))
        .or_else(|| current_named().filter(|dir| has_file(dir)));
    dir.map(|dir| dir.join("kubeconfig"))
}

/// Whether `up` has used the directory of this kubeconfig, and does not run now. `up` itself must
/// not call it, because closing the file would release its lock.
pub(crate) fn is_stopped(kubeconfig: &Path) -> bool {
    let file = fs::File::open(kubeconfig.with_file_name("pid"));
    file.is_ok_and(|file| matches!(fcntl_getlk(&file, &FlockType::WriteLock.into()), Ok(None)))
}

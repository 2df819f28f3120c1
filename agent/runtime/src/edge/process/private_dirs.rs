//! Chooses and creates the directories that a tenant's run has in place of the host's `/tmp` and the like.
//!
//! They are among the run's writable layers, and so count as its files and are removed when it ends.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use crate::edge::files::run::RunDir;
use crate::{NamespaceUser, PrivateDirs};

/// Each directory of the host, and the name of the run's. Containers have lower-case names. `/tmp` is
/// last, because the others may be symlinks to it.
const SHARED_DIRS: [(&str, &str); 3] = [
    ("/run/lock", "RUN-LOCK"),
    ("/var/tmp", "VAR-TMP"),
    ("/tmp", "TMP"),
];

/// Colleagues keep these directories, as on a login host.
pub(super) fn choose(dir: &RunDir, user: &NamespaceUser) -> PrivateDirs {
    let mut dirs = PrivateDirs::default();
    if user.submitter.is_some() {
        return dirs;
    }

    for (shared, name) in SHARED_DIRS {
        let is_shared = fs::metadata(shared).is_ok_and(|found| found.mode() & 0o002 != 0);
        if !is_shared {
            continue;
        }
        let own = dir.writable_layers().join(name);
        dirs.replaced.push((shared.into(), own));
        if let Some(uid) = user.assigned {
            dirs.owned.extend(dirs_of_user(Path::new(shared), uid));
        }
    }
    dirs
}

fn dirs_of_user(parent: &Path, uid: u32) -> impl Iterator<Item = PathBuf> {
    let is_owned = move |entry: &fs::DirEntry| {
        entry.file_type().is_ok_and(|kind| kind.is_dir())
            && entry.metadata().is_ok_and(|found| found.uid() == uid)
    };
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    let paths = entries.filter(is_owned).map(|entry| entry.path());
    // The checkpoint is JSON.
    paths.filter(|path| path.to_str().is_some())
}

/// Creates the run's directories, unless they exist.
pub(super) fn ensure(dirs: &PrivateDirs) -> io::Result<()> {
    for (_, own) in &dirs.replaced {
        fs::create_dir_all(own)?;
        fs::set_permissions(own, Permissions::from_mode(0o1777))?;
    }
    Ok(())
}

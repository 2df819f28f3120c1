//! Moves the cluster's keys out of the data directory, once a server has a `--pki-dir`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::{PkiError, ROOT_KEYS_FILE, read, write_secret};

/// Moves the keys from `own`, unless `shared` has another CA. The next start completes an interrupted
/// move.
///
/// # Errors
/// A file cannot be read, written or removed.
pub(crate) fn move_shared_keys(own: &Path, shared: &Path) -> Result<(), PkiError> {
    let Some(ca_key) = read(&own.join("ca.key"))? else {
        return Ok(());
    };
    if is_same_file(&own.join("ca.key"), &shared.join("ca.key"))
        || read(&shared.join("ca.key"))?.is_some_and(|other| other != ca_key)
    {
        return Ok(());
    }

    // `ca.crt` also stays, because clients look for it there.
    if !(shared.join("ca.key").exists() && shared.join("ca.crt").exists())
        && let Some(certificate) = read(&own.join("ca.crt"))?
    {
        write_secret(&shared.join("ca.crt"), &certificate)?;
    }
    let io_error = |source| PkiError::Io {
        path: own.to_owned(),
        source,
    };
    for entry in fs::read_dir(own).map_err(io_error)? {
        let name = entry.map_err(io_error)?.file_name();
        if name == ROOT_KEYS_FILE || name.to_string_lossy().starts_with("backup.key") {
            move_file(&own.join(&name), &shared.join(&name))?;
        }
    }
    move_file(&own.join("ca.key"), &shared.join("ca.key"))?;
    tracing::info!(to = %shared.display(), "moved the cluster's keys out of the data directory");
    Ok(())
}

/// Keeps `from` if `to` has other content: no key may be lost.
fn move_file(from: &Path, to: &Path) -> Result<(), PkiError> {
    let Some(text) = read(from)? else {
        return Ok(());
    };
    match read(to)? {
        None => write_secret(to, &text)?,
        Some(present) if present == text && !is_same_file(from, to) => {}
        Some(_) => return Ok(()),
    }
    fs::remove_file(from).map_err(|source| PkiError::Io {
        path: from.to_owned(),
        source,
    })
}

/// Links and mounts can give one file two names.
fn is_same_file(a: &Path, b: &Path) -> bool {
    let id = |path: &Path| fs::metadata(path).map(|found| (found.dev(), found.ino()));
    matches!((id(a), id(b)), (Ok(a), Ok(b)) if a == b)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::ClusterCa;

    const NOW_S: u64 = 1_800_000_000;

    #[test]
    fn keys_move_once_and_none_is_lost() {
        let root = tempfile::tempdir().unwrap();
        let [own, link, other, shared] =
            ["own", "link", "other", "shared"].map(|name| root.path().join(name));
        let ca = ClusterCa::load_or_create(&own, NOW_S).unwrap();
        let keys = [ROOT_KEYS_FILE, "backup.key", "backup.key.old-1"];
        for name in keys {
            fs::write(own.join(name), name).unwrap();
        }

        std::os::unix::fs::symlink(&own, &link).unwrap();
        ClusterCa::load_or_create(&other, NOW_S).unwrap();
        for to in [&own, &link, &other] {
            move_shared_keys(&own, to).unwrap();
            assert_eq!(fs::read_dir(&own).unwrap().count(), 5, "{to:?}");
        }

        // Somebody has copied the key alone.
        write_secret(&shared.join("ca.key"), ca.key_pem()).unwrap();
        for _ in 0..2 {
            move_shared_keys(&own, &shared).unwrap();
        }
        assert_eq!(ClusterCa::load(&shared).unwrap().unwrap().hash(), ca.hash());
        for name in keys {
            assert_eq!(fs::read_to_string(shared.join(name)).unwrap(), name);
        }
        let left = fs::read_dir(&own).unwrap();
        assert!(left.map(|entry| entry.unwrap().file_name()).eq(["ca.crt"]));
    }
}

//! The devices that ordinary programs need. Root can open them whatever their mode is, and a task that
//! cannot has already started, so only this check shows that the host is at fault.

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::{fs, io};

/// Each device, with the permission bits that other users need.
const DEVICES: [(&str, u32); 4] = [
    ("null", 0o6),
    ("zero", 0o4),
    ("random", 0o4),
    ("urandom", 0o4),
];

/// Fails if an unprivileged user cannot use one of the devices in `dev`.
pub(super) fn verify(dev: &Path) -> io::Result<()> {
    verify_access(dev, &fs::metadata(dev)?, 0o1)?;
    for (name, needed) in DEVICES {
        let path = dev.join(name);
        let found = fs::metadata(&path).map_err(|error| {
            io::Error::other(format!("cannot find {}: {error}", path.display()))
        })?;
        if !found.file_type().is_char_device() {
            let message = format!("{} is not a device", path.display());
            return Err(io::Error::other(message));
        }
        verify_access(&path, &found, needed)?;
    }
    Ok(())
}

fn verify_access(path: &Path, found: &fs::Metadata, needed: u32) -> io::Result<()> {
    let mode = found.mode() & 0o777;
    if mode & needed == needed {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{} has the mode {mode:o}, so other users cannot use it",
        path.display()
    )))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};

    use super::*;

    #[test]
    #[ignore = "system tier: needs root"]
    fn as_root_a_device_that_only_root_can_use_is_named() {
        let dev = tempfile::tempdir().unwrap();
        let chmod = |name: &str, mode| {
            fs::set_permissions(dev.path().join(name), fs::Permissions::from_mode(mode)).unwrap();
        };
        let fails_with = |part: &str| {
            let error = verify(dev.path()).unwrap_err().to_string();
            assert!(error.contains(part), "{error}");
        };
        chmod(".", 0o700);
        fails_with("has the mode 700");
        chmod(".", 0o755);

        for (name, _) in DEVICES {
            fails_with(&format!("/{name}: No such file"));
            let path = dev.path().join(name);
            let kind = FileType::CharacterDevice;
            mknodat(CWD, &path, kind, Mode::empty(), makedev(1, 3)).unwrap();
            chmod(name, 0o644);
            if name == "null" {
                fails_with("/null has the mode 644");
                chmod(name, 0o666);
            }
        }
        verify(dev.path()).unwrap();

        fs::remove_file(dev.path().join("zero")).unwrap();
        fs::write(dev.path().join("zero"), "").unwrap();
        fails_with("/zero is not a device");
    }
}

//! `hostPath` volumes: validates or creates a host path according to its Kubernetes type.

use std::fs::{self, FileType, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileTypeExt;
use std::path::{Component, Path, PathBuf};

use k8s_openapi::api::core::v1::{HostPathVolumeSource, PersistentVolumeSpec};
use stoa_manifests::storage::is_block_volume;

use super::fs_group;

/// A predicate for the expected file type.
type FileTypePredicate = fn(&FileType) -> bool;

/// Returns the volume's path on the host. Creates it first if the type is `DirectoryOrCreate` or
/// `FileOrCreate`. A missing path without a type becomes a directory, as under containerd.
///
/// # Errors
/// Returns a message if the path is invalid, missing or of another type.
pub(super) fn resolve(source: &HostPathVolumeSource) -> Result<PathBuf, String> {
    let path = Path::new(&source.path);
    let is_upward = path.components().any(|part| part == Component::ParentDir);
    if !path.is_absolute() || is_upward {
        let text = format!("hostPath.path {path:?} must be an absolute path without \"..\"");
        return Err(text);
    }
    let (what, has_type, should_create): (&str, FileTypePredicate, bool) = match source
        .type_
        .as_deref()
    {
        None | Some("") if path.exists() => return Ok(path.to_owned()),
        None | Some("" | "DirectoryOrCreate") => ("directory", FileType::is_dir, true),
        Some("Directory") => ("directory", FileType::is_dir, false),

        Some("File") => ("file", FileType::is_file, false),
        Some("FileOrCreate") => ("file", FileType::is_file, true),
        Some("Socket") => ("socket", FileType::is_socket, false),
        Some("CharDevice") => ("character device", FileType::is_char_device, false),
        Some("BlockDevice") => ("block device", FileType::is_block_device, false),
        Some(other) => {
            return Err(format!(
                "hostPath.type \"{other}\" is not known: use Directory, DirectoryOrCreate, File, FileOrCreate, \
                 Socket, CharDevice or BlockDevice"
            ));
        }
    };
    if should_create {
        create(path, what).map_err(|error| {
            let display_path = path.display();
            format!("hostPath: cannot create the {what} {display_path} on the host: {error}")
        })?;
    }
    if has_type(&stat(path)?.file_type()) {
        return Ok(path.to_owned());
    }
    let display_path = path.display();
    Err(format!(
        "hostPath type check failed: {display_path} is not a {what} on this host"
    ))
}

/// Returns the path of a PersistentVolume. Only a `local` directory is given to `group`.
pub(super) fn resolve_provisioned(
    volume: PersistentVolumeSpec,
    group: Option<u32>,
) -> Result<PathBuf, String> {
    let (type_, group) = if is_block_volume(&volume) {
        ("BlockDevice", None)
    } else {
        ("Directory", group)
    };
    let Some(local) = volume.local else {
        return resolve(&volume.host_path.unwrap_or_default());
    };
    resolve_local(
        &HostPathVolumeSource {
            path: local.path,
            type_: Some(type_.to_owned()),
        },
        group,
    )
}

/// Like [`resolve`], and gives the files to `group`.
pub(super) fn resolve_local(
    source: &HostPathVolumeSource,
    group: Option<u32>,
) -> Result<PathBuf, String> {
    let path = resolve(source)?;
    if let Some(group) = group {
        fs_group::apply(&path, group)
            .map_err(|error| format!("cannot give it to the group {group}: {error}"))?;
    }
    Ok(path)
}

fn stat(path: &Path) -> Result<Metadata, String> {
    fs::metadata(path).map_err(|error| {
        let display_path = path.display();
        format!("hostPath type check failed: cannot access {display_path} on this host: {error}")
    })
}

fn create(path: &Path, what: &str) -> io::Result<()> {
    if what == "directory" {
        return fs::create_dir_all(path);
    }
    match fs::File::create_new(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_and_creates_each_host_path_type() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        fs::create_dir(root.join("dir")).unwrap();
        fs::write(root.join("file"), "kept").unwrap();
        let _listener = std::os::unix::net::UnixListener::bind(root.join("socket")).unwrap();
        for (path, type_, expected) in [
            ("dir", "", ""),
            ("file", "", ""),
            ("new", "", ""),
            ("new", "Directory", ""),
            ("dir", "Directory", ""),
            ("file", "Directory", "is not a directory"),
            ("missing", "Directory", "cannot access"),
            ("a/b", "DirectoryOrCreate", ""),
            ("a/b", "Directory", ""),
            ("file", "DirectoryOrCreate", "cannot create"),
            ("file", "FileOrCreate", ""),
            ("c", "FileOrCreate", ""),
            ("c", "File", ""),
            ("dir", "File", "is not a file"),
            ("missing/c", "FileOrCreate", "cannot create"),
            ("socket", "Socket", ""),
            ("file", "Socket", "is not a socket"),
            ("file", "CharDevice", "is not a character device"),
            ("file", "BlockDevice", "is not a block device"),
            ("file", "Pipe", "is not known"),
            ("dir/../file", "", "without"),
        ] {
            let source = HostPathVolumeSource {
                path: root.join(path).to_str().unwrap().to_owned(),
                type_: Some(type_.to_owned()),
            };
            match resolve(&source) {
                Ok(found) => assert!(expected.is_empty() && found.exists(), "{path} {type_}"),
                Err(text) => {
                    let fits = !expected.is_empty() && text.contains(expected);
                    assert!(fits, "{path} {type_}: {text}");
                }
            }
        }
        assert_eq!(fs::read_to_string(root.join("file")).unwrap(), "kept");
        let device = HostPathVolumeSource {
            path: "/dev/null".into(),
            type_: Some("CharDevice".into()),
        };
        assert_eq!(resolve(&device).unwrap(), Path::new("/dev/null"));
        let relative = HostPathVolumeSource::default();
        assert!(resolve(&relative).unwrap_err().contains("absolute path"));
    }
}

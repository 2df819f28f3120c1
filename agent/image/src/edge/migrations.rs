//! What the migrations of the agent's directory do to the image store, before it is opened.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use stoa_runtime::edge::files::write_atomic;

use crate::image_store::{ImageNameRecord, key};
use crate::name::ImageName;

/// Records each public image under its full name. Releases up to 0.2.0 used the name in the task,
/// such as `busybox`. Idempotent.
///
/// The key of a private image is a hash of its credentials, which the store does not have. Its next
/// pull reads the manifest again, and reuses the layers.
///
/// # Errors
/// The records in `store` cannot be read or written.
pub fn add_full_names(store: &Path) -> io::Result<()> {
    let names = store.join("names");
    let entries = match fs::read_dir(&names) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    for path in entries.iter().map(fs::DirEntry::path) {
        // An interrupted call may have left a draft, which this one renames.
        if path.extension().is_some() {
            continue;
        }
        let Ok(mut record) = serde_json::from_slice::<ImageNameRecord>(&fs::read(&path)?) else {
            continue;
        };
        let Ok(ImageName::Registry(image)) = ImageName::parse(&record.name) else {
            continue;
        };
        let is_public = path.ends_with(key(&record.name, ""));
        record.name = image.to_string();
        let full = names.join(key(&record.name, ""));
        if is_public && !fs::exists(&full)? {
            write_atomic(&full, &serde_json::to_vec(&record)?)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::digest::Digest;

    #[test]
    fn only_a_public_image_gets_a_public_full_name() {
        let store = tempfile::tempdir().unwrap();
        let names = store.path().join("names");
        fs::create_dir(&names).unwrap();
        let record = |name: &str| ImageNameRecord {
            name: name.to_owned(),
            id: Digest::compute(b"config"),
            version: None,
        };
        for (name, holder) in [("busybox", ""), ("team/private", "u:p")] {
            let json = serde_json::to_vec(&record(name)).unwrap();
            fs::write(names.join(key(name, holder)), json).unwrap();
        }

        let full = "docker.io/library/busybox:latest";
        for _ in 0..2 {
            add_full_names(store.path()).unwrap();
            let json = fs::read(names.join(key(full, ""))).unwrap();
            let found: ImageNameRecord = serde_json::from_slice(&json).unwrap();
            assert_eq!(found, record(full));
            assert_eq!(fs::read_dir(&names).unwrap().count(), 3);
        }
    }
}

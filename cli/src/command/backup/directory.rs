//! The files of a backup.
//!
//! ```text
//! index             the line `stoa backup 1`, and then the encrypted JSON of a `BackupIndex`
//! claims/NAME.tar   what `stoa claim export` writes
//! images/ID.tar     what `stoa image load` reads
//! uploads/NAME      the chunks of an Upload, concatenated
//! results/          ended work: `objects.json`, a tar of each sandbox, and the log of each pilot
//! ```

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use flate2::CrcReader;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use stoa_apiserver::backup::export::{ExportedObject, NamespaceExport};
use stoa_apiserver::backup::{DataKey, VersionRecord, current_record, migrate_objects};
use stoa_manifests::kinds::upload::UploadSpec;
use stoa_manifests::text;
use stoa_manifests::wire::ArchivedImage;
use stoa_manifests::{codec, storage};

use super::exclusions::{IMAGES, SPECIAL_FILES};
use super::{CLAIMS, describe_missing, migrations, warning_line};
use crate::atomic_file::{AtomicFile, PART_EXTENSION, unwritable};
use crate::cluster::decode;
use crate::exit::{CliError, CliResult};
use crate::name::TargetName;
use crate::output;

const HEADER: &[u8] = b"stoa backup 1\n";
const INDEX: &str = "index";
const CLAIMS_DIR: &str = "claims";
const IMAGES_DIR: &str = "images";
const UPLOADS_DIR: &str = "uploads";
const RESULTS_DIR: &str = "results";
const ARCHIVE_DIRS: [&str; 4] = [CLAIMS_DIR, IMAGES_DIR, UPLOADS_DIR, RESULTS_DIR];

/// Why a part is missing that a backup has not reached.
pub(super) const INTERRUPTED: &str = "the backup was interrupted";

/// The key is not stretched, so a password would not do.
const KEY_BYTES_MIN: usize = 32;

/// A backup can have thousands of smaller files, which are verified without a word.
const SLOW_BYTES_MIN: u64 = 16 << 20;

/// What a backup contains.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct BackupIndex {
    pub(super) namespace: String,
    /// No part of the backup is older. A snapshot has none.
    pub(super) started_at: Option<Time>,
    pub(super) is_complete: bool,
    /// `backup create` has tried every part.
    pub(super) has_ended: bool,
    /// Why each part that an incomplete backup lacks was not saved, by the part's description.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) missing: BTreeMap<String, String>,
    pub(super) objects: Vec<ExportedObject>,
    /// The migrations that the objects have passed.
    pub(super) data_version: VersionRecord,
    /// The claims that had data, by name.
    pub(super) claims: BTreeMap<String, SavedClaim>,
    pub(super) images: Vec<ArchivedImage>,
    /// The archives of those images, by id.
    pub(super) image_archives: BTreeMap<String, ArchiveChecksum>,
    /// The sent files and items that the objects name, by name.
    #[serde(default)]
    pub(super) uploads: BTreeMap<String, SavedUpload>,
    /// The files in `results`.
    #[serde(default)]
    pub(super) results: BTreeMap<String, ArchiveChecksum>,
    pub(super) warnings: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SavedUpload {
    pub(super) spec: UploadSpec,
    pub(super) checksum: ArchiveChecksum,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SavedClaim {
    pub(super) uid: String,
    /// A controller's Pod used it, so a restore waits for the next such Pod to place it.
    pub(super) was_in_use: bool,
    /// `None` if the backup does not have its files.
    pub(super) archive: Option<ArchiveChecksum>,
}

/// Distinguishes an archive from a damaged one, and from that of another claim or backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ArchiveChecksum {
    bytes: u64,
    crc32: u32,
}

pub(super) struct BackupDirectory {
    path: PathBuf,
    key: DataKey,
}

impl BackupIndex {
    /// Returns an index without archives.
    pub(super) fn new(namespace: &str, export: NamespaceExport) -> CliResult<Self> {
        let mut claims = BTreeMap::new();
        for exported in export.objects.iter().filter(|it| it.resource() == CLAIMS) {
            let claim: PersistentVolumeClaim = decode(&exported.object)?;
            if storage::volume_name(&claim).is_some() || storage::awaits_import(&claim) {
                let uid = claim.uid().unwrap_or_default();
                claims.insert(
                    claim.name_any(),
                    SavedClaim {
                        uid,
                        ..SavedClaim::default()
                    },
                );
            }
        }
        let warnings = export.warnings.into_iter();
        Ok(Self {
            namespace: namespace.to_owned(),
            missing: export.omitted,
            objects: export.objects,
            data_version: current_record(),
            claims,
            warnings: warnings
                .map(|(text, names)| warning_line(text, names))
                .collect(),
            ..Self::default()
        })
    }

    /// Says what an incomplete backup lacks, and why.
    pub(super) fn incompleteness(&self) -> Option<String> {
        if self.is_complete || self.missing.is_empty() {
            return None;
        }
        let parts = describe_missing(&self.missing);
        Some(format!("the backup is incomplete, and lacks: {parts}"))
    }
}

/// Names the files of a claim among the parts of a backup.
pub(super) fn claim_part(name: &str) -> String {
    format!("the files of claim {name}")
}

/// The same for what its export has left out.
pub(super) fn special_files_part(claim: &str) -> String {
    format!("{SPECIAL_FILES}/{claim}")
}

/// The same for an image.
pub(super) fn image_part(name: &str) -> String {
    format!("{IMAGES}/{name}")
}

impl BackupDirectory {
    pub(super) fn new(path: &Path, key_file: &Path) -> CliResult<Self> {
        let hint = "`openssl rand -base64 32` prints a new key; a restore needs that of its backup";
        let bytes = fs::read(key_file).map_err(|error| unreadable(key_file)(error).hint(hint))?;
        // A key that has been through an editor or a password manager stays the same key.
        // One of random bytes is no text, and is used as it is.
        let text = text::decode(&bytes);
        let secret = text
            .as_deref()
            .map_or(&bytes[..], str::as_bytes)
            .trim_ascii();
        if secret.len() < KEY_BYTES_MIN {
            let problem = format!(
                "the key in {} has fewer than {KEY_BYTES_MIN} characters",
                key_file.display()
            );
            return Err(CliError::new(problem).hint(hint));
        }
        Ok(Self {
            path: path.to_owned(),
            key: DataKey::new(0, secret),
        })
    }

    pub(super) fn claim_file(&self, name: &str) -> CliResult<PathBuf> {
        self.archive(CLAIMS_DIR, name)
    }

    pub(super) fn image_file(&self, id: &str) -> CliResult<PathBuf> {
        self.archive(IMAGES_DIR, id)
    }

    pub(super) fn upload_file(&self, name: &str) -> CliResult<PathBuf> {
        self.file(UPLOADS_DIR, name)
    }

    pub(super) fn result_file(&self, name: &str) -> CliResult<PathBuf> {
        self.file(RESULTS_DIR, name)
    }

    fn archive(&self, dir: &str, name: &str) -> CliResult<PathBuf> {
        Ok(self.file(dir, name)?.with_added_extension("tar"))
    }

    fn file(&self, dir: &str, name: &str) -> CliResult<PathBuf> {
        Ok(self.path.join(dir).join(&*TargetName::new(name)?))
    }

    /// Returns each file that the index lists, with its checksum.
    pub(super) fn files(&self, index: &BackupIndex) -> CliResult<Vec<(PathBuf, ArchiveChecksum)>> {
        let mut files = Vec::new();
        for (id, checksum) in &index.image_archives {
            files.push((self.image_file(id)?, *checksum));
        }
        for (name, claim) in &index.claims {
            if let Some(checksum) = claim.archive {
                files.push((self.claim_file(name)?, checksum));
            }
        }
        for (name, upload) in &index.uploads {
            files.push((self.upload_file(name)?, upload.checksum));
        }
        for (name, checksum) in &index.results {
            files.push((self.result_file(name)?, *checksum));
        }
        Ok(files)
    }

    /// Returns the index with all parts that can be restored, also of an incomplete backup.
    pub(super) fn read_parts(&self) -> CliResult<BackupIndex> {
        let mut index = self.read_index()?.ok_or_else(|| {
            CliError::new(format!("there is no backup in {}", self.path.display()))
                .hint("name the directory that has the file `index`")
        })?;
        // A backup that has ended has listed what it has, and what it lacks.
        if index.has_ended {
            return Ok(index);
        }

        // An archive gets its name only when it is whole.
        let checksum = |file: PathBuf| {
            file.exists()
                .then(|| ArchiveChecksum::of(&file))
                .transpose()
        };
        for (name, claim) in &mut index.claims {
            claim.archive = checksum(self.claim_file(name)?)?;
            if claim.archive.is_none() {
                index
                    .missing
                    .insert(claim_part(name), INTERRUPTED.to_owned());
            }
        }
        for image in std::mem::take(&mut index.images) {
            match checksum(self.image_file(&image.archive)?)? {
                Some(checksum) => {
                    index.image_archives.insert(image.archive.clone(), checksum);
                    index.images.push(image);
                }
                None => {
                    _ = index
                        .missing
                        .insert(image_part(&image.name), INTERRUPTED.to_owned())
                }
            }
        }
        Ok(index)
    }

    /// Returns `None` if there is no index.
    fn read_index(&self) -> CliResult<Option<BackupIndex>> {
        let path = self.path.join(INDEX);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(unreadable(&path))?,
        };
        let invalid = |problem: &str| CliError::new(format!("{} {problem}", path.display()));
        let sealed = bytes
            .strip_prefix(HEADER)
            .ok_or_else(|| invalid("is not the index of a backup, or is from a newer release"))?;
        let json = self.key.open(HEADER, sealed).ok_or_else(|| {
            invalid("was saved with another key, or is damaged")
                .hint("pass the --key-file that `stoa backup create` had")
        })?;
        let undecodable = |error| invalid("cannot be decoded").with_cause(error);
        let mut index = codec::from_slice(&json).map_err(undecodable)?;
        migrations::migrate(&mut index).map_err(invalid)?;
        let mut index: BackupIndex = codec::from_value(&index).map_err(undecodable)?;
        migrate_objects(&self.path, &mut index.objects, index.data_version)
            .map_err(|error| CliError::new("cannot use the backup").with_cause(error))?;
        index.data_version = current_record();
        Ok(Some(index))
    }

    pub(super) async fn write_index(&self, index: &BackupIndex) -> CliResult {
        let mut json = serde_json::to_value(index).map_err(io::Error::from)?;
        migrations::set_current_version(&mut json);
        let json = json.to_string().into_bytes();
        let mut file = AtomicFile::create(&self.path.join(INDEX)).await?;
        file.write(HEADER).await?;
        file.write(&self.key.seal(HEADER, &json)).await?;
        file.commit().await
    }

    /// Creates the directory, and locks it while the returned file is open.
    pub(super) fn lock(&self) -> CliResult<File> {
        create_private(&self.path)?;
        let lock = File::open(&self.path).map_err(unreadable(&self.path))?;
        // Some network file systems have no locks on directories.
        if let Err(TryLockError::WouldBlock) = lock.try_lock() {
            return Err(CliError::new(format!(
                "another command is writing to {}",
                self.path.display()
            )));
        }
        Ok(lock)
    }

    /// Returns the index of an interrupted backup of this namespace, or `None` for an empty directory.
    /// Fails for any other content.
    pub(super) fn unfinished(&self, namespace: &str) -> CliResult<Option<BackupIndex>> {
        let problem = match self.read_index()? {
            Some(index) if index.is_complete => "already has a complete backup",
            Some(index) if index.namespace != namespace => "has a backup of another namespace",
            None if !entries(&self.path)?.iter().all(|path| is_index_part(path)) => "is not empty",
            found => return Ok(found),
        };
        Err(CliError::new(format!("{} {problem}", self.path.display()))
            .hint("choose a new directory"))
    }

    /// Removes what an interrupted backup has left, except for the archives in `kept`.
    pub(super) fn remove_outdated(&self, kept: &[PathBuf]) -> CliResult {
        let mut outdated = entries(&self.path)?;
        outdated.retain(|path| is_index_part(path));
        for dir in ARCHIVE_DIRS {
            outdated.extend(entries(&self.path.join(dir))?);
        }
        outdated.retain(|path| !kept.contains(path));
        outdated
            .iter()
            .try_for_each(|path| fs::remove_file(path).map_err(unwritable(path)))
    }

    pub(super) fn create_archive_dirs(&self) -> CliResult {
        let mut dirs = ARCHIVE_DIRS.iter();
        dirs.try_for_each(|dir| create_private(&self.path.join(dir)))
    }
}

impl ArchiveChecksum {
    pub(super) fn of(path: &Path) -> CliResult<Self> {
        let mut reader = CrcReader::new(File::open(path).map_err(unreadable(path))?);
        let bytes = io::copy(&mut reader, &mut io::sink()).map_err(unreadable(path))?;
        Ok(Self {
            bytes,
            crc32: reader.crc().sum(),
        })
    }

    pub(super) fn verify(self, path: &Path) -> CliResult {
        if self.bytes >= SLOW_BYTES_MIN {
            output::note(&format!("verifying {}", path.display()));
        }
        let hint = "copy the whole backup again, or use another one";
        if Self::of(path).map_err(|error| error.hint(hint))? != self {
            let problem = format!("{} is damaged, or is from another backup", path.display());
            return Err(CliError::new(problem).hint(hint));
        }
        Ok(())
    }
}

pub(super) fn unreadable(path: &Path) -> impl Fn(io::Error) -> CliError {
    move |error| CliError::new(format!("cannot read {}", path.display())).with_cause(error)
}

fn create_private(dir: &Path) -> CliResult {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(unwritable(dir))
}

fn is_index_part(path: &Path) -> bool {
    path.file_prefix().is_some_and(|name| name == INDEX)
        && path.extension().is_some_and(|it| it == PART_EXTENSION)
}

/// A directory that does not exist has none.
fn entries(dir: &Path) -> CliResult<Vec<PathBuf>> {
    let listed = fs::read_dir(dir).and_then(|all| all.map(|entry| Ok(entry?.path())).collect());
    match listed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed.map_err(unreadable(dir)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "0123456789abcdef0123456789abcdef";

    #[tokio::test]
    async fn only_the_same_key_opens_the_index_however_its_file_was_saved() {
        let root = tempfile::tempdir().unwrap();
        let open = |key: &[u8]| {
            fs::write(root.path().join("key"), key).unwrap();
            BackupDirectory::new(root.path(), &root.path().join("key"))
        };
        let dir = open(KEY.as_bytes()).unwrap();
        let refusal = |namespace| dir.unfinished(namespace).unwrap_err().text();
        assert!(refusal("shop").contains("is not empty"));
        let index = BackupIndex::new("shop", NamespaceExport::default()).unwrap();
        dir.write_index(&index).await.unwrap();
        assert!(refusal("other").contains("another namespace"));

        let edited = format!("\u{feff}{KEY}\r\n");
        let utf16 = Vec::from_iter(edited.encode_utf16().flat_map(u16::to_le_bytes));
        for key in [edited.as_bytes(), &utf16] {
            assert!(open(key).unwrap().unfinished("shop").unwrap().is_some());
        }
        let other = open(KEY.repeat(2).as_bytes()).unwrap().read_index();
        assert!(other.unwrap_err().text().contains("another key"));
        assert!(open(b"password").is_err());
    }

    #[tokio::test]
    async fn saved_objects_pass_the_migrations_that_they_lack() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("key"), KEY).unwrap();
        let dir = BackupDirectory::new(root.path(), &root.path().join("key")).unwrap();
        let task = serde_json::json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"namespace": "shop", "name": "t"},
            "spec": {"framework": "f", "command": ["echo", "$$$$"], "maxRunTime": "1h"},
        });
        let mut index = BackupIndex::default();
        index.objects.push(ExportedObject {
            group: "stoa.dev".to_owned(),
            plural: "tasks".to_owned(),
            object: task.clone(),
        });
        for (version, is_changed) in [(VersionRecord::default(), true), (current_record(), false)] {
            index.data_version = version;
            dir.write_index(&index).await.unwrap();
            let read = dir.read_parts().unwrap();
            assert_eq!(read.objects[0].object["spec"] != task["spec"], is_changed);
        }

        index.data_version.version.0 += 1;
        dir.write_index(&index).await.unwrap();
        assert!(
            dir.read_parts()
                .unwrap_err()
                .text()
                .contains("data version")
        );
    }

    #[tokio::test]
    async fn an_interrupted_backup_has_the_archives_that_it_finished() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("key"), KEY).unwrap();
        let dir = BackupDirectory::new(root.path(), &root.path().join("key")).unwrap();
        let mut index = BackupIndex::default();
        index
            .claims
            .extend(["a", "b"].map(|name| (name.to_owned(), SavedClaim::default())));
        dir.write_index(&index).await.unwrap();
        dir.create_archive_dirs().unwrap();
        fs::write(dir.claim_file("a").unwrap(), "files").unwrap();

        let parts = dir.read_parts().unwrap();
        assert!(parts.claims["a"].archive.is_some());
        let lacks = parts.incompleteness().unwrap();
        assert!(
            lacks.contains("claim b") && !lacks.contains("claim a"),
            "{lacks}"
        );
    }
}

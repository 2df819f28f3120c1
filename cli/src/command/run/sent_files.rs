//! `stoa run --send`: chooses the files that each run starts with, and sends them.

mod archive;

use std::path::{Component, Path};
use std::sync::Arc;

use ignore::{DirEntry, Walk, WalkBuilder};
use stoa_manifests::kinds::upload::UploadContent;

use self::archive::{EntryKind, SentArchive};
use crate::cluster::ClusterConnection;
use crate::command::top::format_size;
use crate::command::upload::send::send;
use crate::exit::{CliError, CliResult};
use crate::output;

/// The files below a path, as they were when they were listed.
#[derive(Debug)]
pub(in crate::command) struct SentFiles {
    /// The flag with its value, for errors.
    place: String,
    archive: Arc<SentArchive>,
    /// They are printed last, because standard error may go to one of the files.
    warnings: Vec<String>,
}

impl SentFiles {
    /// Lists the content of a directory, or one file.
    pub(in crate::command) fn list(path: &Path) -> CliResult<Self> {
        let place = format!("--send {}", path.display());
        let mut warnings = Vec::new();
        let archive = build_archive(path, &mut warnings).map_err(|error| error.at(&place))?;
        Ok(Self {
            place,
            archive: Arc::new(archive),
            warnings,
        })
    }

    /// Prepares a warning for each word that names a file which is left out. Programs and data are often
    /// in `.gitignore`, and every run would fail for it.
    pub(super) fn check_words<'a>(&mut self, words: impl Iterator<Item = &'a str>) {
        for word in words {
            if self.is_ignored(Path::new(word)) {
                self.warnings.push(format!(
                    "{word} is not sent; if .gitignore lists it, repeat that line after a ! in a file called .ignore"
                ));
            }
        }
    }

    /// Returns the name of the Upload.
    pub(in crate::command) async fn send(&self, cluster: &ClusterConnection) -> CliResult<String> {
        let sent = send(cluster, UploadContent::Files, self.archive.clone()).await;
        let sent = sent.map_err(|error| error.at(&self.place))?;
        let new = match sent.new_bytes {
            0 => "nothing".to_owned(),
            bytes => describe_size(bytes),
        };
        output::note(&format!("sent {}, of which {new} was new", self.summary()));
        output::warn(&self.warnings);
        Ok(sent.name)
    }

    /// Says what [`Self::send`] would send.
    pub(super) fn report_dry_run(&self) {
        output::note(&format!("would send {}", self.summary()));
        output::warn(&self.warnings);
    }

    fn summary(&self) -> String {
        let size = describe_size(self.archive.bytes());
        match self.archive.file_count() {
            1 => format!("1 file, {size}"),
            count => format!("{count} files, {size}"),
        }
    }

    fn is_ignored(&self, word: &Path) -> bool {
        let relative = word.strip_prefix(".").unwrap_or(word);
        let is_name = |part: Component<'_>| matches!(part, Component::Normal(_));
        let path = self.archive.root().join(relative);
        // A path through a symbolic link is no entry, although the run may find it.
        relative.file_name().is_some()
            && relative.components().all(is_name)
            && !self.archive.contains(relative)
            && path.canonicalize().is_ok_and(|real| real == path)
    }
}

fn describe_size(bytes: u64) -> String {
    // `format_size` gives small sizes no unit.
    if bytes < 10 << 10 {
        return format!("{}Ki", bytes.div_ceil(1 << 10));
    }
    format_size(bytes)
}

fn build_archive(path: &Path, warnings: &mut Vec<String>) -> CliResult<SentArchive> {
    let root = path.canonicalize().map_err(unreadable)?;
    if !root.is_dir() {
        return single_file(path);
    }

    let mut archive = SentArchive::new(root.clone());
    let mut outward_links = Vec::new();
    for entry in walk(&root) {
        let entry = match entry {
            Ok(entry) => entry,
            // The walk goes on after a bad pattern in a directory above the root.
            Err(error) if !error.is_io() => {
                warnings.push(error.to_string());
                continue;
            }
            Err(error) => return Err(unreadable(error)),
        };
        warnings.extend(entry.error().map(ToString::to_string));
        if entry.file_type().is_some_and(|kind| kind.is_dir()) {
            check_ignore_files(entry.path())?;
        }
        if entry.depth() == 0 {
            continue;
        }
        let relative = entry.path().strip_prefix(&root).map_err(unreadable)?;
        let kind = entry_kind(&entry)?;
        if matches!(&kind, Some(EntryKind::Symlink(target)) if leaves(&root, entry.path(), target))
        {
            outward_links.push(relative.to_owned());
        }
        match kind {
            Some(kind) => archive.push(
                relative.into(),
                kind,
                &entry.metadata().map_err(unreadable)?,
            )?,
            None => warnings.push(format!(
                "{} is not sent, because it is a socket, a FIFO or a device",
                relative.display()
            )),
        }
    }
    if archive.file_count() == 0 {
        return Err(CliError::usage("it has no files that are not ignored"));
    }
    if let Some(first) = outward_links.first() {
        warnings.push(format!(
            "the targets of {} symbolic links, such as {}, are not sent; unless the hosts have them, send copies",
            outward_links.len(),
            first.display()
        ));
    }
    Ok(archive.finish())
}

/// Refuses an ignore file in UTF-16, as PowerShell writes it. Like git, the walk would find no pattern in
/// it, and so would send the files that it lists.
fn check_ignore_files(dir: &Path) -> CliResult {
    for path in [".gitignore", ".ignore"].map(|name| dir.join(name)) {
        if path.is_file() && std::fs::read(&path).is_ok_and(|bytes| bytes.contains(&0)) {
            let error = CliError::usage(format!("{} is not UTF-8", path.display()));
            return Err(error.hint("save it as UTF-8, which git needs too"));
        }
    }
    Ok(())
}

/// Whether a link finds its target elsewhere than in a run's copy of `root`.
fn leaves(root: &Path, link: &Path, target: &Path) -> bool {
    target.is_absolute()
        || link
            .canonicalize()
            .is_ok_and(|real| !real.starts_with(root))
}

fn single_file(path: &Path) -> CliResult<SentArchive> {
    let metadata = path.metadata().map_err(unreadable)?;
    if !metadata.is_file() {
        return Err(CliError::usage(
            "it is neither a directory nor a regular file",
        ));
    }
    let mut archive = SentArchive::new(path.with_file_name(""));
    let name = path.file_name().unwrap_or_default();
    archive.push(name.into(), EntryKind::File, &metadata)?;
    Ok(archive.finish())
}

/// Walks in the order of the paths, so that the same files give the same tar.
fn walk(root: &Path) -> Walk {
    // In a repository, the ignore files above the root apply, as for git. Elsewhere they would include
    // those of the home directory, which have nothing to do with these files.
    let is_in_repository = root.ancestors().any(|dir| dir.join(".git").exists());
    WalkBuilder::new(root)
        .standard_filters(false)
        .ignore(true)
        .git_ignore(true)
        .parents(is_in_repository)
        .require_git(is_in_repository)
        .filter_entry(|entry| entry.file_name() != ".git")
        .sort_by_file_name(Ord::cmp)
        .build()
}

/// Returns `None` for what a tar of files cannot hold.
fn entry_kind(entry: &DirEntry) -> CliResult<Option<EntryKind>> {
    Ok(match entry.file_type() {
        Some(kind) if kind.is_file() => Some(EntryKind::File),
        Some(kind) if kind.is_dir() => Some(EntryKind::Directory),
        Some(kind) if kind.is_symlink() => {
            let path = entry.path();
            let target = path.read_link().map_err(|error| {
                CliError::new(format!("cannot read {}", path.display())).with_cause(error)
            })?;
            Some(EntryKind::Symlink(target))
        }
        Some(_) | None => None,
    })
}

fn unreadable(cause: impl std::error::Error + Send + Sync + 'static) -> CliError {
    CliError::new("cannot list the files").with_cause(cause)
}

#[cfg(test)]
mod tests;

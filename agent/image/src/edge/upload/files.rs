//! Unpacks sent files. The archive is the user's, and is not trusted.

use std::convert::identity;
use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread;

use super::from_budget;
use crate::edge::fetch::disk_budget::DiskBudget;
use crate::edge::fetch::sandbox::Sandbox;
use crate::edge::layer_dir::{FileAttributes, LayerDir, open_if_dir};
use crate::edge::tar_reader::{TarEntry, TarReader};
use crate::edge::volume_archive::pack;
use crate::layer_entry::normalize_path;

/// Unpacks an archive into the empty directory `top`, and reads `input` to its end. All files get this
/// owner, and no privileges or extended attributes.
pub(super) fn unpack(
    input: impl Read,
    top: &Path,
    owner: (u32, u32),
    budget: &DiskBudget,
) -> io::Result<()> {
    let mut tar = TarReader::new(input);
    let mut dir = LayerDir::open(top)?;
    while let Some(mut entry) = tar.next()? {
        budget.charge_file().map_err(from_budget)?;
        entry.attributes.owner = owner;
        entry.attributes.mode &= 0o777;
        entry.attributes.xattrs.clear();
        create(&mut tar, &mut dir, &entry, budget)
            .map_err(|error| io::Error::new(error.kind(), format!("{:?}: {error}", entry.path)))?;
    }
    tar.finish()?;

    let root = Sandbox::open_root(top)?;
    for path in dir.finish()? {
        if let Some(implied) = open_if_dir(&root, &path)?.map(File::from) {
            let found = FileAttributes::read(&implied)?;
            FileAttributes { owner, ..found }.apply(implied.as_fd())?;
        }
    }
    Ok(())
}

/// Copies unpacked files for another owner.
pub(super) fn copy(
    from: &Path,
    top: &Path,
    owner: (u32, u32),
    budget: &DiskBudget,
) -> io::Result<()> {
    let from = File::open(from)?;
    let (reader, writer) = io::pipe()?;
    thread::scope(|scope| {
        let packer = move || pack(&from, &mut BufWriter::new(writer), &mut |_, _| {});
        let packer = thread::Builder::new().spawn_scoped(scope, packer)?;
        let unpacked = unpack(reader, top, owner, budget);
        let packed = packer.join();
        unpacked.and(packed.unwrap_or_else(|_panic| Err(ErrorKind::Other.into())))
    })
}

fn create<R: Read>(
    tar: &mut TarReader<R>,
    dir: &mut LayerDir,
    entry: &TarEntry,
    budget: &DiskBudget,
) -> io::Result<()> {
    let invalid = |text| io::Error::new(ErrorKind::InvalidData, text);
    let path =
        normalize_path(&entry.path).map_err(|_reason| invalid("it leads out of the sandbox"))?;
    if entry.kind.is_dir() {
        return dir.create_writable_dir(&path, &entry.attributes);
    }
    if entry.kind.is_symlink() {
        return dir.symlink(&path, &entry.link, &entry.attributes);
    }
    if !entry.kind.is_file() {
        return Err(invalid(
            "it is not a regular file, a directory or a symlink",
        ));
    }

    let file = dir.create(&path)?;
    tar.read_chunks(entry, identity, |at, chunk| {
        budget.charge(chunk.len() as u64).map_err(from_budget)?;
        file.write_all_at(chunk, at)
    })?;
    file.set_len(entry.size)?;
    entry.attributes.apply(file.as_fd())
}

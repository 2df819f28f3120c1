//! The archives of `stoa image load`. The store has their names, and a chunk is named by its number.

use stoa_manifests::codec;
use stoa_manifests::wire::ArchivedImage;
use uuid::Uuid;

use crate::edge::chunk_files::{ChunkFile, WantedArchive};
use crate::edge::context::ApiContext;

/// The prefix of the store keys of the names.
pub(crate) const PREFIX: &str = "/archived-images/";

pub(crate) fn chunk_file(archive: Uuid, index: u64) -> ChunkFile {
    ChunkFile {
        archive,
        name: index.to_string(),
    }
}

/// Returns the names that this replica knows.
pub(crate) fn list(context: &ApiContext) -> Vec<ArchivedImage> {
    let view = context.store().view();
    let items = view.prefix(PREFIX.as_bytes());
    items
        .filter_map(|item| codec::from_slice(&item.value).ok())
        .collect()
}

/// Returns a text that changes with the names, and is empty without any. A load raises the highest
/// revision, and a removal lowers the count.
pub(crate) fn version(context: &ApiContext) -> String {
    let view = context.store().view();
    let items = view.prefix(PREFIX.as_bytes());
    let revisions = Vec::from_iter(items.map(|item| item.mod_revision));
    match revisions.iter().max() {
        Some(highest) => format!("{}.{highest}", revisions.len()),
        None => String::new(),
    }
}

pub(super) fn wanted(context: &ApiContext) -> Vec<WantedArchive> {
    let archives = list(context).into_iter().filter_map(|image| {
        let archive = image.archive.parse().ok()?;
        let first = ArchivedImage::chunk_path(&image.archive, 0);
        Some(WantedArchive {
            chunks: Vec::from_iter((0..image.chunks()).map(|index| chunk_file(archive, index))),
            source: first.strip_suffix('0').map(str::to_owned),
        })
    });
    archives.collect()
}

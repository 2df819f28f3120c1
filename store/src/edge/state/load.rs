//! Rebuilds an image from a base and its deltas.
//!
//! It reads the deltas first, from the newest to the oldest, and skips keys that a newer one has.
//! Then it reads the base in order and merges it with them, so that every key enters the map once
//! and in order. One thread reads, checks and decodes the base; another hashes and inserts. Values
//! beyond the memory budget stay in their files.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

use bytes::Bytes;

use crate::archive::{ArchiveCorruption, ArchiveDefect, DecodedBlock, ItemWithOffset, Trailer};
use crate::dedupe::DedupeRecord;
use crate::digest;
use crate::edge::state::GenerationError;
use crate::edge::state::manifest::{GenerationManifest, ManifestFile, ManifestFileKind};
use crate::edge::state::reader::StateFileReader;
use crate::edge::state::residence::ValueMemoryPolicy;
use crate::faults::Faults;
use crate::image::{Header, StateImage};
use crate::item::KvItem;
use crate::slot::{ItemRevisions, ItemSlot};
use crate::state::KvState;
use crate::values::{ValueFile, value_budget};

/// Decoded blocks that wait to be inserted.
const READ_AHEAD_BLOCKS: usize = 8;

/// The keys of the deltas, each with its latest item and digest, or `None` if it was deleted.
type DeltaOverlay = BTreeMap<Bytes, Option<(ItemSlot, u128)>>;

/// Puts values into memory until the budget is used up.
#[derive(Clone, Debug)]
struct ValueLoader {
    resident: u64,
    resident_max: u64,
    policy: ValueMemoryPolicy,
    /// The file that holds the other values. None: all values go into memory.
    file: Option<Arc<ValueFile>>,
}

impl ValueLoader {
    fn slot(&mut self, located: &ItemWithOffset) -> (ItemSlot, u128) {
        let item = &located.item;
        let numbers = ItemRevisions::from_item(item);
        let digest = digest::item(&item.key, &item.value, numbers);
        let slot = ItemSlot::new(&item.key, &item.value, numbers);
        let resident = self.resident + slot.resident_bytes();
        match &self.file {
            Some(file) if resident > self.resident_max || self.policy.is_cold(&item.key) => {
                slot.evict(file, located.offset);
            }
            Some(_) | None => self.resident = resident,
        }
        (slot, digest)
    }

    /// Continues with values of this file.
    fn use_file(&mut self, file: Arc<ValueFile>) -> &mut Self {
        self.file = Some(file);
        self
    }
}

/// The image of a generation, within this memory budget. Blocks.
pub(super) fn load(
    dir: &Path,
    manifest: &GenerationManifest,
    faults: &Faults,
    policy: &ValueMemoryPolicy,
    values: impl Fn(&Path) -> std::io::Result<Arc<ValueFile>>,
) -> Result<StateImage, GenerationError> {
    let (base, deltas) = manifest
        .list
        .split_first()
        .ok_or_else(|| GenerationError("its manifest lists no files".into()))?;
    let open = |file: &ManifestFile| {
        StateFileReader::open(&dir.join(file.name()), faults).map_err(generation_error)
    };
    let values = |file: &ManifestFile| {
        let opened = values(&dir.join(file.name()));
        opened
            .map_err(|error| GenerationError(format!("{} cannot be opened: {error}", file.name())))
    };
    let mut overlay = DeltaOverlay::new();
    let mut requests = None;
    let mut loader = ValueLoader {
        resident: 0,
        resident_max: value_budget(policy.bytes_max, manifest.header.items as usize),
        policy: policy.clone(),
        file: None,
    };
    for file in deltas.iter().rev() {
        let loader = loader.use_file(values(file)?);
        let (trailer, found) =
            add_delta(open(file)?, &mut overlay, loader).map_err(generation_error)?;
        check_matches_manifest(file, &trailer)?;
        // Each file has all requests that were remembered when it was written, so only the newest
        // counts.
        requests.get_or_insert(found);
    }
    let mut image = manifest.header.empty_image();
    let loader = loader.use_file(values(base)?);
    let merged = merge(open(base)?, overlay, loader, &mut image.state);
    let (trailer, found) = merged.map_err(generation_error)?;
    check_matches_manifest(base, &trailer)?;
    finish(image, requests.unwrap_or(found), &manifest.header).map_err(GenerationError)
}

/// The image in a file that holds a whole one. All values stay in the file. Blocks.
pub(crate) fn load_file(
    path: &Path,
    faults: &Faults,
) -> Result<(StateImage, Trailer), ArchiveCorruption> {
    let mut image = StateImage::default();
    let reader = StateFileReader::open(path, faults)?;
    let values = ValueMemoryPolicy::on_disk().open_temporary(path);
    let values = values.map_err(|error| ArchiveCorruption {
        file: path.to_owned(),
        offset: 0,
        block: 0,
        flaw: ArchiveDefect::Unreadable(error.to_string()),
    })?;
    let mut loader = ValueLoader {
        resident: 0,
        resident_max: 0,
        policy: ValueMemoryPolicy::on_disk(),
        file: Some(values),
    };
    let merged = merge(reader, DeltaOverlay::new(), &mut loader, &mut image.state);
    let (trailer, requests) = merged?;
    let wrong = |flaw| ArchiveCorruption {
        file: path.to_owned(),
        offset: trailer.totals.bytes,
        block: trailer.totals.blocks,
        flaw,
    };
    if !trailer.whole {
        return Err(wrong(ArchiveDefect::Misplaced(
            "it is a delta, but a full image was expected",
        )));
    }
    let header = trailer.header.clone();
    image.applied = header.applied;
    image.membership = header.membership.clone();
    let image = finish(image, requests, &header)
        .map_err(|reason| wrong(ArchiveDefect::Contents(reason)))?;
    Ok((image, trailer))
}

/// Checks a file like [`load_file`], and passes the items of each block on instead of keeping them.
pub(crate) fn scan_file(
    path: &Path,
    mut visit: impl FnMut(Vec<KvItem>),
) -> Result<Trailer, ArchiveCorruption> {
    let faults = Faults::default();
    let mut sum = 0_u128;
    let trailer = StateFileReader::open(path, &faults)?.for_each_block(|block| {
        if let DecodedBlock::Items(items) = block {
            for ItemWithOffset { item, .. } in &items {
                let numbers = ItemRevisions::from_item(item);
                sum = sum.wrapping_add(digest::item(&item.key, &item.value, numbers));
            }
            visit(items.into_iter().map(|located| located.item).collect());
        }
        Ok(())
    })?;
    let Trailer {
        header,
        totals,
        whole,
    } = &trailer;
    if *whole && header.counters.digest(sum, totals.requests) == header.digest {
        return Ok(trailer);
    }
    Err(ArchiveCorruption {
        file: path.to_owned(),
        offset: totals.bytes,
        block: totals.blocks,
        flaw: ArchiveDefect::Contents("its items are not the whole state".to_owned()),
    })
}

fn finish(
    mut image: StateImage,
    requests: Vec<DedupeRecord>,
    header: &Header,
) -> Result<StateImage, String> {
    for request in requests {
        image.state.restore_request(request);
    }
    header.finish(image)
}

/// Adds the keys of this delta that no newer one has. Returns its requests.
fn add_delta(
    reader: StateFileReader<'_>,
    overlay: &mut DeltaOverlay,
    loader: &mut ValueLoader,
) -> Result<(Trailer, Vec<DedupeRecord>), ArchiveCorruption> {
    let mut requests = Vec::new();
    let trailer = reader.for_each_block(|block| {
        match block {
            DecodedBlock::Items(items) => items.iter().for_each(|located| {
                let entry = overlay.entry(located.item.key.clone());
                entry.or_insert_with(|| Some(loader.slot(located)));
            }),
            DecodedBlock::Deleted(keys) => keys.into_iter().for_each(|key| {
                overlay.entry(key).or_insert(None);
            }),
            DecodedBlock::Requests(mut found) => requests.append(&mut found),
            DecodedBlock::End(_) => {}
        }
        Ok(())
    })?;
    Ok((trailer, requests))
}

/// Fills the state with the base and the overlay's changes. Returns the base's requests.
fn merge(
    base: StateFileReader<'_>,
    overlay: DeltaOverlay,
    loader: &mut ValueLoader,
    state: &mut KvState,
) -> Result<(Trailer, Vec<DedupeRecord>), ArchiveCorruption> {
    std::thread::scope(|scope| {
        let (sender, receiver) = sync_channel(READ_AHEAD_BLOCKS);
        let reading = scope.spawn(move || read_base(base, &sender));
        let mut changes = overlay.into_iter().peekable();
        for located in receiver.into_iter().flatten() {
            let located: ItemWithOffset = located;
            let mut replaced = false;
            while let Some((key, change)) = changes.next_if(|(key, _)| *key <= located.item.key) {
                replaced |= key == located.item.key;
                if let Some((slot, digest)) = change {
                    state.restore(slot, digest);
                }
            }
            if !replaced {
                let (slot, digest) = loader.slot(&located);
                state.restore(slot, digest);
            }
        }
        for (slot, digest) in changes.filter_map(|(_, change)| change) {
            state.restore(slot, digest);
        }
        reading
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn read_base(
    base: StateFileReader<'_>,
    items: &SyncSender<Vec<ItemWithOffset>>,
) -> Result<(Trailer, Vec<DedupeRecord>), ArchiveCorruption> {
    let mut requests = Vec::new();
    let trailer = base.for_each_block(|block| {
        match block {
            // The receiver lives until this thread has ended.
            DecodedBlock::Items(found) => drop(items.send(found)),
            DecodedBlock::Requests(mut found) => requests.append(&mut found),
            DecodedBlock::Deleted(_) => {
                return Err(ArchiveDefect::Misplaced("a whole image deletes nothing"));
            }
            DecodedBlock::End(_) => {}
        }
        Ok(())
    })?;
    Ok((trailer, requests))
}

/// Checks that the file is the one that the manifest names.
fn check_matches_manifest(file: &ManifestFile, trailer: &Trailer) -> Result<(), GenerationError> {
    let whole = file.kind == ManifestFileKind::Base;
    if trailer.whole == whole && trailer.header.digest == file.digest {
        Ok(())
    } else {
        Err(GenerationError(format!(
            "{} is not the file its manifest names",
            file.name()
        )))
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn generation_error(corruption: ArchiveCorruption) -> GenerationError {
    GenerationError(corruption.describe())
}

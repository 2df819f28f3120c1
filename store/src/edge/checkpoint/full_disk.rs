//! Frees space for a checkpoint on a full disk: first the reserve, then the generation being
//! replaced.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::archive::DirtyKeys;
use crate::edge::files::is_full;
use crate::edge::reserve::DiskReserve;
use crate::edge::state::GenerationStorage;
use crate::image::StateImage;

/// The result of a write.
pub(super) struct CheckpointWriteResult {
    pub(super) result: io::Result<()>,
    /// The generation's old image is gone.
    pub(super) cleared: bool,
}

/// Writes the image, freeing disk space if needed. Deletes the old image only if the `other`
/// generation is reliable and that frees enough space. Values of `image` and `before` that were in
/// the deleted files are then read from the other generation. Blocks.
pub(super) fn write(
    target: &dyn GenerationStorage,
    image: &StateImage,
    changed: Option<&DirtyKeys>,
    reserve: Option<&DiskReserve>,
    other: Option<&dyn GenerationStorage>,
    before: Option<&StateImage>,
) -> CheckpointWriteResult {
    let mut result = try_write(target, image, changed);
    let lacks_space = |result: &io::Result<()>| result.as_ref().is_err_and(is_full);
    if lacks_space(&result) && reserve.is_some_and(DiskReserve::release) {
        tracing::warn!("the disk is full: using the reserve for a checkpoint");
        result = try_write(target, image, changed);
    }
    let cleared = lacks_space(&result)
        && target.bytes() > 0
        && other.is_some_and(|other| can_delete_target(target, image, before, other));
    if cleared {
        result = target.clear().and_then(|()| try_write(target, image, None));
    }
    CheckpointWriteResult { result, cleared }
}

fn can_delete_target(
    target: &dyn GenerationStorage,
    image: &StateImage,
    before: Option<&StateImage>,
    other: &dyn GenerationStorage,
) -> bool {
    let adopt = |image| {
        let adopted = other.adopt(image, target.owner());
        adopted.map_err(|error| io::Error::other(error.to_string()))
    };
    // Open handles on the deleted files would keep their space allocated.
    let adopted = |()| before.into_iter().chain([image]).try_for_each(adopt);
    match target.require_space(image).and_then(adopted) {
        Ok(()) => {
            tracing::warn!("the disk is full: deleting the older checkpoint to write the next one");
            true
        }
        Err(error) => {
            tracing::warn!(%error, "cannot free disk space for a checkpoint");
            false
        }
    }
}

fn try_write(
    target: &dyn GenerationStorage,
    image: &StateImage,
    changed: Option<&DirtyKeys>,
) -> io::Result<()> {
    catch_unwind(AssertUnwindSafe(|| target.write(image, changed)))
        .unwrap_or_else(|_| Err(io::Error::other("the checkpoint writer panicked")))
}

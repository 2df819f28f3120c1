//! What the migrations of the agent's directory do to volumes, before any worker runs.

use std::path::Path;
use std::{fs, io};

use super::directory::{PersistentDir, read_record};
use super::{allocation, import, snapshot};
use crate::volume::persistent::{PersistentBacking, released_bytes};

/// Frees what the volume at `path` has kept of a larger size, as under releases up to 0.4.0.
pub(crate) fn release_kept_space(path: &Path) -> io::Result<()> {
    let Some(record) = read_record(path) else {
        return Ok(());
    };
    let PersistentBacking::Image { image_bytes, .. } = record.backing else {
        return Ok(());
    };
    let released = released_bytes(image_bytes, record.bytes);
    if released == 0 {
        return Ok(());
    }
    let Some(dir) = PersistentDir::lock(path)? else {
        return Ok(());
    };
    let image = dir.image();
    // The host's count includes its own metadata, so it is never exact.
    let allocated = allocation::allocated_bytes(&image.file())?;
    if allocated + released / 2 <= fs::metadata(image.file())?.len() {
        return Ok(());
    }

    // A killed agent may have left the file system frozen, or half an import in it.
    snapshot::clean_up(path)?;
    import::clean_up(path, Some(&dir))?;
    image.release(released)
}

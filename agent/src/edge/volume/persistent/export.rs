//! Exports a volume from a snapshot. Without one it reads the volume itself, which is consistent
//! only if no task has it from the start to the end.

use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Write};
use std::sync::atomic::Ordering;
use std::time::Duration;

use stoa_image::edge::volume_archive::pack;

use super::directory::PersistentDir;
use super::snapshot::SnapshotPause;
use super::transfer::{OpenVolumeRoot, TransferStreams, VolumeTransfer};
use super::{PersistentVolumes, snapshot};
use crate::volume::persistent::{PersistentBacking, PersistentDiskState};

/// The size of most messages to the client.
const CHUNK_BYTES: usize = 128 << 10;

/// The longest freeze, unless the client sets one. It is below the time after which Patroni or a
/// default liveness probe gives up a database, and enough to copy gigabytes without a trace.
const DEFAULT_PAUSE_MAX: Duration = Duration::from_secs(10);

/// Fails once the volume may have changed, so that an inconsistent archive never gets its end.
struct ConsistentOutput<'a> {
    output: &'a mut dyn Write,
    /// `None` if changes do not matter.
    guarded: Option<&'a VolumeTransfer>,
}

impl PersistentVolumes {
    pub(super) fn export(
        &self,
        transfer: &VolumeTransfer,
        streams: &mut TransferStreams<'_>,
    ) -> io::Result<()> {
        let (root, note, is_guarded) = self.open_for_export(transfer, streams)?;
        (streams.report)(note);
        let output = ConsistentOutput {
            output: streams.output,
            guarded: is_guarded.then_some(transfer),
        };
        let mut output = BufWriter::with_capacity(CHUNK_BYTES, output);
        let packed = pack(&File::open(root.join("data"))?, &mut output, streams.omit);
        // Dropping the writer would wait for a stalled client again.
        let _unsent = output.into_parts();
        packed
    }

    /// Returns what to read, a line about its consistency, and whether a change ends the export.
    fn open_for_export(
        &self,
        transfer: &VolumeTransfer,
        streams: &TransferStreams<'_>,
    ) -> io::Result<(OpenVolumeRoot, String, bool)> {
        let lost = || io::Error::other("its agent no longer has the data");
        let dir = PersistentDir::lock(&transfer.path)?.ok_or_else(lost)?;
        let PersistentDiskState::Present(record) = dir.state()? else {
            return Err(lost());
        };
        let user = self.first_user(&dir)?;
        let may_copy = |bytes| {
            (streams.check_connected)()?;
            snapshot::check_space(&transfer.path, bytes, self.min_free)
        };
        let pause = match (&user, transfer.request.max_pause_ms) {
            (None, _) => SnapshotPause::Unnoticed,
            (Some(_), None) => SnapshotPause::AtMost(DEFAULT_PAUSE_MAX),
            (Some(_), Some(0)) => SnapshotPause::AtMost(Duration::MAX),
            (Some(_), Some(ms)) => SnapshotPause::AtMost(Duration::from_millis(ms)),
        };
        let mut other_choices = "";
        let obstacle = match record.backing {
            PersistentBacking::Directory { .. } => {
                "the volume is a plain directory, which has no snapshots".to_owned()
            }
            PersistentBacking::Image { .. } => {
                match snapshot::take(&transfer.path, &dir, pause, &may_copy) {
                    Ok((copy, frozen)) => {
                        let note = format!(
                            "took a snapshot; writes were frozen for {} ms",
                            frozen.as_millis()
                        );
                        return Ok((copy, note, false));
                    }
                    Err(error) if error.kind() == ErrorKind::StorageFull => error.to_string(),
                    Err(error) if error.kind() == ErrorKind::TimedOut => {
                        other_choices =
                            "try again when it writes less, raise --max-pause (0 is no limit), ";
                        error.to_string()
                    }
                    Err(error) => return Err(error),
                }
            }
        };
        let root = OpenVolumeRoot::open(&dir, &record)?;
        if transfer.request.allow_inconsistent {
            let note =
                format!("warning: {obstacle}, so the archive is inconsistent if a task writes");
            return Ok((root, note, false));
        }
        match user {
            None => Ok((
                root,
                format!("{obstacle}; the export fails if a task starts"),
                true,
            )),
            Some(task) => Err(io::Error::other(format!(
                "the task {task:?} uses it, and {obstacle}; {other_choices}stop the task, or pass --allow-inconsistent"
            ))),
        }
    }
}

impl Write for ConsistentOutput<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self
            .guarded
            .is_some_and(|it| it.has_changed.load(Ordering::SeqCst) || !it.path.exists())
        {
            return Err(io::Error::other(
                "the volume was mounted, imported or deleted during the export",
            ));
        }
        self.output.write(&bytes[..bytes.len().min(CHUNK_BYTES)])
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

//! Copies parts of an image to a file without a name. On XFS and Btrfs, the kernel shares their
//! blocks instead.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use stoa_runtime::edge::files::data_extents;

use super::{WORK_DIR, allocation, check_exit};
use crate::edge::volume::empty_dir::PATH;
use crate::volume::extents::{EXTENTS_MAX, free_extents, subtract};

/// The free space, the client and the time are checked again after this many bytes.
const STEP_BYTES: u64 = 8 << 20;

pub(super) struct ImageCopy<'a> {
    image: File,
    size: u64,
    pub(super) file: File,
    /// The output of `dumpe2fs`. That of a fragmented volume is too large for memory.
    free_list: PathBuf,
    may_copy: &'a dyn Fn(u64) -> io::Result<()>,
}

impl<'a> ImageCopy<'a> {
    /// Creates an empty copy of the image of the volume at `path`.
    pub(super) fn create(
        path: &Path,
        may_copy: &'a dyn Fn(u64) -> io::Result<()>,
    ) -> io::Result<Self> {
        let work = path.join(WORK_DIR);
        let file = allocation::create(&work.join("image"))?;
        fs::remove_file(work.join("image"))?;
        let image = File::open(path.join("image"))?;
        let size = image.metadata()?.len();
        file.set_len(size)?;
        Ok(Self {
            image,
            size,
            file,
            free_list: work.join("free"),
            may_copy,
        })
    }

    /// Records which blocks are free. The image's bitmaps are current only while it is frozen.
    pub(super) fn list_free_blocks(&self) -> io::Result<()> {
        let mut dump = Command::new("dumpe2fs");
        dump.env_clear()
            .env("PATH", PATH)
            .arg("/proc/self/fd/0")
            .stdin(self.image.try_clone()?)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut list = File::create(&self.free_list)?;
        let child = dump.spawn();
        let mut child = child.map_err(|error| io::Error::other(format!("dumpe2fs: {error}")))?;
        // It would ignore a full disk, and a list that lacks some digits can name used blocks.
        let copied = io::copy(
            &mut child.stdout.take().ok_or(ErrorKind::BrokenPipe)?,
            &mut list,
        );
        copied.and(check_exit(
            "list its free blocks",
            &child.wait_with_output()?,
        ))
    }

    /// Returns what has ever been written, and was not free at [`Self::list_free_blocks`].
    pub(super) fn used_extents(&self) -> io::Result<Vec<Range<u64>>> {
        let data = data_extents(&self.image, self.size, EXTENTS_MAX)?;
        // A list that ends early only makes the copy larger.
        let lines = BufReader::new(File::open(&self.free_list)?)
            .lines()
            .map_while(Result::ok);
        let free = lines.flat_map(|line| Vec::from_iter(free_extents(&line)));
        Ok(subtract(data, free))
    }

    /// Copies while tasks write. Each step is synced, because their own syncs would otherwise wait for
    /// the writeback of gigabytes.
    pub(super) fn copy_ahead(&self, extents: Vec<Range<u64>>) -> io::Result<()> {
        self.copy(extents, &|| self.file.sync_data())
    }

    pub(super) fn copy(
        &self,
        extents: Vec<Range<u64>>,
        before_step: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        let mut left: u64 = extents.iter().map(|it| it.end - it.start).sum();
        let mut next_step_at = left;
        for extent in extents {
            let mut rest = extent.start..extent.end.min(self.size);
            (&self.image).seek(SeekFrom::Start(rest.start))?;
            (&self.file).seek(SeekFrom::Start(rest.start))?;
            while !rest.is_empty() {
                if left <= next_step_at {
                    before_step()?;
                    (self.may_copy)(left)?;
                    next_step_at = left.saturating_sub(STEP_BYTES);
                }
                let bytes = STEP_BYTES.min(rest.end - rest.start);
                if io::copy(&mut (&self.image).take(bytes), &mut &self.file)? < bytes {
                    return Err(ErrorKind::UnexpectedEof.into());
                }
                rest.start += bytes;
                left -= bytes;
            }
        }
        Ok(())
    }
}

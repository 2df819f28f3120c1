//! Extraction of zip archives.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use flate2::read::DeflateDecoder;
use rawzip::{CompressionMethod, RECOMMENDED_BUFFER_SIZE, ZipArchive};

use super::{Extractor, corrupt};
use crate::fetch::error::FetchError;

/// Maximum length of a symlink target (PATH_MAX).
const LINK_BYTES_MAX: u64 = 4_096;

/// Extracts all entries.
pub(super) fn unpack(file: &File, target: &Extractor<'_>) -> Result<(), FetchError> {
    let file = file.try_clone().map_err(FetchError::disk("read it"))?;
    let mut buffer = vec![0; RECOMMENDED_BUFFER_SIZE];
    let archive = ZipArchive::from_file(file, &mut buffer).map_err(corrupt)?;
    let mut entries = archive.entries(&mut buffer);
    while let Some(entry) = entries.next_entry().map_err(corrupt)? {
        target.start_entry()?;
        let path = Path::new(OsStr::from_bytes(entry.file_path().as_bytes())).to_path_buf();
        let dest = target.entry_path(&path)?;
        let mode = entry.mode();
        // Zip tools that do not support Unix modes store either no mode or a world-writable mode.
        let permissions = |usual: u32| match mode.permissions() {
            0 => usual,
            some => some & 0o755,
        };
        if entry.is_dir() {
            target.create_dir(&dest, permissions(0o755))?;
            continue;
        }
        let refuse = |reason: &str| {
            let path = path.display();
            FetchError::UnpackFailed(format!("its file {path} is {reason}"))
        };
        if entry.flags().is_encrypted() {
            return Err(refuse("encrypted"));
        }
        let content = archive.get_entry(entry.wayfinder()).map_err(corrupt)?;
        let packed: Box<dyn Read + '_> = match entry.compression_method() {
            CompressionMethod::STORE => Box::new(content.reader()),
            CompressionMethod::DEFLATE => Box::new(DeflateDecoder::new(content.reader())),
            _ => return Err(refuse("compressed with an unsupported method; use deflate")),
        };
        let packed = content.verifying_reader(packed);
        if mode.is_symlink() {
            let mut to = Vec::new();
            let read = packed.take(LINK_BYTES_MAX).read_to_end(&mut to);
            read.map_err(corrupt)?;
            target.symlink(&dest, Path::new(OsStr::from_bytes(&to)))?;
        } else {
            target.write_file(&dest, permissions(0o644), None, packed)?;
        }
    }
    Ok(())
}

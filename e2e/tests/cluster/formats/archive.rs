//! Unpacks `.tar.gz` archives of directories and files with short names. Trailing zeros of a file
//! are stored sparsely (GNU sparse format, one data region), since inflating them would take half a
//! minute.

use std::fs::{self, File, Permissions};
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use flate2::read::GzDecoder;
use harness::{TestError, TestResult};

/// The tar block size.
const BLOCK: usize = 512;

/// Unpacks an archive into a directory.
pub(super) fn unpack(archive: &Path, into: &Path) -> TestResult<()> {
    let mut tar = GzDecoder::new(File::open(archive)?);
    let mut head = [0; BLOCK];
    loop {
        tar.read_exact(&mut head)?;
        let name = text(&head[..100])?;
        if name.is_empty() {
            return Ok(());
        }
        let path = into.join(name);
        let size = usize::try_from(octal(&head[124..136])?)?;
        match head[156] {
            b'5' => fs::create_dir_all(&path)?,
            kind @ (b'0' | b'S') => {
                let mut contents = vec![0; size.next_multiple_of(BLOCK)];
                tar.read_exact(&mut contents)?;
                let mut file = File::create(&path)?;
                file.write_all(&contents[..size])?;
                if kind == b'S' {
                    file.set_len(octal(&head[483..495])?)?;
                }
            }
            kind => return Err(TestError::new(format!("{name}: an entry of kind {kind}"))),
        }
        let mode = u32::try_from(octal(&head[100..108])?)?;
        fs::set_permissions(&path, Permissions::from_mode(mode))?;
    }
}

fn text(field: &[u8]) -> TestResult<&str> {
    let end = field.iter().position(|byte| *byte == 0);
    Ok(std::str::from_utf8(&field[..end.unwrap_or(field.len())])?)
}

fn octal(field: &[u8]) -> TestResult<u64> {
    Ok(u64::from_str_radix(text(field)?.trim(), 8)?)
}

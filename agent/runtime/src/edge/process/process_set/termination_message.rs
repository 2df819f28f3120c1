//! Reads the termination message of a Pod's container, within the kubelet's limits.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::edge::files::output::instances::LogInstances;
use crate::edge::files::run::RunDir;
use crate::edge::files::segments::LogSegments;

/// How much of the end of the message file is reported.
const FILE_BYTES_MAX: u64 = 4_096;

/// How much of the end of the log is reported in place of a message.
const LOG_BYTES_MAX: u64 = 2_048;
const LOG_LINES_MAX: usize = 80;

/// Returns the message of the instance that has just exited. If it wrote none and `uses_log` is
/// set, returns the end of its log.
pub(super) fn read(dir: &RunDir, sandbox: &Path, name: &str, uses_log: bool) -> Option<String> {
    let written = File::open(dir.termination_message_file(name)).and_then(|file| {
        let end = file.metadata()?.len();
        read_range(&file, end.saturating_sub(FILE_BYTES_MAX), end)
    });
    let mut message = written.unwrap_or_default();
    if message.is_empty() && uses_log {
        message = log_tail(dir, sandbox, name).unwrap_or_default();
    }
    (!message.is_empty()).then(|| String::from_utf8_lossy(&message).into_owned())
}

/// Returns the end of the last instance's stdout, followed by the end of its stderr.
fn log_tail(dir: &RunDir, sandbox: &Path, name: &str) -> io::Result<Vec<u8>> {
    let last = LogInstances::new(dir.path(), name).read()?.pop();
    let Some((starts, ends)) = last.and_then(|last| Some((last.start, last.end?))) else {
        return Ok(Vec::new());
    };
    let logs = LogSegments::for_process(sandbox, dir.path(), name);
    let mut tail = Vec::new();
    let mut left = LOG_BYTES_MAX;
    for ((log, start), (segment, end)) in logs.iter().zip(starts).zip(ends).rev() {
        if let Some(file) = log.open(segment)? {
            let first = if start.0 == segment { start.1 } else { 0 };
            let part = read_range(&file, first.max(end.saturating_sub(left)), end)?;
            left -= part.len() as u64;
            tail = [part, tail].concat();
        }
    }
    let lines: Vec<&[u8]> = tail.split_inclusive(|byte| *byte == b'\n').collect();
    Ok(lines[lines.len().saturating_sub(LOG_LINES_MAX)..].concat())
}

fn read_range(file: &File, from: u64, to: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(to.saturating_sub(from)).unwrap_or(0)];
    let count = file.read_at(&mut bytes, from)?;
    bytes.truncate(count);
    Ok(bytes)
}

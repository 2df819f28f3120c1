//! Reads the text files in which `/proc` and cgroups show their counters.

use std::fs;
use std::path::Path;

/// Returns the value of a `name value` line.
pub fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        (words.next()? == name).then(|| words.next()?.parse().ok())?
    })
}

/// Reads a kernel file. One that cannot be read counts as empty.
pub fn read_or_empty(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

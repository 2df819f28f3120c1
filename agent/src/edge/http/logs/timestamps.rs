//! Prefixes log lines with timestamps from the time index (`files/time_index.rs`), at one-second
//! resolution.

use bytes::Bytes;
use jiff::Timestamp;

/// Adds timestamps to a chunk that starts at offset `from` of its segment. `at_line_start` says
/// whether the chunk starts a line, and is updated for the next chunk.
pub(super) fn prefix_lines(
    chunk: &[u8],
    mut from: u64,
    marks: &[(u32, u64)],
    at_line_start: &mut bool,
) -> Bytes {
    let mut out = Vec::with_capacity(chunk.len() * 2);
    for line in chunk.split_inclusive(|byte| *byte == b'\n') {
        if *at_line_start {
            let later = marks.partition_point(|(_, offset)| *offset <= from);
            let mark = marks.get(later.saturating_sub(1));
            let second = mark.map_or(0, |(second, _)| *second);
            let time = Timestamp::from_second(second.into()).unwrap_or_default();
            out.extend_from_slice(format!("{time} ").as_bytes());
        }
        out.extend_from_slice(line);
        from += line.len() as u64;
        *at_line_start = line.ends_with(b"\n");
    }
    out.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_has_the_time_of_its_first_byte() {
        const MARKS: [(u32, u64); 3] = [(0, 0), (60, 4), (120, 9)];
        for (chunk, from, begins, expected, then) in [
            (
                "one\ntwo\n",
                0,
                true,
                "1970-01-01T00:00:00Z one\n1970-01-01T00:01:00Z two\n",
                true,
            ),
            // "thr" was in the previous chunk, and "four" has no newline yet.
            ("ee\nfour", 7, false, "ee\n1970-01-01T00:02:00Z four", false),
            ("\n", 5, true, "1970-01-01T00:01:00Z \n", true),
            ("", 5, false, "", false),
        ] {
            let mut begins_line = begins;
            let timed = prefix_lines(chunk.as_bytes(), from, &MARKS, &mut begins_line);
            assert_eq!(timed, expected, "{chunk:?}");
            assert_eq!(begins_line, then, "{chunk:?}");
        }
        let mut begins_line = true;
        let timed = prefix_lines(b"x", 0, &[], &mut begins_line);
        assert_eq!(timed, "1970-01-01T00:00:00Z x", "without any mark");
    }
}

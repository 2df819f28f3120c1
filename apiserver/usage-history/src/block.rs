//! The encoding of one series' samples: about 7 bytes each.
//!
//! A row is a mask of the columns that differ from the previous row, and their differences, all as
//! varints. The first column is the time since the previous row. So the time and the allocations,
//! which rarely change, take no space.

use std::{array, iter};

use crate::sample::UsageSample;

const MIB: f64 = 1_048_576.0;
const MIB_MS: f64 = MIB / 1e3;

/// What 1 means in each of [`UsageSample::columns`]. Allocations rarely change, so they can be
/// exact for a single millisecond at no cost.
const UNITS: [f64; UsageSample::COLUMNS] = [1e-3, MIB, 1e-3, 1e-3, 1e-6, MIB_MS, 1e-3, MIB_MS];

/// The previous row, which the next one is relative to.
#[derive(Clone, Copy, Debug, Default)]
struct BlockState {
    at_s: i64,
    columns: [i64; 1 + UsageSample::COLUMNS],
}

impl BlockState {
    /// Advances by the first row of `bytes`, and returns the rest.
    fn read<'a>(&mut self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let (mask, mut rest) = postcard::take_from_bytes::<u16>(bytes).ok()?;
        for (bit, column) in self.columns.iter_mut().enumerate() {
            if mask & (1 << bit) != 0 {
                let difference;
                (difference, rest) = postcard::take_from_bytes(rest).ok()?;
                *column = column.wrapping_add(difference);
            }
        }
        self.at_s = self.at_s.wrapping_add(self.columns[0]);
        Some(rest)
    }
}

/// A block to which rows can be appended, in any order of time.
#[derive(Clone, Debug, Default)]
pub(crate) struct BlockWriter {
    pub(crate) bytes: Vec<u8>,
    last: BlockState,
}

impl BlockWriter {
    pub(crate) fn push(&mut self, at_s: i64, sample: &UsageSample) {
        let values = sample.columns();
        let columns = array::from_fn(|at| match at {
            0 => at_s.wrapping_sub(self.last.at_s),
            _ => (values[at - 1] / UNITS[at - 1]).round() as i64,
        });
        let last = std::mem::replace(&mut self.last, BlockState { at_s, columns }).columns;
        let changed = || (0..columns.len()).filter(|at| columns[*at] != last[*at]);
        append(&mut self.bytes, &changed().map(|at| 1 << at).sum::<u16>());
        for at in changed() {
            append(&mut self.bytes, &columns[at].wrapping_sub(last[at]));
        }
    }

    /// Appends rows that a writer in the same state has encoded.
    pub(crate) fn extend(&mut self, mut rows: &[u8]) {
        self.bytes.extend(rows);
        while let Some(rest) = self.last.read(rows) {
            rows = rest;
        }
    }
}

pub(crate) fn append(bytes: &mut Vec<u8>, value: &impl serde::Serialize) {
    postcard::to_extend(value, bytes).expect("writing to a Vec does not fail");
}

/// Returns the start in Unix seconds and the sample of each row.
pub(crate) fn rows(mut bytes: &[u8]) -> impl Iterator<Item = (i64, UsageSample)> {
    let mut state = BlockState::default();
    iter::from_fn(move || {
        bytes = state.read(bytes)?;
        let values = array::from_fn(|at| state.columns[at + 1] as f64 * UNITS[at]);
        Some((state.at_s, UsageSample::from_columns(values)))
    })
}

/// Sums the rows of these blocks into one row for each step that has any.
pub(crate) fn downsample(blocks: &[Vec<u8>], step_s: i64) -> Vec<u8> {
    let mut sums = std::collections::BTreeMap::<i64, UsageSample>::new();
    for (at_s, sample) in blocks.iter().flat_map(|block| rows(block)) {
        *sums.entry(floor(at_s, step_s)).or_default() += sample;
    }
    let mut writer = BlockWriter::default();
    sums.iter().for_each(|(at_s, sum)| writer.push(*at_s, sum));
    writer.bytes
}

/// Rounds a time down to a multiple of the step.
pub(crate) fn floor(at_s: i64, step_s: i64) -> i64 {
    at_s.saturating_sub(at_s.rem_euclid(step_s))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(cpu_s: f64) -> UsageSample {
        UsageSample::from_columns([cpu_s, 640.0 * MIB, 10.0, 10.0, 5.0, 1e4 * MIB, 0.0, 0.0])
    }

    #[test]
    fn rows_are_read_as_written_and_repeats_take_one_byte() {
        let written = [(100, 1.5), (110, 0.25), (90, 2e9), (100, 0.0), (110, 0.0)];
        let written = written.map(|(at_s, cpu_s)| (at_s, sample(cpu_s)));
        let mut writer = BlockWriter::default();
        written
            .iter()
            .for_each(|(at_s, one)| writer.push(*at_s, one));
        assert_eq!(rows(&writer.bytes).collect::<Vec<_>>(), written);
        let mut resumed = BlockWriter::default();
        resumed.extend(&writer.bytes);
        resumed.push(120, &sample(0.0));
        assert_eq!(resumed.bytes.len(), writer.bytes.len() + 1);
    }

    #[test]
    fn downsampling_keeps_the_integrals_and_the_gaps() {
        let mut writer = BlockWriter::default();
        for at_s in [0, 10, 50, 180] {
            writer.push(at_s, &sample(0.5));
        }
        let coarse = downsample(&[writer.bytes], 60);
        let expected = [(0, sample(0.5).scaled(3.0)), (180, sample(0.5))];
        assert_eq!(rows(&coarse).collect::<Vec<_>>(), expected);
    }
}

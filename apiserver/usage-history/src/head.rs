//! The newest samples, which are still in memory, and the journal frames that restore them.
//!
//! One frame holds the new rows of all series, so an interval costs a few writes to sled, and not
//! one for each series.

use std::collections::BTreeMap;

use crate::block::{self, BlockWriter};
use crate::sample::UsageInterval;
use crate::subject::{UsageKind, UsageScope, UsageSubject};

/// A series' number, its subject if no earlier frame has it, and its new rows.
type FrameEntry<'a> = (usize, Option<(UsageKind, &'a str)>, &'a [u8]);

/// The blocks of the current window of the finest tier.
#[derive(Debug, Default)]
pub(crate) struct UsageHead {
    series: BTreeMap<UsageSubject, HeadSeries>,
}

#[derive(Debug, Default)]
struct HeadSeries {
    number: usize,
    block: BlockWriter,
    /// How many bytes of the block are in frames.
    journaled: usize,
}

impl UsageHead {
    /// Adds the samples. Beyond `series_max`, only pools and as many users again get a series; returns
    /// false if a sample was left out for that.
    pub(crate) fn add(&mut self, interval: &UsageInterval, series_max: usize) -> bool {
        let mut is_complete = true;
        for (subject, sample) in &interval.samples {
            let allowed = series_max.saturating_mul(1 + usize::from(subject.kind.is_billed()));
            if let Some(series) = self.series.get_mut(subject) {
                series.block.push(interval.start_s, sample);
            } else if subject.kind.is_bounded() || self.series.len() < allowed {
                let mut series = HeadSeries {
                    number: self.series.len(),
                    ..HeadSeries::default()
                };
                series.block.push(interval.start_s, sample);
                self.series.insert(subject.clone(), series);
            } else {
                is_complete = false;
            }
        }
        is_complete
    }

    /// Returns the keys and blocks in the scope, in order.
    pub(crate) fn blocks(&self, scope: &UsageScope) -> impl Iterator<Item = (&str, &[u8])> {
        let first = UsageSubject {
            kind: scope.kind,
            key: scope.prefix.as_str().into(),
        };
        let within = self.series.range(first..).take_while(|(subject, _)| {
            subject.kind == scope.kind && subject.key.starts_with(&scope.prefix)
        });
        within.map(|(subject, series)| (&*subject.key, &series.block.bytes[..]))
    }

    /// Returns a frame with the rows that were added since the last one.
    pub(crate) fn take_frame(&mut self) -> Vec<u8> {
        let mut frame = Vec::new();
        for (subject, series) in &mut self.series {
            let rows = &series.block.bytes[series.journaled..];
            if !rows.is_empty() {
                let subject = (series.journaled == 0).then_some((subject.kind, &*subject.key));
                let entry: FrameEntry<'_> = (series.number, subject, rows);
                block::append(&mut frame, &entry);
                series.journaled = series.block.bytes.len();
            }
        }
        frame
    }

    /// Restores the head from its frames, joined in order. Returns `None` if they are malformed.
    pub(crate) fn replay(mut frames: &[u8]) -> Option<Self> {
        let mut numbered = BTreeMap::new();
        while !frames.is_empty() {
            let entry: FrameEntry<'_>;
            (entry, frames) = postcard::take_from_bytes(frames).ok()?;
            let (number, subject, rows) = entry;
            if let Some((kind, key)) = subject {
                let key = key.into();
                numbered.insert(number, (UsageSubject { kind, key }, HeadSeries::default()));
            }
            let (_, series) = numbered.get_mut(&number)?;
            series.block.extend(rows);
            (series.number, series.journaled) = (number, series.block.bytes.len());
        }
        let series = numbered.into_values().collect();
        Some(Self { series })
    }
}

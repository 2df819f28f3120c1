//! Tracks and describes the progress of a run's downloads.

/// The progress of one file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FetchStage {
    /// Not started yet.
    #[default]
    Queued,
    /// Being downloaded.
    Downloading {
        /// Bytes received.
        received: u64,
        /// Total size in bytes, if known.
        total: Option<u64>,
    },
    /// Being extracted.
    Unpacking,
    /// Complete and in the sandbox.
    Done,
}

/// The progress of all files of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FetchProgress(Vec<(String, FetchStage)>);

/// Byte counts are only shown for files of at least this size. Smaller files finish downloading too
/// quickly.
const SHOW_BYTES_MIN: u64 = 10_000_000;

impl FetchProgress {
    /// Creates a progress tracker for the named files, with every file queued.
    pub(crate) fn new(names: impl IntoIterator<Item = String>) -> Self {
        Self(
            names
                .into_iter()
                .map(|name| (name, FetchStage::Queued))
                .collect(),
        )
    }

    /// Records a file's progress.
    pub(crate) fn set(&mut self, index: usize, stage: FetchStage) {
        if let Some(file) = self.0.get_mut(index) {
            file.1 = stage;
        }
    }

    /// Returns each file's progress.
    pub(crate) fn stages(&self) -> impl Iterator<Item = FetchStage> {
        self.0.iter().map(|(_, stage)| *stage)
    }

    /// Describes the progress in text such as `fetching 12 of 59 files: flink-dist.jar, 84 of 200
    /// MB`.
    pub(crate) fn describe(&self) -> String {
        let is_done = |(_, stage): &&(String, FetchStage)| *stage == FetchStage::Done;
        let done = self.0.iter().filter(is_done).count();
        let all = self.0.len();
        let is_active = |stage: FetchStage| !matches!(stage, FetchStage::Done | FetchStage::Queued);
        let active = self.0.iter().find(|(_, stage)| is_active(*stage));
        let next = || self.0.iter().find(|file| !is_done(file));
        let Some((name, stage)) = active.or_else(next) else {
            return format!("fetched {all} files");
        };
        let verb = match stage {
            FetchStage::Unpacking => "unpacking",
            FetchStage::Queued | FetchStage::Downloading { .. } | FetchStage::Done => "fetching",
        };
        let count = match all {
            1 => String::new(),
            all => format!("{} of {all} files: ", done + 1),
        };
        format!("{verb} {count}{name}{}", describe_bytes(*stage))
    }
}

fn describe_bytes(stage: FetchStage) -> String {
    let mega = |bytes: u64| bytes / 1_000_000;
    match stage {
        FetchStage::Downloading {
            received,
            total: Some(total),
        } if total >= SHOW_BYTES_MIN => format!(", {} of {} MB", mega(received), mega(total)),
        FetchStage::Downloading {
            received,
            total: None,
        } if received >= SHOW_BYTES_MIN => {
            format!(", {} MB", mega(received))
        }
        FetchStage::Downloading { .. }
        | FetchStage::Queued
        | FetchStage::Unpacking
        | FetchStage::Done => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_names_the_file_and_the_bytes_received() {
        let comes = |received, total| FetchStage::Downloading { received, total };
        let waits = FetchStage::Queued;
        let there = FetchStage::Done;
        let large = comes(84_999_999, Some(200_000_000));
        for (stages, expected) in [
            (vec![waits], "fetching a"),
            (vec![large], "fetching a, 84 of 200 MB"),
            (vec![FetchStage::Unpacking], "unpacking a"),
            (
                vec![there, waits, large],
                "fetching 2 of 3 files: c, 84 of 200 MB",
            ),
            (
                vec![there, comes(5, Some(9)), waits],
                "fetching 2 of 3 files: b",
            ),
            (
                vec![comes(12_000_000, None), waits],
                "fetching 1 of 2 files: a, 12 MB",
            ),
            (vec![there, there], "fetched 2 files"),
        ] {
            let names = ["a", "b", "c"].map(str::to_owned);
            let mut progress = FetchProgress::new(names.into_iter().take(stages.len()));
            for (index, stage) in stages.iter().enumerate() {
                progress.set(index, *stage);
            }
            assert_eq!(progress.describe(), expected, "{stages:?}");
        }
    }
}

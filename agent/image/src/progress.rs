//! Describes the progress of an image pull.

use crate::fetch::progress::FetchStage;

/// Returns text such as `pulling busybox:1.36: 12 of 40 MB`, from each layer's size and progress.
pub(crate) fn describe(image: &str, layers: impl Iterator<Item = (u64, FetchStage)>) -> String {
    let mut received = 0_u64;
    let mut total = 0_u64;
    let mut is_unpacking = true;
    for (size, stage) in layers {
        let got = match stage {
            FetchStage::Queued => 0,
            FetchStage::Downloading { received: got, .. } => got.min(size),
            FetchStage::Unpacking | FetchStage::Done => size,
        };
        is_unpacking &= matches!(stage, FetchStage::Unpacking | FetchStage::Done);
        received = received.saturating_add(got);
        total = total.saturating_add(size);
    }
    let mega = |bytes: u64| bytes / 1_000_000;
    match mega(total) {
        _ if is_unpacking && total > 0 => format!("unpacking {image}"),
        0 => format!("pulling {image}"),
        all => format!("pulling {image}: {} of {all} MB", mega(received)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pull_progress_is_shown_in_megabytes() {
        let comes = |received| FetchStage::Downloading {
            received,
            total: None,
        };
        for (layers, expected) in [
            (vec![], "pulling a"),
            (vec![(900, FetchStage::Queued)], "pulling a"),
            (
                vec![
                    (30_000_000, comes(2_000_000)),
                    (10_000_000, FetchStage::Done),
                ],
                "pulling a: 12 of 40 MB",
            ),
            (
                vec![(30_000_000, FetchStage::Unpacking), (1, FetchStage::Done)],
                "unpacking a",
            ),
        ] {
            assert_eq!(describe("a", layers.into_iter()), expected);
        }
    }
}

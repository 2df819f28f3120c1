//! Draws series with block characters. Where nothing is known, a column is empty.

use jiff::Timestamp;
use stoa_usage_history::{UsageHistory, UsageSeries};

use super::history::{format_bytes, format_cores};

const BLOCKS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// Rows of a chart.
const HEIGHT: usize = 8;

/// Width of the labels of the vertical axis.
const LABEL_WIDTH: usize = 9;

type Points = [Option<f64>];

/// Returns the used amounts in one line. A full block is the most that was used or allocated.
pub(super) fn sparkline(used: &Points, allocated: &Points) -> String {
    let top = top(used, allocated);
    let block = |value: f64| BLOCKS[eighths(value, top, 1) - 1];
    used.iter().map(|value| value.map_or('·', block)).collect()
}

/// Returns the charts of CPU and memory.
pub(super) fn charts(history: &UsageHistory, series: &UsageSeries) -> String {
    let points = &series.points;
    let time = |at_s| {
        Timestamp::from_second(at_s)
            .unwrap_or_default()
            .strftime("%F %RZ")
            .to_string()
    };
    let since = time(history.since);
    let until = time(history.until);
    let width = points.cpu_used.len();
    let rest = width.saturating_sub(since.len()).max(until.len() + 2);
    let axis = format!(
        "{:>LABEL_WIDTH$} └{}\n{:LABEL_WIDTH$}  {since}{until:>rest$}",
        0,
        "─".repeat(width),
        ""
    );
    let uid = series
        .uid
        .as_ref()
        .map(|uid| format!(" (uid {uid})"))
        .unwrap_or_default();
    let step = stoa_manifests::duration::Span::from_secs(history.step.unsigned_abs());
    format!(
        "{}{uid}: █ used, ┄ allocated, {step} per column\n\nCPU\n{}{axis}\n\nMEMORY\n{}{axis}",
        series.name,
        plot(&points.cpu_used, &points.cpu_allocated, format_cores),
        plot(&points.memory_used, &points.memory_allocated, format_bytes),
    )
}

fn plot(used: &Points, allocated: &Points, format: fn(f64) -> String) -> String {
    let top = top(used, allocated);
    let line = |row: usize| {
        let cell = |(used, allocated): (&Option<f64>, &Option<f64>)| {
            let filled = used
                .map_or(0, |used| eighths(used, top, HEIGHT))
                .saturating_sub(row * 8);
            let is_in_row =
                |value: f64| value > 0.0 && (eighths(value, top, HEIGHT) - 1) / 8 == row;
            match filled {
                0 if allocated.is_some_and(is_in_row) => '┄',
                0 => ' ',
                _ => BLOCKS[filled.min(8) - 1],
            }
        };
        let cells: String = used.iter().zip(allocated).map(cell).collect();
        let (label, tick) = match (row + 1) % (HEIGHT / 2) {
            0 => (format(top * (row + 1) as f64 / HEIGHT as f64), '┤'),
            _ => (String::new(), '│'),
        };
        format!("{label:>LABEL_WIDTH$} {tick}{}\n", cells.trim_end())
    };
    (0..HEIGHT).rev().map(line).collect()
}

fn top(used: &Points, allocated: &Points) -> f64 {
    used.iter()
        .chain(allocated)
        .flatten()
        .copied()
        .fold(f64::MIN_POSITIVE, f64::max)
}

/// Returns a value's height in eighths of a row. It is at least 1, so that 0 differs from a gap.
fn eighths(value: f64, top: f64, rows: usize) -> usize {
    ((value / top * 8.0 * rows as f64).round() as usize).clamp(1, 8 * rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_differs_from_a_gap_and_the_allocation_sets_the_scale() {
        let used = [Some(0.0), None, Some(1.0), Some(0.3)];
        let allocated = [Some(2.0); 4];
        assert_eq!(sparkline(&used, &allocated), "▁·▄▁");
        assert_eq!(sparkline(&[Some(0.0)], &[]), "▁");
        let plot = plot(&used, &allocated, format_cores);
        let rows: Vec<_> = plot.lines().map(str::trim_start).collect();
        assert_eq!(
            rows,
            [
                "2000m ┤┄┄┄┄",
                "│",
                "│",
                "│",
                "1000m ┤  █",
                "│  █",
                "│  █▂",
                "│▁ ██"
            ]
        );
    }
}

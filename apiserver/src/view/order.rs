//! Encodes cells and names as bytes that sort by their meaning: empty cells first, then numbers,
//! then texts.

use jiff::Timestamp;
use serde_json::Value;
use stoa_manifests::duration::Span;
use stoa_manifests::resources::Milli;
use stoa_objects::registry::{Column, ColumnSource};

const EMPTY: u8 = 0;
const NUMBER: u8 = 1;
const TEXT: u8 = 2;

/// Only this much of a cell decides its order, which bounds the size of an index's entries.
const CELL_BYTES_MAX: usize = 64;

/// The computed columns whose cells are durations. Elsewhere, `5m` is a quantity.
const DURATION_COLUMNS: [&str; 2] = ["Duration", "Last Schedule"];

/// Appends a cell. A time sorts like the age that it is shown as: the latest first.
pub(super) fn push_cell(out: &mut Vec<u8>, column: &Column, cell: &Value) {
    let number = match cell {
        Value::Number(number) => number.as_f64(),
        Value::Bool(is_true) => Some(f64::from(*is_true)),
        Value::String(text) => parse_number(column, text),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    };
    match (number, cell.as_str()) {
        (Some(number), _) => {
            // Flipping the sign, and all bits of a negative float, makes the bits sort like floats.
            let flipped = if number < 0.0 { u64::MAX } else { 1 << 63 };
            out.push(NUMBER);
            out.extend(((number + 0.0).to_bits() ^ flipped).to_be_bytes());
        }
        (None, None | Some("" | "<none>")) => out.push(EMPTY),
        (None, Some(text)) => {
            out.push(TEXT);
            push_text(out, &text.as_bytes()[..text.len().min(CELL_BYTES_MAX)]);
        }
    }
}

fn parse_number(column: &Column, text: &str) -> Option<f64> {
    let is_duration = matches!(column.source, ColumnSource::Duration(_))
        || column.source == ColumnSource::Strategy && DURATION_COLUMNS.contains(&&*column.name);
    if column.type_ == "date" {
        // The later the time, the lower an age, and the more time is left until a deadline.
        let sign = if column.format == "deadline" {
            1.0
        } else {
            -1.0
        };
        Some(sign * text.parse::<Timestamp>().ok()?.as_duration().as_secs_f64())
    } else if is_duration {
        Some(text.parse::<Span>().ok()?.ms() as f64)
    } else if text.starts_with(|first: char| first.is_ascii_digit()) {
        Some(text.parse::<Milli>().ok()?.get() as f64 / 1_000.0)
    } else {
        None
    }
}

/// Appends a text in natural order: `web-9` before `web-10`, and in any ASCII case.
pub(super) fn push_text(out: &mut Vec<u8>, text: &[u8]) {
    for run in text.chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()) {
        if run[0].is_ascii_digit() {
            let zeros = run.iter().take_while(|digit| **digit == b'0').count();
            out.extend([b'0', u8::try_from(run.len() - zeros).unwrap_or(u8::MAX)]);
            out.extend(&run[zeros..]);
        } else {
            out.extend(run.iter().map(u8::to_ascii_lowercase));
        }
    }
    out.push(0);
}

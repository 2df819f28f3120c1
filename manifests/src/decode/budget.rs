//! Decoding on a server: within a budget of values, and with a bounded list of problems.

use serde_json::Value;

use super::yaml::PlainScalars;
use super::{DecodedManifests, ManifestProblem, check, parse_single, split, to_text};
use crate::value_budget::{PROBLEMS_MAX, TooManyValues, VALUES_MAX, ValueBudget, count};

/// What a document counts besides its content, because each has a parser.
const DOCUMENT_VALUES: usize = 10;

/// Like [`super::parse_value`], within a budget.
///
/// # Errors
/// Returns the first error.
pub fn parse_within(bytes: &[u8], budget: &mut ValueBudget) -> Result<Value, ManifestProblem> {
    parse_single(bytes, PlainScalars::Resolved, budget)
}

/// Decodes a file and [checks](check()) its documents. After [`PROBLEMS_MAX`] problems, one more says
/// that the others are omitted.
///
/// # Errors
/// The file exceeds the budget.
pub fn decode_within(
    bytes: &[u8],
    mut budget: ValueBudget,
) -> Result<DecodedManifests, TooManyValues> {
    let text = match to_text(bytes) {
        Ok(text) => text,
        Err(problem) => return Ok(problem.into()),
    };
    let parts = split::split(&text, budget.left() / DOCUMENT_VALUES + 1);
    budget.charge(parts.len() * DOCUMENT_VALUES)?;
    let mut decoded = DecodedManifests::default();
    for part in &parts {
        decoded.add_raw_document(part, &mut budget);
        budget.charge(0)?;
        truncate(&mut decoded.problems);
    }
    decoded.reject_duplicates();
    let mut checked = ValueBudget::new(VALUES_MAX);
    for document in &decoded.documents {
        checked.charge(count(&document.object))?;
        decoded.problems.extend(check(document));
        truncate(&mut decoded.problems);
    }
    let omitted = decoded
        .problems
        .get(PROBLEMS_MAX)
        .map(|first| ManifestProblem {
            path: String::new(),
            message: format!(
                "only {PROBLEMS_MAX} problems are listed; correct them to see the others"
            ),
            ..*first
        });
    decoded.problems.truncate(PROBLEMS_MAX);
    decoded.problems.sort();
    decoded.problems.extend(omitted);
    Ok(decoded)
}

/// Drops warnings first, so that an invalid file never looks valid.
fn truncate(problems: &mut Vec<ManifestProblem>) {
    if problems.len() > PROBLEMS_MAX {
        problems.sort_by_key(|problem| problem.warning);
        problems.truncate(PROBLEMS_MAX + 1);
    }
}

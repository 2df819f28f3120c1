//! Compares a page of `docs/reference/generated` with its generated text, and formats Markdown for it.

use std::fs;

use stoa_harness::{TestError, TestResult, host};

const UPDATE_ENV: &str = "STOA_UPDATE_DOCS";

/// Ends a page's introduction, which is written by hand.
const MARKER: &str =
    "<!-- The rest is generated: STOA_UPDATE_DOCS=1 cargo test --workspace reference:: -->\n";

/// Fails if the page's generated part differs from `current`, or rewrites it on request.
pub(crate) fn check(name: &str, current: &str) -> TestResult<()> {
    let path = host::repository_root()
        .join("docs/reference/generated")
        .join(name);
    let page = fs::read_to_string(&path)?;
    let (introduction, stored) = page
        .split_once(MARKER)
        .ok_or_else(|| TestError::new(format!("{name} lacks the line {MARKER}")))?;
    if stored == current {
        return Ok(());
    }
    if std::env::var_os(UPDATE_ENV).is_some() {
        return Ok(fs::write(path, [introduction, MARKER, current].concat())?);
    }
    let pairs = stored.lines().zip(current.lines());
    let equal = pairs.take_while(|(old, new)| old == new).count();
    let [old, new] = [stored, current].map(|text| text.lines().nth(equal).unwrap_or_default());
    Err(TestError::new(format!(
        "docs/reference/generated/{name} is stale: run this test with {UPDATE_ENV}=1\n- {old}\n+ {new}"
    )))
}

/// Returns the first lines of a table.
pub(crate) fn table_head(columns: &[&str]) -> String {
    format!("\n{}|{}\n", row(columns), "---|".repeat(columns.len()))
}

/// Returns one line of a table.
pub(crate) fn row(cells: &[&str]) -> String {
    let cells = cells.iter().map(|cell| prose(cell).replace('|', "\\|"));
    format!("| {} |\n", cells.collect::<Vec<_>>().join(" | "))
}

/// Joins the lines of a text, and escapes what Markdown would take for a tag, emphasis or math.
pub(crate) fn prose(text: &str) -> String {
    let (mut escaped, mut is_code) = (String::new(), false);
    for c in text
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
        .chars()
    {
        is_code ^= c == '`';
        if !is_code && matches!(c, '<' | '*' | '$') {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    escaped
}

/// Returns the text as a code span, unless it is empty.
pub(crate) fn code(text: &str) -> String {
    match text {
        "" => String::new(),
        text => format!("`{text}`"),
    }
}

//! kubectl's JSONPath. A [`JsonPathExpr`] selects values (printer columns), and a
//! [`JsonPathTemplate`] mixes paths with text (`get -o jsonpath=`, `wait --for=jsonpath=`).
//!
//! Supported: `.a.b`, `.a['b.c']`, `.a.b\.c`, `.a[0]`, `.a[-1]`, `.a[0:6:2]`, `.a[0,2]`, `.a[*]`,
//! `.a.*`, `..b`, `.a[?(@.n>1)].b`. A path that matches nothing is not an error.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use serde_json::Value;

mod lazy_list;
mod template;

pub use lazy_list::LazyList;
pub use template::JsonPathTemplate;

/// An index or a slice reaches outside its list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("index {index} is out of bounds for a list of length {length}")]
pub struct IndexOutOfBounds {
    index: i64,
    length: usize,
}

/// A parsed path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JsonPathExpr(Vec<JsonPathStep>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum JsonPathStep {
    Field(String),
    /// A quoted name: the field with exactly this name, or else the name read as a path. kubectl
    /// supports only the latter.
    Quoted(String, JsonPathExpr),
    /// A list index. Negative values count from the end.
    Index(i64),
    /// A list slice: start, end and step.
    Slice(Option<i64>, Option<i64>, usize),
    /// Every element of a list, every value of an object.
    All,
    /// Recursive descent: the value and all its descendants.
    Descend,
    /// The elements that satisfy a condition.
    Filter(JsonPathFilter),
    /// The matches of several steps, concatenated.
    Union(Vec<JsonPathStep>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum JsonPathFilter {
    Present(JsonPathExpr),
    Compared(JsonPathExpr, JsonPathComparison, FilterOperand),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum FilterOperand {
    Path(JsonPathExpr),
    Text(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JsonPathComparison {
    Equal,
    Unequal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// In matching order: `<=` must precede its prefix `<`.
const OPERATORS: [(&str, JsonPathComparison); 6] = [
    ("==", JsonPathComparison::Equal),
    ("!=", JsonPathComparison::Unequal),
    ("<=", JsonPathComparison::LessOrEqual),
    (">=", JsonPathComparison::GreaterOrEqual),
    ("<", JsonPathComparison::Less),
    (">", JsonPathComparison::Greater),
];

impl JsonPathExpr {
    /// Parses a path. Surrounding braces and a leading `$` or `@` are optional.
    ///
    /// # Errors
    /// Returns a message that describes the syntax error.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let inner = text.strip_prefix('{').and_then(|t| t.strip_suffix('}'));
        let inner = inner.unwrap_or(text).trim();
        let mut rest = inner.strip_prefix(['$', '@']).unwrap_or(inner);
        let mut steps = Vec::new();
        while !rest.is_empty() {
            rest = match rest.strip_prefix('[') {
                Some(after) => {
                    let end = find_top_level(after, |rest| rest.starts_with(']'));
                    let end = end.ok_or_else(|| format!("a `[` is not closed in {inner:?}"))?;
                    steps.push(parse_bracket(after[..end].trim())?);
                    &after[end + 1..]
                }
                None if rest.starts_with("..") => {
                    steps.push(JsonPathStep::Descend);
                    &rest[1..]
                }
                None => {
                    let (name, after) = split_field_name(rest.strip_prefix('.').unwrap_or(rest))?;
                    match name.as_str() {
                        // `.` alone is the value itself, and `.[0]` the same as `[0]`.
                        "" => {}
                        "*" => steps.push(JsonPathStep::All),
                        _ => steps.push(JsonPathStep::Field(name)),
                    }
                    after
                }
            };
        }
        Ok(Self(steps))
    }

    /// Returns the first match.
    #[must_use]
    pub fn first<'a>(&self, value: &'a Value) -> Option<&'a Value> {
        let mut first = None;
        let _stopped = walk(&self.0, value, &mut |found| {
            first = Some(found);
            ControlFlow::Break(())
        });
        first
    }

    /// Returns all matches.
    #[must_use]
    pub fn all<'a>(&self, value: &'a Value) -> Vec<&'a Value> {
        let mut all = Vec::new();
        let _to_the_end = walk(&self.0, value, &mut |found| {
            all.push(found);
            ControlFlow::Continue(())
        });
        all
    }

    /// Checks the indexes, as kubectl does before it prints a result.
    ///
    /// # Errors
    /// Returns the first index that is outside an existing list.
    pub fn check_bounds(&self, value: &Value) -> Result<(), IndexOutOfBounds> {
        for (at, step) in self.0.iter().enumerate() {
            let inputs = Self(self.0[..at].to_vec()).all(value);
            for list in inputs.into_iter().filter_map(Value::as_array) {
                if let Some(index) = step.index_outside(list) {
                    let length = list.len();
                    return Err(IndexOutOfBounds { index, length });
                }
            }
        }
        Ok(())
    }

    fn may_read(&self, field: &str) -> bool {
        self.0.first().is_none_or(|step| step.may_read(field))
    }
}

impl JsonPathStep {
    fn may_read(&self, field: &str) -> bool {
        match self {
            Self::Field(name) => name == field,
            Self::Quoted(name, path) => name == field || path.may_read(field),
            Self::Union(steps) => steps.iter().any(|step| step.may_read(field)),
            Self::All | Self::Descend | Self::Filter(_) => true,
            Self::Index(_) | Self::Slice(..) => false,
        }
    }

    fn index_outside(&self, list: &[Value]) -> Option<i64> {
        let reaches = |n: i64, end| resolve_index(n, list).is_none_or(|index| index >= end);
        match self {
            Self::Index(n) => reaches(*n, list.len()).then_some(*n),
            Self::Slice(from, to, _) => {
                let mut bounds = from.iter().chain(to).copied();
                bounds.find(|n| reaches(*n, list.len() + 1))
            }
            Self::Union(steps) => steps.iter().find_map(|step| step.index_outside(list)),
            Self::Field(_) | Self::Quoted(..) | Self::All | Self::Descend | Self::Filter(_) => None,
        }
    }
}

/// Calls `visit` for each match until it breaks.
fn walk<'a>(
    steps: &[JsonPathStep],
    value: &'a Value,
    visit: &mut dyn FnMut(&'a Value) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let Some((step, rest)) = steps.split_first() else {
        return visit(value);
    };
    match step {
        JsonPathStep::Field(name) => match value.get(name) {
            Some(field) => walk(rest, field, visit),
            None => ControlFlow::Continue(()),
        },
        JsonPathStep::Quoted(name, path) => match value.get(name) {
            Some(field) => walk(rest, field, visit),
            None => walk(&path.0, value, &mut |found| walk(rest, found, visit)),
        },
        JsonPathStep::Index(n) => match value
            .as_array()
            .and_then(|list| list.get(resolve_index(*n, list)?))
        {
            Some(element) => walk(rest, element, visit),
            None => ControlFlow::Continue(()),
        },
        JsonPathStep::Slice(from, to, by) => clamped_slice(value, *from, *to)
            .iter()
            .step_by(*by)
            .try_for_each(|element| walk(rest, element, visit)),
        JsonPathStep::All => elements(value).try_for_each(|element| walk(rest, element, visit)),
        JsonPathStep::Descend => {
            walk(rest, value, visit)?;
            elements(value).try_for_each(|element| walk(steps, element, visit))
        }
        JsonPathStep::Filter(condition) => elements(value)
            .filter(|element| condition.matches(element))
            .try_for_each(|element| walk(rest, element, visit)),
        JsonPathStep::Union(several) => several.iter().try_for_each(|one| {
            let one = std::slice::from_ref(one);
            walk(one, value, &mut |found| walk(rest, found, visit))
        }),
    }
}

/// Resolves a possibly negative index. Returns `None` if it is before the start.
fn resolve_index(n: i64, list: &[Value]) -> Option<usize> {
    let index = usize::try_from(n.unsigned_abs()).ok()?;
    if n < 0 {
        list.len().checked_sub(index)
    } else {
        Some(index)
    }
}

/// Returns a slice of a list, clamping the bounds.
fn clamped_slice(value: &Value, from: Option<i64>, to: Option<i64>) -> &[Value] {
    let list = value.as_array().map_or(&[][..], Vec::as_slice);
    let bound = |n: i64| resolve_index(n, list).unwrap_or(0).min(list.len());
    let from = from.map_or(0, bound);
    let to = to.map_or(list.len(), bound);
    list.get(from..to).unwrap_or_default()
}

fn elements(value: &Value) -> Box<dyn Iterator<Item = &Value> + '_> {
    match value {
        Value::Array(list) => Box::new(list.iter()),
        Value::Object(map) => Box::new(map.values()),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            Box::new(std::iter::empty())
        }
    }
}

impl JsonPathFilter {
    /// A comparison with a missing value is always false, even for `!=`.
    fn matches(&self, element: &Value) -> bool {
        match self {
            Self::Present(path) => path.first(element).is_some(),
            Self::Compared(left, relation, right) => {
                let left = left.first(element).map(unquoted_text);
                let right = match right {
                    FilterOperand::Path(path) => path.first(element).map(unquoted_text),
                    FilterOperand::Text(text) => Some(text.clone()),
                };
                let both = left.zip(right);
                both.is_some_and(|(left, right)| relation.evaluate(&left, &right))
            }
        }
    }
}

impl JsonPathComparison {
    /// Equality compares text. Ordering is numeric if both sides are numbers.
    fn evaluate(self, left: &str, right: &str) -> bool {
        let order = || match (left.parse::<f64>(), right.parse::<f64>()) {
            (Ok(left), Ok(right)) => left.partial_cmp(&right),
            _ => Some(left.cmp(right)),
        };
        match self {
            Self::Equal => left == right,
            Self::Unequal => left != right,
            Self::Less => order().is_some_and(Ordering::is_lt),
            Self::LessOrEqual => order().is_some_and(Ordering::is_le),
            Self::Greater => order().is_some_and(Ordering::is_gt),
            Self::GreaterOrEqual => order().is_some_and(Ordering::is_ge),
        }
    }
}

/// Formats a string without quotes, and anything else as JSON.
fn unquoted_text(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

/// Finds the first position outside quotes and brackets at which `wanted` matches the remaining
/// text.
fn find_top_level(text: &str, wanted: impl Fn(&str) -> bool) -> Option<usize> {
    let mut quote = None;
    let mut depth = 0_usize;
    let mut escaped = false;
    for (at, c) in text.char_indices() {
        if std::mem::take(&mut escaped) {
            continue;
        }
        if quote.is_none() && depth == 0 && wanted(&text[at..]) {
            return Some(at);
        }
        match (quote, c) {
            (_, '\\') => escaped = true,
            (Some(open), _) if open == c => quote = None,
            (Some(_), _) => {}
            (None, '"' | '\'') => quote = Some(c),
            (None, '[' | '(') => depth += 1,
            (None, ']' | ')') => depth = depth.saturating_sub(1),
            (None, _) => {}
        }
    }
    None
}

/// Splits off a field name at the next `.` or `[`. `\.` is a literal dot.
fn split_field_name(text: &str) -> Result<(String, &str), String> {
    let mut name = String::new();
    let mut escaped = false;
    for (at, c) in text.char_indices() {
        match c {
            _ if escaped => {
                name.push(c);
                escaped = false;
            }
            '\\' => escaped = true,
            '.' | '[' => return Ok((name, &text[at..])),
            ' ' | ']' | '{' | '}' => {
                return Err(format!("unexpected {c:?} in the path {text:?}"));
            }
            _ => name.push(c),
        }
    }
    Ok((name, ""))
}

/// Parses the text between `[` and `]`.
fn parse_bracket(text: &str) -> Result<JsonPathStep, String> {
    if let Some(filter) = text.strip_prefix("?(") {
        let inside = filter.strip_suffix(')');
        return parse_filter(inside.ok_or_else(|| format!("a `(` is not closed in {text:?}"))?);
    }
    if let Some(comma) = find_top_level(text, |rest| rest.starts_with(',')) {
        let first = &text[..comma];
        let second = &text[comma + 1..];
        let both = [parse_bracket(first.trim())?, parse_bracket(second.trim())?];
        return Ok(JsonPathStep::Union(both.into()));
    }
    if text == "*" {
        return Ok(JsonPathStep::All);
    }
    if let Some(name) = unquote(text) {
        return Ok(quoted_step(name));
    }
    if text.contains(':') {
        return parse_slice(text);
    }
    let index = text.parse().map(JsonPathStep::Index);
    index.map_err(|_odd| format!("{text:?} is not an index; field names must be quoted"))
}

fn quoted_step(name: &str) -> JsonPathStep {
    let is_path = name.contains(['.', '\\']);
    match JsonPathExpr::parse(&format!(".{name}")) {
        Ok(path) if is_path => JsonPathStep::Quoted(name.to_owned(), path),
        // Without a dot or backslash, both readings give the same name.
        Ok(_) | Err(_) => JsonPathStep::Field(name.to_owned()),
    }
}

fn unquote(text: &str) -> Option<&str> {
    let within = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
    within('\'').or_else(|| within('"'))
}

/// `1:3`, `:2`, `-2:`, `0:9:2`.
fn parse_slice(text: &str) -> Result<JsonPathStep, String> {
    let wrong = || format!("{text:?} is not a valid slice: write from:to, or from:to:step");
    let bounds = text.split(':').map(|bound| match bound.trim() {
        "" => Ok(None),
        digits => digits.parse().map(Some).map_err(|_odd| wrong()),
    });
    let bounds: Vec<Option<i64>> = bounds.collect::<Result<_, _>>()?;
    let step = |n: i64| usize::try_from(n).ok().filter(|n| *n > 0).ok_or_else(wrong);
    match bounds[..] {
        [from, to] => Ok(JsonPathStep::Slice(from, to, 1)),
        [from, to, by] => Ok(JsonPathStep::Slice(from, to, step(by.unwrap_or(1))?)),
        _ => Err(wrong()),
    }
}

/// Parses the filter between `?(` and `)`: an existence test or a comparison.
fn parse_filter(text: &str) -> Result<JsonPathStep, String> {
    let sign_at = |rest: &str| OPERATORS.iter().find(|(sign, _)| rest.starts_with(sign));
    let Some(at) = find_top_level(text, |rest| sign_at(rest).is_some()) else {
        return Ok(JsonPathStep::Filter(JsonPathFilter::Present(
            JsonPathExpr::parse(text)?,
        )));
    };
    let (sign, relation) = sign_at(&text[at..]).ok_or("no comparison")?;
    let left = JsonPathExpr::parse(&text[..at])?;
    let right = text[at + sign.len()..].trim();
    let right = if right.starts_with(['@', '$']) {
        FilterOperand::Path(JsonPathExpr::parse(right)?)
    } else {
        FilterOperand::Text(unquote(right).unwrap_or(right).to_owned())
    };
    Ok(JsonPathStep::Filter(JsonPathFilter::Compared(
        left, *relation, right,
    )))
}

#[cfg(test)]
mod tests;

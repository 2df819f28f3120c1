//! Decodes YAML and JSON manifests, reporting every problem with its document, line and field path.
//!
//! A file is first split at its `---` lines, which YAML allows nowhere else in column 0, and each
//! document is parsed separately. An invalid document therefore hides neither valid ones nor other
//! errors.

mod booleans;
mod budget;
mod check;
mod hint;
mod plain_scalars;
mod source;
mod split;
mod string_maps;
mod yaml;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use serde_json::Value;
use serde_saphyr::budget::BudgetBreach;
use serde_saphyr::path_map::PathMap;

pub use budget::{decode_within, parse_within};
pub use check::{check, closest_name};
pub use source::ManifestSource;
pub use yaml::{STACK_BYTES_MIN, to_yaml};

use crate::text;
use crate::value_budget::{MAP_VALUES, ValueBudget};
use split::RawYamlDocument;
use yaml::PlainScalars;

/// Maximum document size. Servers accept only far smaller objects; this limit bounds the parsing
/// work.
pub(crate) const DOCUMENT_BYTES_MAX: usize = 16 << 20;

/// Maximum values by which aliases may make a user's file larger than any other of its length.
const FILE_EXPANSION_MAX: usize = 1_000_000;

/// No valid `apiVersion` or `kind` is longer.
const TYPE_BYTES_MAX: usize = 317;

/// The result of decoding a file.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DecodedManifests {
    /// The valid objects, in file order.
    pub documents: Vec<ManifestDocument>,
    /// All errors and warnings, ordered by document and line.
    pub problems: Vec<ManifestProblem>,
}

/// One object from a file. Each item of a `List` is a separate object.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ManifestDocument {
    /// 1-based index of the document in its file.
    pub index: usize,
    /// 1-based line at which the object starts.
    pub line: usize,
    /// The object.
    pub object: Value,
    /// Where its fields are written.
    pub source: ManifestSource,
}

/// An error or warning in a document.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ManifestProblem {
    /// 1-based index of the document in its file.
    pub document: usize,
    /// 1-based line in the file.
    pub line: usize,
    /// Path of the field within the object. Empty for the whole object.
    pub path: String,
    /// What is wrong and how to fix it.
    pub message: String,
    /// True for a warning, which leaves the object valid.
    pub warning: bool,
    /// True for a field that the schema lacks, which the user may choose to drop.
    pub is_unknown_field: bool,
}

impl ManifestDocument {
    /// Returns the line of a field, or of its closest ancestor that is present.
    #[must_use]
    pub fn line_of(&self, path: &str) -> usize {
        self.source.line_of(path).unwrap_or(self.line)
    }

    fn str_at(&self, path: &[&str]) -> &str {
        let value = path
            .iter()
            .try_fold(&self.object, |value, name| value.get(name));
        value.and_then(Value::as_str).unwrap_or_default()
    }

    fn is_named(&self) -> bool {
        let names = ["name", "generateName"];
        names
            .iter()
            .any(|name| !self.str_at(&["metadata", name]).is_empty())
    }

    fn problem(&self, path: &str, message: String) -> ManifestProblem {
        let line = self.line_of(path);
        ManifestProblem {
            document: self.index,
            line,
            path: path.to_owned(),
            message,
            warning: false,
            is_unknown_field: false,
        }
    }
}

impl fmt::Display for ManifestProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "document {}, line {}: ", self.document, self.line)?;
        if !self.path.is_empty() {
            write!(f, "{}: ", self.path)?;
        }
        f.write_str(&self.message)
    }
}

impl std::error::Error for ManifestProblem {}

impl From<ManifestProblem> for DecodedManifests {
    fn from(problem: ManifestProblem) -> Self {
        Self {
            documents: Vec::new(),
            problems: vec![problem],
        }
    }
}

/// Reads a file of YAML or JSON documents.
#[must_use]
pub fn decode(bytes: &[u8]) -> DecodedManifests {
    let text = match to_text(bytes) {
        Ok(text) => text,
        Err(problem) => return problem.into(),
    };
    let mut decoded = DecodedManifests::default();
    let mut budget = file_budget(bytes);
    for part in split::split(&text, usize::MAX) {
        decoded.add_raw_document(&part, &mut budget);
        if budget.is_exceeded() {
            break;
        }
    }
    decoded.reject_duplicates();
    decoded.problems.sort();
    decoded
}

/// Counts the documents of a file without parsing them. A list counts as one.
#[must_use]
pub fn count_documents(bytes: &[u8]) -> usize {
    text::decode_lines(bytes).map_or(0, |text| split::split(&text, usize::MAX).len())
}

/// Reads the documents of a file, whatever their shape, with the scalars of [`parse_verbatim`]. Omits
/// those with a syntax error, which [`decode`] reports.
#[must_use]
pub fn untyped_documents(bytes: &[u8]) -> Vec<ManifestDocument> {
    let text = text::decode_lines(bytes).unwrap_or_default();
    let mut budget = file_budget(bytes);
    split::split(&text, usize::MAX)
        .iter()
        .filter_map(|part| part.parse(PlainScalars::Verbatim, &mut budget).ok())
        .map(|(document, _warnings)| document)
        .collect()
}

/// Parses one YAML or JSON document of any shape. A document with only comments is null. Errors
/// never quote values, because a patch may be for a Secret.
///
/// # Errors
/// Returns the first error, or the line at which a second document starts.
pub fn parse_value(bytes: &[u8]) -> Result<Value, ManifestProblem> {
    parse_single(bytes, PlainScalars::Resolved, &mut file_budget(bytes))
}

/// Like [`parse_value`], but every scalar other than null, `true` and `false` is the string that was
/// typed: `1.10` does not become `1.1`, nor `0755` the number 493.
///
/// # Errors
/// As for [`parse_value`].
pub fn parse_verbatim(bytes: &[u8]) -> Result<Value, ManifestProblem> {
    parse_single(bytes, PlainScalars::Verbatim, &mut file_budget(bytes))
}

fn parse_single(
    bytes: &[u8],
    scalars: PlainScalars,
    budget: &mut ValueBudget,
) -> Result<Value, ManifestProblem> {
    match &split::split(&to_text(bytes)?, 2)[..] {
        [] => Ok(Value::Null),
        [only] => Ok(only.parse(scalars, budget)?.0.object),
        [_, second, ..] => {
            let message = "a second document starts here, but only one is expected";
            Err(second.problem(second.line, message.to_owned()))
        }
    }
}

fn file_budget(bytes: &[u8]) -> ValueBudget {
    ValueBudget::new(FILE_EXPANSION_MAX + MAP_VALUES * bytes.len())
}

fn to_text(bytes: &[u8]) -> Result<Cow<'_, str>, ManifestProblem> {
    text::decode_lines(bytes).map_err(|error| {
        let replaced = String::from_utf8_lossy(bytes);
        let up_to_error: String = replaced.split_inclusive('\n').take(error.line).collect();
        ManifestProblem {
            document: split::split(&up_to_error, usize::MAX).len().max(1),
            line: error.line,
            message: format!("column {} has {}", error.column, error.problem),
            ..ManifestProblem::default()
        }
    })
}

impl RawYamlDocument<'_> {
    /// Returns the document and its warnings, or its first error.
    fn parse(
        &self,
        scalars: PlainScalars,
        budget: &mut ValueBudget,
    ) -> Result<(ManifestDocument, Vec<ManifestProblem>), ManifestProblem> {
        let (mut object, locations) = self.read(scalars, budget)?;
        let source = ManifestSource::new(self.text, self.line, locations);
        let line = self.value_line();
        let warnings = plain_scalars::correct(&mut object, &source, scalars)
            .into_iter()
            .map(|warning| ManifestProblem {
                path: warning.path,
                warning: true,
                ..self.problem(warning.line.unwrap_or(line), warning.message)
            });
        let document = ManifestDocument {
            index: self.index,
            line,
            object,
            source,
        };
        Ok((document, warnings.collect()))
    }

    fn read(
        &self,
        scalars: PlainScalars,
        budget: &mut ValueBudget,
    ) -> Result<(Value, Option<PathMap>), ManifestProblem> {
        if self.text.len() > DOCUMENT_BYTES_MAX {
            let max = DOCUMENT_BYTES_MAX >> 20;
            return Err(self.problem(self.line, format!("is larger than the limit of {max} MiB")));
        }
        yaml::read(self.text, scalars, budget).map_err(|error| {
            // The library's other limits follow from the budget.
            let breach = error.cause.budget_breach();
            let is_spent = !matches!(breach, None | Some(BudgetBreach::Depth { .. }));
            if let Err(excess) = budget.charge(if is_spent { usize::MAX } else { 0 }) {
                let message = format!("with its aliases expanded, the file {excess}");
                return self.problem(self.line, message);
            }
            let hint = hint::explain(self.text, *error);
            ManifestProblem {
                path: hint.path,
                ..self.problem(self.line + hint.line.saturating_sub(1), hint.message)
            }
        })
    }

    fn problem(&self, line: usize, message: String) -> ManifestProblem {
        ManifestProblem {
            document: self.index,
            line,
            message,
            ..ManifestProblem::default()
        }
    }
}

impl DecodedManifests {
    fn add_raw_document(&mut self, part: &RawYamlDocument<'_>, budget: &mut ValueBudget) {
        match part.parse(PlainScalars::Resolved, budget) {
            Ok((document, warnings)) => {
                self.problems.extend(warnings);
                self.expand_lists(document, &Value::Null);
            }
            Err(problem) => self.problems.push(problem),
        }
    }

    /// Expands a list into its items. As in the API, items of a typed list (`TaskList`) may omit
    /// their type. `list` is the rest of the list that has this document as an item, or null.
    fn expand_lists(&mut self, mut document: ManifestDocument, list: &Value) {
        if document.object.is_null() {
            return;
        }
        let Some(items) = take_items(&mut document) else {
            inherit_type(&mut document.object, list);
            self.add_document(document);
            return;
        };
        for (position, object) in items.into_iter().enumerate() {
            let source = document.source.item(position);
            let item = ManifestDocument {
                index: document.index,
                line: source.line().unwrap_or(document.line),
                object,
                source,
            };
            self.expand_lists(item, &document.object);
        }
    }

    /// Keeps a document that has an apiVersion, a kind and a name, and reports any other.
    fn add_document(&mut self, document: ManifestDocument) {
        let before = self.problems.len();
        if !document.object.is_object() {
            let what =
                "is not an object; a manifest has the fields apiVersion, kind, metadata and spec";
            self.problems.push(document.problem("", what.to_owned()));
            return;
        }
        for (name, example) in [("apiVersion", "stoa.dev/v1"), ("kind", "Task")] {
            if document.str_at(&[name]).is_empty() {
                let message = format!("Required value: write for example {name}: {example}");
                self.problems.push(document.problem(name, message));
            }
        }
        if !document.is_named() {
            let message = "Required value: an object needs a name, a non-empty string";
            self.problems
                .push(document.problem("metadata.name", message.to_owned()));
        }
        if self.problems.len() == before {
            self.documents.push(document);
        }
    }

    /// Reports a document that defines the same object as an earlier one, which is ambiguous.
    fn reject_duplicates(&mut self) {
        let mut first: BTreeMap<[String; 4], (usize, usize)> = BTreeMap::new();
        let mut problems = Vec::new();
        self.documents.retain(|document| {
            let name = document.str_at(&["metadata", "name"]);
            let position = (document.index, document.line);
            if name.is_empty() {
                return true;
            }
            let Some((index, line)) = first.get(&identity(document)) else {
                first.insert(identity(document), position);
                return true;
            };
            let kind = document.str_at(&["kind"]);
            let message = format!(
                "{kind} {name:?} is written twice in this file, first in document {index}, line {line}"
            );
            problems.push(document.problem("metadata.name", message));
            false
        });
        self.problems.append(&mut problems);
    }
}

/// Takes the items out of a list. Lists have no name, which distinguishes them from objects whose
/// kind ends in `List`.
fn take_items(document: &mut ManifestDocument) -> Option<Vec<Value>> {
    if !document.str_at(&["kind"]).ends_with("List") || document.is_named() {
        return None;
    }
    match document.object.get_mut("items")? {
        Value::Array(items) => Some(std::mem::take(items)),
        // Go writes an empty list as null.
        Value::Null => Some(Vec::new()),
        Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Object(_) => None,
    }
}

/// Fills in an item's missing kind and apiVersion from its typed list. A plain `List` provides
/// neither.
fn inherit_type(item: &mut Value, list: &Value) {
    let copied = |field: &str| {
        list[field]
            .as_str()
            .filter(|text| text.len() <= TYPE_BYTES_MAX)
    };
    let kind = copied("kind").and_then(|kind| kind.strip_suffix("List"));
    let Some(kind) = kind.filter(|kind| !kind.is_empty()) else {
        return;
    };
    let Some(fields) = item.as_object_mut() else {
        return;
    };
    for (field, value) in [
        ("kind", Value::from(kind)),
        ("apiVersion", Value::from(copied("apiVersion"))),
    ] {
        let slot = fields.entry(field).or_insert(Value::Null);
        if slot.is_null() {
            *slot = value;
        }
    }
}

fn identity(document: &ManifestDocument) -> [String; 4] {
    let group = document
        .str_at(&["apiVersion"])
        .rsplit_once('/')
        .map_or("", |(group, _)| group);
    let namespace = match document.str_at(&["metadata", "namespace"]) {
        "" => "default",
        other => other,
    };
    let kind = document.str_at(&["kind"]);
    [
        group,
        kind,
        namespace,
        document.str_at(&["metadata", "name"]),
    ]
    .map(str::to_owned)
}

#[cfg(test)]
mod tests;

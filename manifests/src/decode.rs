//! Decodes YAML and JSON manifests, reporting every problem with its document, line and field path.
//!
//! All conversion from bytes to text happens here: [`decode`] for manifests, [`parse_value`] for a
//! single document such as a request body or a patch, [`to_text`] for other text, and [`to_utf8`]
//! for callers with their own parser.
//!
//! A file is first split at its `---` lines, which YAML allows nowhere else in column 0, and each
//! document is parsed separately. An invalid document therefore hides neither valid ones nor other
//! errors.

mod booleans;
mod budget;
mod check;
mod emit;
mod encoding;
mod frame;
mod hint;
mod node;
mod scalar;
mod split;
mod string_maps;
mod tree;

use std::collections::BTreeMap;
use std::fmt;

use serde_json::Value;

pub use budget::{decode_within, parse_within};
pub use check::{check, closest_name};
pub use emit::to_yaml;
pub use encoding::to_utf8;

use crate::value_budget::ValueBudget;
use node::{YamlNode, YamlNodeKind};
use scalar::PlainScalars;
use tree::YamlDiagnostic;

/// Maximum document size. Servers accept only far smaller objects; this limit bounds the parsing
/// work.
pub(crate) const DOCUMENT_BYTES_MAX: usize = 16 << 20;

/// Maximum nodes that alias expansion may add to all documents of a file.
const FILE_EXPANSION_MAX: usize = 1_000_000;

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
    /// Line of each field by its path, e.g. `spec.tasks[0].name`.
    pub lines: BTreeMap<String, usize>,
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
        let mut path = path;
        loop {
            if let Some(line) = self.lines.get(path) {
                return *line;
            }
            let Some(end) = path.rfind(['.', '[']) else {
                return self.line;
            };
            path = &path[..end];
        }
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

/// Reads a file of YAML or JSON documents.
#[must_use]
pub fn decode(bytes: &[u8]) -> DecodedManifests {
    let mut decoded = DecodedManifests::default();
    let mut expanded = 0;
    for part in split::split(&encoding::normalize(bytes), usize::MAX) {
        if expanded > FILE_EXPANSION_MAX {
            decoded.problems.push(part.problem(YamlDiagnostic {
                line: part.line,
                message: format!(
                    "aliases have added more than {FILE_EXPANSION_MAX} values; split the file here"
                ),
                ..YamlDiagnostic::default()
            }));
            break;
        }
        expanded += decoded.add_raw_document(&part, &mut ValueBudget::default());
    }
    decoded.reject_duplicates();
    decoded.problems.sort();
    decoded
}

/// Reads the documents of a file, whatever their shape, with the scalars of [`parse_verbatim`]. Omits
/// those with a syntax error, which [`decode`] reports.
#[must_use]
pub fn untyped_documents(bytes: &[u8]) -> Vec<ManifestDocument> {
    let mut documents = Vec::new();
    for part in split::split(&encoding::normalize(bytes), usize::MAX) {
        let read = tree::parse(
            &part,
            true,
            PlainScalars::Verbatim,
            &mut ValueBudget::default(),
        );
        if read.diagnostics.iter().all(|diagnostic| diagnostic.warning) {
            documents.extend(read.roots.iter().map(|root| document(&part, root)));
        }
    }
    documents
}

/// Parses one YAML or JSON document of any shape. A document with only comments is null. Errors
/// never quote values, because a patch may be for a Secret.
///
/// # Errors
/// Returns the first error, or the line at which a second document starts.
pub fn parse_value(bytes: &[u8]) -> Result<Value, ManifestProblem> {
    parse_single(bytes, PlainScalars::Resolved, &mut ValueBudget::default())
}

/// Like [`parse_value`], but every scalar other than null, `true` and `false` is the string that was
/// typed: `1.10` does not become `1.1`, nor `0755` the number 493.
///
/// # Errors
/// As for [`parse_value`].
pub fn parse_verbatim(bytes: &[u8]) -> Result<Value, ManifestProblem> {
    parse_single(bytes, PlainScalars::Verbatim, &mut ValueBudget::default())
}

fn parse_single(
    bytes: &[u8],
    scalars: PlainScalars,
    budget: &mut ValueBudget,
) -> Result<Value, ManifestProblem> {
    let text = encoding::normalize(bytes);
    let parts = split::split(&text, 2);
    if let Some(second) = parts.get(1) {
        let message = "a second document starts here, but only one is expected".to_owned();
        return Err(second.problem(YamlDiagnostic {
            line: second.line,
            message,
            ..YamlDiagnostic::default()
        }));
    }
    let Some(part) = parts.first() else {
        return Ok(Value::Null);
    };
    let read = tree::parse(part, true, scalars, budget);
    match read
        .diagnostics
        .into_iter()
        .find(|diagnostic| !diagnostic.warning)
    {
        Some(diagnostic) => Err(part.problem(diagnostic)),
        None => Ok(read.roots.first().map_or(Value::Null, YamlNode::to_value)),
    }
}

/// Decodes bytes to text with `\n` line endings, for callers with their own syntax.
///
/// # Errors
/// The bytes are not valid text. The error says where and why.
pub fn to_text(bytes: &[u8]) -> Result<String, ManifestProblem> {
    let bytes = encoding::normalize(bytes);
    let text = hint::validate_text(&bytes).map(str::to_owned);
    text.map_err(|cause| ManifestProblem {
        document: 1,
        line: cause.line,
        message: cause.message,
        ..ManifestProblem::default()
    })
}

impl split::RawYamlDocument<'_> {
    fn problem(&self, diagnostic: YamlDiagnostic) -> ManifestProblem {
        ManifestProblem {
            document: self.index,
            line: diagnostic.line,
            path: diagnostic.path,
            message: diagnostic.message,
            warning: diagnostic.warning,
            is_unknown_field: false,
        }
    }
}

impl DecodedManifests {
    /// Returns the number of nodes that aliases added.
    fn add_raw_document(
        &mut self,
        part: &split::RawYamlDocument<'_>,
        budget: &mut ValueBudget,
    ) -> usize {
        // The kind of an unparsable document is unknown, so redact values if it mentions a Secret
        // anywhere.
        let redact = part.text.windows(5).any(|word| word == b"ecret");
        let read = tree::parse(part, redact, PlainScalars::Resolved, budget);
        let bad = read
            .diagnostics
            .iter()
            .any(|diagnostic| !diagnostic.warning);
        let problems = read
            .diagnostics
            .into_iter()
            .map(|diagnostic| part.problem(diagnostic));
        self.problems.extend(problems);
        if !bad {
            for root in &read.roots {
                self.expand_lists(part, root, None);
            }
        }
        read.expanded
    }

    /// Expands a list into its items. As in the API, items of a typed list (`TaskList`) may omit
    /// their type.
    fn expand_lists(
        &mut self,
        part: &split::RawYamlDocument<'_>,
        root: &YamlNode,
        list: Option<&Value>,
    ) {
        if let YamlNodeKind::Scalar(Value::Null) = root.kind {
            return;
        }
        if let Some(items) = items(root) {
            let types = root.type_fields();
            for item in items {
                self.expand_lists(part, item, Some(&types));
            }
            return;
        }
        let mut document = document(part, root);
        if let Some(list) = list {
            inherit_type(&mut document.object, list);
        }
        self.add_document(document);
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

/// Returns the items of a list. Lists have no name, which distinguishes them from objects whose
/// kind ends in `List`.
fn items(root: &YamlNode) -> Option<&[YamlNode]> {
    let is_named =
        |it: &YamlNode| !it.text("name").is_empty() || !it.text("generateName").is_empty();
    let is_list =
        root.text("kind").ends_with("List") && !root.field("metadata").is_some_and(is_named);
    match root.field("items").map(|items| &items.kind) {
        Some(YamlNodeKind::Seq(items)) if is_list => Some(items),
        // Go writes an empty list as null.
        Some(YamlNodeKind::Scalar(Value::Null)) if is_list => Some(&[]),
        Some(YamlNodeKind::Seq(_) | YamlNodeKind::Map(_) | YamlNodeKind::Scalar(_)) | None => None,
    }
}

/// Fills in an item's missing kind and apiVersion from its typed list. A plain `List` provides
/// neither.
fn inherit_type(item: &mut Value, list: &Value) {
    let kind = list["kind"]
        .as_str()
        .and_then(|kind| kind.strip_suffix("List"));
    let Some(kind) = kind.filter(|kind| !kind.is_empty()) else {
        return;
    };
    let Some(fields) = item.as_object_mut() else {
        return;
    };
    for (field, value) in [
        ("kind", Value::from(kind)),
        ("apiVersion", list["apiVersion"].clone()),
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

fn document(part: &split::RawYamlDocument<'_>, root: &YamlNode) -> ManifestDocument {
    let mut lines = BTreeMap::new();
    root.record_lines("", &mut lines);
    ManifestDocument {
        index: part.index,
        line: root.line,
        object: root.to_value(),
        lines,
    }
}

#[cfg(test)]
mod tests;

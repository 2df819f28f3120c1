//! Builds the YAML tree from parser events. Handles anchors, merge keys and size limits.

mod diagnostics;

use std::collections::BTreeMap;

use granit_parser::{Event, Options, Parser, ScalarStyle, Span, Tag};
use serde_json::Value;

use super::frame::{Mapping, OpenYamlCollection, YamlCollectionContent, YamlKey};
use super::node::{YamlMapEntry, YamlNode, YamlNodeKind};
use super::scalar::PlainScalars;
use super::split::RawYamlDocument;
use super::{DOCUMENT_BYTES_MAX, booleans, hint, scalar};
use crate::value_budget::{MAP_VALUES, ValueBudget};

/// Maximum nesting depth. JSON parsers commonly stop at 128.
const DEPTH_MAX: usize = 100;

/// Maximum nodes that alias expansion may add to a document. Ample for real use, and cheap.
const EXPANSION_MAX: usize = 50_000;

/// An error or warning at a line of the file.
#[derive(Clone, Debug, Default)]
pub(super) struct YamlDiagnostic {
    pub(super) line: usize,
    pub(super) path: String,
    pub(super) message: String,
    pub(super) warning: bool,
}

/// The result of parsing one document: usually one root.
#[derive(Debug, Default)]
pub(super) struct ParsedYaml {
    pub(super) roots: Vec<YamlNode>,
    pub(super) diagnostics: Vec<YamlDiagnostic>,
    /// Number of nodes that aliases added.
    pub(super) expanded: usize,
}

/// Parses one document. With `redact`, messages quote no values.
pub(super) fn parse(
    part: &RawYamlDocument<'_>,
    redact: bool,
    scalars: PlainScalars,
    budget: &mut ValueBudget,
) -> ParsedYaml {
    let RawYamlDocument {
        text,
        line: first_line,
        ..
    } = *part;
    let mut builder = YamlTreeBuilder {
        first_line,
        redact,
        scalars,
        budget: *budget,
        ..YamlTreeBuilder::default()
    };
    if text.len() > DOCUMENT_BYTES_MAX {
        let max = DOCUMENT_BYTES_MAX >> 20;
        builder.error(first_line, format!("is larger than the limit of {max} MiB"));
        return builder.parsed;
    }
    match hint::validate_text(text) {
        Ok(text) => {
            builder.text = text;
            builder.run();
        }
        Err(cause) => builder.report_hint(cause),
    }
    *budget = builder.budget;
    builder.parsed
}

fn options() -> Options {
    let mut options = Options::default();
    options.set_emit_comments(false);
    options.emit_unresolved_aliases = true;
    options.flow_nesting_limit = DEPTH_MAX + 1;
    options.block_nesting_limit = DEPTH_MAX + 1;
    options
}

/// Parsing cannot continue.
struct StopParsing;

#[derive(Default)]
struct YamlTreeBuilder<'a> {
    text: &'a str,
    /// Line of the file at which the text starts.
    first_line: usize,
    redact: bool,
    scalars: PlainScalars,
    stack: Vec<OpenYamlCollection>,
    anchors: BTreeMap<usize, YamlNode>,
    parsed: ParsedYaml,
    budget: ValueBudget,
    errors: usize,
}

impl YamlTreeBuilder<'_> {
    fn run(&mut self) {
        for event in Parser::new_from_str_with_options(self.text, options()) {
            let stop = match event {
                Ok((event, span)) => self.on_event(event, &span).is_err(),
                Err(error) => {
                    self.report_hint(hint::explain_syntax_error(self.text, &error, self.redact));
                    true
                }
            };
            if stop || self.budget.is_exceeded() {
                return;
            }
        }
    }

    fn charge(&mut self, values: usize, line: usize) {
        if let Err(error) = self.budget.charge(values) {
            self.error_at("", line, error.to_string());
        }
    }

    /// Returns the value for use in a message, or a placeholder if it is redacted.
    fn redacted<'t>(&self, text: &'t str) -> &'t str {
        if self.redact { "the value" } else { text }
    }

    /// Converts a parser line number to a file line number.
    fn file_line(&self, line: usize) -> usize {
        self.first_line + line.saturating_sub(1)
    }

    fn on_event(&mut self, event: Event<'_>, span: &Span) -> Result<(), StopParsing> {
        let line = self.file_line(span.start.line());
        match event {
            Event::Scalar(text, style, anchor, tag) => {
                self.charge(usize::from(!self.awaits_key()), line);
                self.on_scalar(&text, style, anchor, tag.as_deref(), line);
            }
            Event::SequenceStart(_, anchor, tag) => {
                self.charge(1, line);
                self.reject_tag(tag.as_deref(), "seq", line);
                self.open(line, anchor, YamlCollectionContent::Seq(Vec::new()))?;
            }
            Event::MappingStart(_, anchor, tag) => {
                self.charge(MAP_VALUES, line);
                self.reject_tag(tag.as_deref(), "map", line);
                self.open(line, anchor, YamlCollectionContent::Map(Mapping::default()))?;
            }
            Event::SequenceEnd | Event::MappingEnd => self.close(),
            Event::Alias(id) => self.on_alias(id, line)?,
            Event::UnresolvedAlias(name) => {
                self.charge(1, line);
                let alias = format!("*{name}");
                let alias = self.redacted(&alias);
                self.error(
                    line,
                    format!("{alias} refers to an undefined anchor; quote it if it is a string"),
                );
                self.add(YamlNode::scalar(line, Value::Null));
            }
            Event::DocumentStart(..) => self.anchors.clear(),
            Event::StreamStart | Event::StreamEnd | Event::DocumentEnd => {}
            // Presentation events, which `options` disables, and any that a future parser version
            // adds.
            Event::Anchor(..) | Event::Comment(..) | _ => {}
        }
        Ok(())
    }

    fn reject_tag(&mut self, tag: Option<&Tag>, expected: &str, line: usize) {
        if let Some(tag) = tag.filter(|tag| tag.core_suffix() != Some(expected)) {
            let tag = tag.original();
            self.error(
                line,
                format!("{} {}", self.redacted(&tag), scalar::UNSUPPORTED_TAG),
            );
        }
    }

    fn awaits_key(&self) -> bool {
        self.stack.last().is_some_and(|frame| {
            matches!(
                &frame.content,
                YamlCollectionContent::Map(Mapping { key: None, .. })
            )
        })
    }

    fn on_scalar(
        &mut self,
        text: &str,
        style: ScalarStyle,
        anchor: usize,
        tag: Option<&Tag>,
        line: usize,
    ) {
        if self.awaits_key() {
            if anchor != 0 {
                self.anchors.insert(
                    anchor,
                    YamlNode::scalar(line, Value::String(text.to_owned())),
                );
            }
            let merge = text == "<<" && style == ScalarStyle::Plain && tag.is_none();
            self.set_key(
                if merge {
                    YamlKey::Merge
                } else {
                    YamlKey::Name(text.to_owned())
                },
                line,
            );
            return;
        }
        let plain = style == ScalarStyle::Plain;
        let mut resolved = scalar::resolve(text, plain, tag);
        if plain && tag.is_none() && self.scalars == PlainScalars::Verbatim {
            resolved = Ok(scalar::verbatim(text));
        } else if plain && tag.is_none() {
            if let Some(value) = booleans::resolve(text, &self.stack) {
                resolved = Ok(Value::Bool(value));
            }
            self.warn_if_suspicious(text, line);
        }
        let value = resolved.unwrap_or_else(|wrong| {
            let message = format!("{} {}", self.redacted(&wrong.text), wrong.reason);
            self.error(line, message);
            Value::Null
        });
        let node = YamlNode::scalar(line, value);
        self.note_anchor(anchor, &node);
        self.add(node);
    }

    /// Warns about an unquoted scalar that is probably a mistake.
    fn warn_if_suspicious(&mut self, text: &str, line: usize) {
        let reason = if scalar::is_false_octal(text) {
            Some("starts with 0 but is not octal, so it is read as decimal".to_owned())
        } else {
            hint::suspicious_text_warning(text).map(|reason| reason.to_string())
        };
        if let Some(reason) = reason {
            self.warn(line, format!("{} {reason}", self.redacted(text)));
        }
    }

    fn note_anchor(&mut self, anchor: usize, node: &YamlNode) {
        if anchor != 0 {
            self.charge(node.values(), node.line);
            self.anchors.insert(anchor, node.clone());
        }
    }

    /// Sets the key for the next value.
    fn set_key(&mut self, key: YamlKey, line: usize) {
        let Some(OpenYamlCollection {
            content: YamlCollectionContent::Map(mapping),
            ..
        }) = self.stack.last_mut()
        else {
            return;
        };
        let odd = match &key {
            YamlKey::Name(name) => hint::suspicious_text_warning(name)
                .map(|reason| format!("the key {name:?} {reason}")),
            YamlKey::Merge | YamlKey::Invalid => None,
        };
        let mut twice = None;
        if let YamlKey::Name(name) = &key {
            twice = mapping.seen.get(name).map(|first| (*first, name.clone()));
            mapping.seen.entry(name.clone()).or_insert(line);
        }
        mapping.key = Some((key, line));
        if let Some(message) = odd {
            self.warn(line, message);
        }
        if let Some((first, name)) = twice {
            self.error(
                line,
                format!("key {name:?} already set in map, first on line {first}"),
            );
            self.invalidate_key(line);
        }
    }

    fn invalidate_key(&mut self, line: usize) {
        if let Some(OpenYamlCollection {
            content: YamlCollectionContent::Map(mapping),
            ..
        }) = self.stack.last_mut()
        {
            mapping.key = Some((YamlKey::Invalid, line));
        }
    }

    fn open(
        &mut self,
        line: usize,
        anchor: usize,
        content: YamlCollectionContent,
    ) -> Result<(), StopParsing> {
        if self.stack.len() >= DEPTH_MAX {
            self.error_at(
                "",
                line,
                format!("is nested deeper than {DEPTH_MAX} levels"),
            );
            return Err(StopParsing);
        }
        self.stack.push(OpenYamlCollection {
            line,
            anchor,
            content,
        });
        Ok(())
    }

    fn close(&mut self) {
        let Some(OpenYamlCollection {
            line,
            anchor,
            content,
        }) = self.stack.pop()
        else {
            return;
        };
        let kind = match content {
            YamlCollectionContent::Seq(items) => YamlNodeKind::Seq(items),
            YamlCollectionContent::Map(mapping) => YamlNodeKind::Map(mapping.finish()),
        };
        let node = YamlNode::new(line, kind);
        self.note_anchor(anchor, &node);
        self.add(node);
    }

    fn on_alias(&mut self, id: usize, line: usize) -> Result<(), StopParsing> {
        let Some(node) = self.anchors.get(&id) else {
            self.charge(1, line);
            self.error(line, "an alias refers to its own ancestor".to_owned());
            self.add(YamlNode::scalar(line, Value::Null));
            return Ok(());
        };
        self.parsed.expanded += node.size;
        let too_deep = self.stack.len() + node.depth > DEPTH_MAX;
        if too_deep || self.parsed.expanded > EXPANSION_MAX {
            let message = format!(
                "aliases add more than {EXPANSION_MAX} values or nest deeper than {DEPTH_MAX} levels"
            );
            self.error(line, message);
            return Err(StopParsing);
        }
        // Keep the anchor's line numbers, because that is where a wrong value must be fixed.
        let node = node.clone();
        self.charge(node.values(), line);
        self.add(node);
        Ok(())
    }

    /// Adds a finished value to its parent.
    fn add(&mut self, node: YamlNode) {
        match self.stack.last_mut().map(|frame| &mut frame.content) {
            None => self.parsed.roots.push(node),
            Some(YamlCollectionContent::Seq(items)) => items.push(node),
            Some(YamlCollectionContent::Map(mapping)) => match mapping.key.take() {
                Some((YamlKey::Name(key), line)) => {
                    mapping.entries.push(YamlMapEntry { key, line, node })
                }
                Some((YamlKey::Merge, line)) => self.merge(node, line),
                Some((YamlKey::Invalid, _)) => {}
                None => self.value_as_key(&node),
            },
        }
    }

    /// An alias of a string can be a key; a collection cannot.
    fn value_as_key(&mut self, node: &YamlNode) {
        if let YamlNodeKind::Scalar(Value::String(name)) = &node.kind {
            self.set_key(YamlKey::Name(name.clone()), node.line);
            return;
        }
        let template = if !self.has_enough_errors() && self.text.contains("{{") {
            "; render templates, {{...}}, first"
        } else {
            ""
        };
        self.error(
            node.line,
            format!("a key must be a string, not a list or a mapping{template}"),
        );
        self.invalidate_key(node.line);
    }

    fn merge(&mut self, node: YamlNode, line: usize) {
        let sources = match node.kind {
            YamlNodeKind::Map(_) => vec![node],
            YamlNodeKind::Seq(items) => items,
            YamlNodeKind::Scalar(_) => Vec::new(),
        };
        let good = !sources.is_empty()
            && sources
                .iter()
                .all(|s| matches!(s.kind, YamlNodeKind::Map(_)));
        if !good {
            self.error(
                line,
                "<< takes a mapping, or a list of mappings, usually as an alias".to_owned(),
            );
            return;
        }
        let Some(OpenYamlCollection {
            content: YamlCollectionContent::Map(mapping),
            ..
        }) = self.stack.last_mut()
        else {
            return;
        };
        for source in sources {
            if let YamlNodeKind::Map(entries) = source.kind {
                mapping.merged.extend(entries);
            }
        }
    }
}

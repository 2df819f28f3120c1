//! `RenderedFinding`: a finding in a response. Its sentence is already cut into plain text, commands
//! and links, so a client has nothing to parse.

use std::collections::BTreeSet;

use serde::Serialize;

use super::links::{LinkTargets, WhyReference};
use crate::finding::{Evidence, Finding, ObjectName, PhrasePiece, Reason};

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct RenderedFinding {
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<ObjectName>,
    reason: Reason,
    evidence: Vec<NamedEvidence>,
    parts: Vec<SentencePart>,
    children: Vec<RenderedFinding>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct NamedEvidence {
    name: &'static str,
    #[serde(flatten)]
    evidence: Evidence,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "type")]
enum SentencePart {
    Text {
        text: String,
    },
    /// A command, without its backquotes.
    Code {
        text: String,
    },
    Link(WhyReference),
}

impl RenderedFinding {
    /// Renders a finding and its children, and adds the objects that they name to `references`.
    pub(super) fn new(
        finding: &Finding,
        links: &LinkTargets,
        references: &mut BTreeSet<WhyReference>,
    ) -> Self {
        let mut writer = SentenceWriter {
            links,
            references,
            parts: Vec::new(),
            is_in_code: false,
        };
        if finding.reason == Reason::Log {
            // A log is the task's own text. What looks like an object in it need not be one.
            writer.write_text(&finding.text());
        } else {
            for piece in finding.phrase.pieces() {
                writer.write_piece(piece);
            }
        }

        Self {
            subject: finding.subject.clone(),
            reason: finding.reason,
            evidence: finding
                .phrase
                .evidence()
                .into_iter()
                .map(|(name, evidence)| NamedEvidence {
                    name,
                    evidence: evidence.clone(),
                })
                .collect(),
            parts: writer.parts,
            children: finding
                .children
                .iter()
                .map(|child| Self::new(child, links, references))
                .collect(),
        }
    }
}

/// Collects the parts of one sentence.
struct SentenceWriter<'a> {
    links: &'a LinkTargets,
    references: &'a mut BTreeSet<WhyReference>,
    parts: Vec<SentencePart>,
    /// Whether a backquote is open.
    is_in_code: bool,
}

impl SentenceWriter<'_> {
    fn write_piece(&mut self, piece: PhrasePiece<'_>) {
        match piece {
            PhrasePiece::Words(words) => self.write_marked(words, Self::write_text),
            PhrasePiece::Evidence(_, Evidence::Object(object)) => {
                match self.links.resolve(object) {
                    Some(reference) => self.write_link(reference),
                    None => self.write_text(&object.to_string()),
                }
            }
            PhrasePiece::Evidence(_, Evidence::Text(message)) => {
                // A stray backquote in a message must not turn the rest of the sentence into code.
                if message.matches('`').count().is_multiple_of(2) {
                    self.write_marked(message, Self::write_message);
                } else {
                    self.write_message(message);
                }
            }
            PhrasePiece::Evidence(_, evidence) => self.write_text(&evidence.to_string()),
        }
    }

    /// Writes a text in which each backquote starts or ends a command.
    fn write_marked(&mut self, text: &str, write: fn(&mut Self, &str)) {
        for (index, stretch) in text.split('`').enumerate() {
            if index > 0 {
                self.is_in_code = !self.is_in_code;
            }
            write(self, stretch);
        }
    }

    fn write_message(&mut self, mut message: &str) {
        while let Some((before, reference, after)) = self.links.split_at_link(message) {
            self.write_text(before);
            self.write_link(reference);
            message = after;
        }
        self.write_text(message);
    }

    fn write_link(&mut self, reference: WhyReference) {
        self.references.insert(reference.clone());
        // A command stays in one part, so that it can be copied.
        if self.is_in_code {
            self.write_text(&reference.text);
        } else {
            self.parts.push(SentencePart::Link(reference));
        }
    }

    /// Continues the last part if that is of the same type, or else starts one.
    fn write_text(&mut self, more: &str) {
        if more.is_empty() {
            return;
        }
        match self.parts.last_mut() {
            Some(SentencePart::Code { text }) if self.is_in_code => text.push_str(more),
            Some(SentencePart::Text { text }) if !self.is_in_code => text.push_str(more),
            _ if self.is_in_code => self.parts.push(SentencePart::Code {
                text: more.to_owned(),
            }),
            _ => self.parts.push(SentencePart::Text {
                text: more.to_owned(),
            }),
        }
    }
}

//! Records the first errors and warnings of a document, each with the path of its value.

use super::{YamlDiagnostic, YamlTreeBuilder};
use crate::decode::frame::YamlCollectionContent;
use crate::decode::hint::ParseHint;
use crate::schema::PATH_NAME_CHARS_MAX;
use crate::value_budget::PROBLEMS_MAX;

impl YamlTreeBuilder<'_> {
    pub(super) fn has_enough_errors(&self) -> bool {
        self.errors > PROBLEMS_MAX
    }

    pub(super) fn report_hint(&mut self, cause: ParseHint) {
        self.error_at("", self.file_line(cause.line), cause.message);
    }

    pub(super) fn error(&mut self, line: usize, message: String) {
        if !self.has_enough_errors() {
            self.error_at(&self.path(), line, message);
        }
    }

    pub(super) fn error_at(&mut self, path: &str, line: usize, message: String) {
        self.errors += 1;
        self.parsed.diagnostics.push(YamlDiagnostic {
            line,
            path: path.to_owned(),
            message,
            warning: false,
        });
    }

    pub(super) fn warn(&mut self, line: usize, message: String) {
        if self.parsed.diagnostics.len() <= PROBLEMS_MAX {
            let path = self.path();
            self.parsed.diagnostics.push(YamlDiagnostic {
                line,
                path,
                message,
                warning: true,
            });
        }
    }

    /// Returns the path of the next value.
    fn path(&self) -> String {
        let mut path = String::new();
        for frame in &self.stack {
            if let YamlCollectionContent::Seq(items) = &frame.content {
                path.push_str(&format!("[{}]", items.len()));
            } else if let Some(name) = frame.key() {
                let dot = if path.is_empty() { "" } else { "." };
                path.push_str(&format!("{dot}{name:.PATH_NAME_CHARS_MAX$}"));
            }
        }
        path
    }
}

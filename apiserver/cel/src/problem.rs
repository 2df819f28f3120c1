//! Compile errors with their source position, formatted like cel-go's.

use std::fmt::Write as _;

/// A syntax or type error in an expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CompileIssue {
    /// Character offset in the source.
    pub(crate) offset: usize,
    pub(crate) message: String,
}

impl CompileIssue {
    pub(crate) fn new(offset: usize, text: impl Into<String>) -> Self {
        Self {
            offset,
            message: text.into(),
        }
    }

    /// Formats the error as `ERROR: <input>:1:5: text`, followed by the source line and a caret
    /// under the position.
    pub(crate) fn render(&self, source: &str) -> String {
        let before: Vec<char> = source.chars().take(self.offset).collect();
        let line = before.iter().filter(|c| **c == '\n').count();
        let column = before.iter().rev().take_while(|c| **c != '\n').count();
        let shown = source.split('\n').nth(line).unwrap_or_default();
        let shown = shown.replace('\t', " ");
        let mut mark = String::new();
        for c in shown.chars().take(column) {
            mark.push(if c.is_ascii() { '.' } else { '\u{ff0e}' });
        }
        let wide = shown.chars().nth(column).is_some_and(|c| !c.is_ascii());
        mark.push(if wide { '\u{ff3e}' } else { '^' });
        let line = line + 1;
        let column = column + 1;
        let text = &self.message;
        let mut out = format!("ERROR: <input>:{line}:{column}: {text}");
        // Writing into a string cannot fail.
        _ = write!(out, "\n | {shown}\n | {mark}");
        out
    }
}

/// Formats all errors, separated by newlines.
pub(crate) fn render(problems: &[CompileIssue], source: &str) -> String {
    let shown: Vec<String> = problems.iter().map(|p| p.render(source)).collect();
    shown.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rendered_issue_points_at_its_position() {
        let problem = CompileIssue::new(4, "undefined field 'x'");
        assert_eq!(
            problem.render("self.x > 1"),
            "ERROR: <input>:1:5: undefined field 'x'\n | self.x > 1\n | ....^"
        );
        let second = CompileIssue::new(6, "x");
        assert_eq!(
            second.render("true\n\té"),
            "ERROR: <input>:2:2: x\n |  é\n | .\u{ff3e}"
        );
    }
}

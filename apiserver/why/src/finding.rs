//! `Finding`: one fact about the cluster, with the facts that explain it as its children.
//!
//! Code decides by a finding's reason and evidence, never by its sentence, so rewording a sentence
//! changes nothing else.

mod object_name;
mod phrasing;
mod reason;

use std::fmt;

pub(crate) use self::object_name::ObjectName;
pub(crate) use self::phrasing::{
    Evidence, Phrase, PhraseArgument, PhrasePiece, ToArgument, phrase,
};
pub(crate) use self::reason::Reason;

/// Creates a [`Finding`] from a variant of [`Reason`] and the arguments of [`phrase!`].
///
/// Two names of arguments have a meaning: `subject` is the object that the finding is about, and
/// `root_cause` is the part that [`Finding::short_cause`] keeps.
macro_rules! finding {
    ($reason:ident, $($phrase:tt)+) => {
        $crate::finding::Finding::new(
            $crate::finding::Reason::$reason,
            $crate::finding::phrase!($($phrase)+),
        )
    };
}
pub(crate) use finding;

/// One fact about the cluster. It is shown as one line, with its children indented below it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The object that it is about, if its sentence names that.
    pub(crate) subject: Option<ObjectName>,
    pub(crate) reason: Reason,
    /// The evidence, and the template that makes a sentence of it.
    pub(crate) phrase: Phrase,
    pub(crate) children: Vec<Finding>,
}

impl Finding {
    pub(crate) fn new(reason: Reason, phrase: Phrase) -> Self {
        let subject = match phrase.argument("subject") {
            Some(PhraseArgument::Evidence(Evidence::Object(object))) => Some(object.clone()),
            Some(_) | None => None,
        };
        Self {
            subject,
            reason,
            phrase,
            children: Vec::new(),
        }
    }

    /// Creates a finding that repeats the message of another component, such as the scheduler.
    pub(crate) fn quote(reason: Reason, message: &str) -> Self {
        Self::new(reason, phrase!("{message}", message))
    }

    /// Returns the first finding, with the others as its children.
    pub(crate) fn tree(findings: Vec<Self>) -> Option<Self> {
        let mut findings = findings.into_iter();
        Some(findings.next()?.with_children(findings))
    }

    pub(crate) fn with_children(mut self, children: impl IntoIterator<Item = Self>) -> Self {
        self.children.extend(children);
        self
    }

    /// Continues its sentence.
    pub(crate) fn append(&mut self, suffix: Phrase) {
        self.phrase = std::mem::take(&mut self.phrase).followed_by(suffix);
    }

    /// Whether it reports a warning Event with this reason.
    pub(crate) fn is_warning(&self, event_reason: &str) -> bool {
        self.reason == Reason::WarningEvent
            && self.phrase.argument("reason") == Some(&event_reason.to_argument())
    }

    /// Returns the names, messages and log lines in its evidence, without the words of its template.
    pub(crate) fn quoted_text(&self) -> String {
        let mut texts = Vec::new();
        for (_, evidence) in self.phrase.evidence() {
            if let Evidence::Text(text) = evidence {
                texts.push(text.as_str());
            }
        }
        texts.join(" ")
    }

    /// Changes each text in its evidence.
    pub(crate) fn map_quoted(mut self, change: &dyn Fn(&str) -> String) -> Self {
        self.phrase.map_quoted(change);
        self
    }

    /// Replaces the line breaks and terminal escapes that a user's text may have brought in.
    pub(crate) fn on_one_line(self) -> Self {
        self.map_quoted(&|text| text.replace(char::is_control, " "))
    }

    /// Renders the most useful of its descendants, for a row that shows only one.
    pub(crate) fn short_cause(&self) -> String {
        let details: Vec<_> = with_depths(&self.children)
            .into_iter()
            .map(|(_, finding)| finding)
            .collect();

        // A program's own error says the most. Otherwise take the first finding, but not the
        // address with which the explanation of a Service or an Ingress starts.
        let logged = details
            .iter()
            .rfind(|finding| finding.reason == Reason::Log);
        let first_cause = details
            .iter()
            .find(|finding| finding.reason != Reason::Address);
        match logged.or(first_cause).or(details.first()) {
            Some(finding) => finding.phrase.root_cause(),
            None => String::new(),
        }
    }

    /// Renders its sentence, without its children.
    #[must_use]
    pub fn text(&self) -> String {
        self.phrase.to_string()
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.phrase.fmt(f)
    }
}

/// A finding's sentence can be part of another's.
impl ToArgument for Finding {
    fn to_argument(&self) -> PhraseArgument {
        self.phrase.to_argument()
    }
}

/// Renders findings and their children, with two leading spaces for each level of nesting.
#[must_use]
pub fn lines(findings: &[Finding]) -> Vec<String> {
    with_depths(findings)
        .into_iter()
        .map(|(depth, finding)| format!("{}{finding}", "  ".repeat(depth)))
        .collect()
}

/// Lists each finding before its descendants, with its level of nesting.
fn with_depths(findings: &[Finding]) -> Vec<(usize, &Finding)> {
    let mut all = Vec::new();
    for finding in findings {
        all.push((0, finding));
        for (depth, descendant) in with_depths(&finding.children) {
            all.push((depth + 1, descendant));
        }
    }
    all
}

/// Keeps the first of equal findings.
pub(crate) fn distinct(findings: impl IntoIterator<Item = Finding>) -> Vec<Finding> {
    let mut kept = Vec::new();
    for finding in findings {
        if !kept.contains(&finding) {
            kept.push(finding);
        }
    }
    kept
}

#[cfg(test)]
pub(crate) fn text_of(findings: impl IntoIterator<Item = Finding>) -> String {
    lines(&Vec::from_iter(findings)).join("\n")
}

#[cfg(test)]
impl PartialEq<&str> for Finding {
    fn eq(&self, sentence: &&str) -> bool {
        self.text() == *sentence
    }
}

#[cfg(test)]
mod tests {

    #[test]
    fn the_short_cause_is_chosen_by_reason_whatever_the_wording() {
        let address = finding!(Address, "log: not a log");
        let warning = finding!(WarningEvent, "warned of {root_cause}", root_cause = "{a}");
        let mut problem = finding!(Problem, "summary").with_children([address, warning]);
        assert_eq!(problem.short_cause(), "{a}");

        problem.children[1].children.push(finding!(Log, "panic"));
        assert_eq!(problem.short_cause(), "panic");
    }
}

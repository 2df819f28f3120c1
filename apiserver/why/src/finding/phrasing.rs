//! `Phrase`: a template and its typed arguments, kept apart until they are shown, as in structured
//! logging.
//!
//! The compiler checks that the template uses every argument. So the evidence in a response can
//! disclose nothing that its text does not.

use std::fmt;
use std::net::SocketAddr;

use jiff::Timestamp;
use serde::Serialize;
use stoa_health::UnmetDependency;
use stoa_manifests::duration::Span;
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::resources::{Milli, Ratio, Resources};

use super::object_name::ObjectName;

/// Creates a [`Phrase`]: `phrase!("{pod} has {count} ports", pod, count = ports.len())`.
///
/// It is like `format!`, but each argument is named and listed, and there are no format options or
/// escaped braces. Backquotes mark a command.
macro_rules! phrase {
    (@value $name:ident) => { $name };
    (@value $name:ident $value:expr) => { $value };
    ($template:literal $(, $name:ident $(= $value:expr)?)* $(,)?) => {{
        // Fails to compile if an argument is unused or missing. `concat!` turns implicit captures off.
        let _ = format_args!(concat!($template) $(, $name = "")*);
        $crate::finding::Phrase::new($template, vec![$((
            stringify!($name),
            $crate::finding::ToArgument::to_argument(&$crate::finding::phrase!(@value $name $($value)?)),
        )),*])
    }};
}
pub(crate) use phrase;

/// A value that a finding rests on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Evidence {
    Object(ObjectName),
    Number(serde_json::Number),
    Time(Timestamp),
    /// A name, an amount with its unit, or a message from a status, an Event or a log.
    Text(String),
}

/// What fills a placeholder of a template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PhraseArgument {
    Evidence(Evidence),
    Phrase(Phrase),
}

/// A sentence, or a part of one. The default is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Phrase {
    template: &'static str,
    arguments: Vec<(&'static str, PhraseArgument)>,
}

/// A stretch of a phrase: words of a template, or evidence with its name.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PhrasePiece<'a> {
    Words(&'static str),
    Evidence(&'static str, &'a Evidence),
}

impl Phrase {
    /// Use [`phrase!`], which checks the arguments.
    pub(crate) fn new(
        template: &'static str,
        arguments: Vec<(&'static str, PhraseArgument)>,
    ) -> Self {
        Self {
            template,
            arguments,
        }
    }

    /// A number with its noun: `1 Pod`, `2 Pods`.
    pub(crate) fn count(count: usize, noun: &'static str) -> Self {
        let noun = Self::new(noun, Vec::new());
        if count == 1 {
            phrase!("{count} {noun}", count, noun)
        } else {
            phrase!("{count} {noun}s", count, noun)
        }
    }

    /// Lists objects as `a, b, c and 2 more`.
    pub(crate) fn first_objects(objects: &[ObjectName]) -> Self {
        const SHOWN_MAX: usize = 3;
        let Some(object) = objects.first() else {
            return Self::default();
        };

        let mut list = phrase!("{object}", object);
        for object in objects.iter().take(SHOWN_MAX).skip(1) {
            list = list.followed_by(phrase!(", {object}", object));
        }
        if objects.len() > SHOWN_MAX {
            list = list.followed_by(phrase!(
                " and {omitted} more",
                omitted = objects.len() - SHOWN_MAX
            ));
        }
        list
    }

    pub(super) fn followed_by(self, end: Self) -> Self {
        Self::new(
            "{start}{end}",
            vec![
                ("start", PhraseArgument::Phrase(self)),
                ("end", PhraseArgument::Phrase(end)),
            ],
        )
    }

    pub(super) fn argument(&self, wanted: &str) -> Option<&PhraseArgument> {
        let (_, argument) = self.arguments.iter().find(|(name, _)| *name == wanted)?;
        Some(argument)
    }

    /// Returns its words and evidence in reading order, including those of nested phrases.
    pub(crate) fn pieces(&self) -> Vec<PhrasePiece<'_>> {
        let mut pieces = Vec::new();
        let mut rest = self.template;
        while let Some((words, placeholder)) = rest.split_once('{')
            && let Some((name, after)) = placeholder.split_once('}')
            && let Some(argument) = self.argument(name)
        {
            pieces.push(PhrasePiece::Words(words));
            match argument {
                PhraseArgument::Evidence(evidence) => {
                    pieces.push(PhrasePiece::Evidence(name, evidence))
                }
                PhraseArgument::Phrase(nested) => pieces.extend(nested.pieces()),
            }
            rest = after;
        }
        pieces.push(PhrasePiece::Words(rest));
        pieces
    }

    /// Returns its evidence in reading order, each with its name.
    pub(crate) fn evidence(&self) -> Vec<(&'static str, &Evidence)> {
        self.pieces()
            .into_iter()
            .filter_map(|piece| match piece {
                PhrasePiece::Evidence(name, evidence) => Some((name, evidence)),
                PhrasePiece::Words(_) => None,
            })
            .collect()
    }

    /// Renders the short form for a table row. A template marks the part to keep by naming an
    /// argument `root_cause`, and the innermost one wins. Without one, it is the whole phrase.
    pub(super) fn root_cause(&self) -> String {
        match self.argument("root_cause") {
            Some(PhraseArgument::Phrase(nested)) => nested.root_cause(),
            Some(PhraseArgument::Evidence(evidence)) => evidence.to_string(),
            None => self.to_string(),
        }
    }

    /// Applies `change` to every text and object name in the evidence, for example to remove
    /// control characters. The words of the templates stay as they are.
    pub(super) fn map_quoted(&mut self, change: &dyn Fn(&str) -> String) {
        for (_, argument) in &mut self.arguments {
            match argument {
                PhraseArgument::Phrase(nested) => nested.map_quoted(change),
                PhraseArgument::Evidence(Evidence::Text(text)) => *text = change(text),
                PhraseArgument::Evidence(Evidence::Object(object)) => {
                    object.name = change(&object.name)
                }
                PhraseArgument::Evidence(Evidence::Number(_) | Evidence::Time(_)) => {}
            }
        }
    }
}

impl fmt::Display for Phrase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for piece in self.pieces() {
            match piece {
                PhrasePiece::Words(words) => f.write_str(words)?,
                PhrasePiece::Evidence(_, evidence) => evidence.fmt(f)?,
            }
        }
        Ok(())
    }
}

impl fmt::Display for Evidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Object(object) => object.fmt(f),
            Self::Number(number) => number.fmt(f),
            Self::Time(time) => time.fmt(f),
            Self::Text(text) => text.fmt(f),
        }
    }
}

/// A type that [`phrase!`] accepts as an argument.
pub(crate) trait ToArgument {
    fn to_argument(&self) -> PhraseArgument;
}

impl ToArgument for Phrase {
    fn to_argument(&self) -> PhraseArgument {
        PhraseArgument::Phrase(self.clone())
    }
}

impl ToArgument for ObjectName {
    fn to_argument(&self) -> PhraseArgument {
        PhraseArgument::Evidence(Evidence::Object(self.clone()))
    }
}

impl ToArgument for Timestamp {
    fn to_argument(&self) -> PhraseArgument {
        PhraseArgument::Evidence(Evidence::Time(*self))
    }
}

impl<T: ToArgument + ?Sized> ToArgument for &T {
    fn to_argument(&self) -> PhraseArgument {
        T::to_argument(self)
    }
}

/// `None` is shown as nothing.
impl<T: ToArgument> ToArgument for Option<T> {
    fn to_argument(&self) -> PhraseArgument {
        match self {
            Some(argument) => argument.to_argument(),
            None => PhraseArgument::Phrase(Phrase::default()),
        }
    }
}

macro_rules! number_arguments {
    ($($type:ty),+) => {$(
        impl ToArgument for $type {
            fn to_argument(&self) -> PhraseArgument {
                PhraseArgument::Evidence(Evidence::Number((*self).into()))
            }
        }
    )+};
}
number_arguments!(u16, u32, u64, usize, i32, i64);

macro_rules! text_arguments {
    ($($type:ty),+) => {$(
        impl ToArgument for $type {
            fn to_argument(&self) -> PhraseArgument {
                PhraseArgument::Evidence(Evidence::Text(self.to_string()))
            }
        }
    )+};
}
text_arguments!(str, String, SocketAddr, TaskState, UnmetDependency);
text_arguments!(f64, Milli, Ratio, Resources, Span);

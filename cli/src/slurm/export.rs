//! `Export`: which variables a job or a step gets, in the notation of `sbatch --export`.

use std::collections::BTreeMap;

/// `ALL`, `NONE`, or a list of `NAME` and `NAME=VALUE` that may contain `ALL`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Export {
    pub(crate) has_all: bool,
    named: BTreeMap<String, Option<String>>,
}

impl Export {
    pub(crate) const ALL: Self = Self {
        has_all: true,
        named: BTreeMap::new(),
    };

    pub(crate) fn parse(list: &str) -> Self {
        let mut export = Self {
            has_all: list.is_empty(),
            named: BTreeMap::new(),
        };
        // A comma in quotes belongs to a value, and so do the quotes.
        let mut quote = None;
        let entries = list.split(|c| {
            if quote == Some(c) {
                quote = None;
            } else if quote.is_none() && matches!(c, '"' | '\'') {
                quote = Some(c);
            }
            c == ',' && quote.is_none()
        });
        for entry in entries {
            match (entry.to_uppercase().as_str(), entry.split_once('=')) {
                ("ALL", _) => export.has_all = true,
                ("" | "NONE" | "NIL", _) => {}
                (_, Some((name, value))) => {
                    _ = export.named.insert(name.to_owned(), Some(value.to_owned()))
                }
                (_, None) => _ = export.named.insert(entry.to_owned(), None),
            }
        }
        export
    }

    /// Whether the list has this name.
    pub(crate) fn names(&self, name: &str) -> bool {
        self.named.contains_key(name)
    }

    /// Returns the variables to which the list gives a value.
    pub(crate) fn values(&self) -> impl Iterator<Item = (String, String)> {
        self.named
            .iter()
            .filter_map(|(name, value)| Some((name.clone(), value.clone()?)))
    }
}

impl From<&str> for Export {
    fn from(list: &str) -> Self {
        Self::parse(list)
    }
}

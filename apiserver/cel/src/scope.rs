//! The type checker's scope: the visible variables and their types.

use super::types::CelType;

/// The variables in scope and their types.
pub(crate) struct TypeScope<'s> {
    variables: Vec<(&'s str, CelType<'s>)>,
}

impl<'s> TypeScope<'s> {
    pub(crate) fn new(variables: &[(&'s str, CelType<'s>)]) -> Self {
        Self {
            variables: variables.to_vec(),
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&CelType<'s>> {
        let own = self.variables.iter().rev().find(|(own, _)| *own == name);
        own.map(|(_, kind)| kind)
    }

    /// Returns the type of `name.field`, if that is a single qualified variable name.
    pub(super) fn qualified(&self, name: &str, field: &str) -> Option<&CelType<'s>> {
        let whole = (name, field);
        for (own, kind) in self.variables.iter().rev() {
            match own.split_once('.') {
                Some(parts) if parts == whole => return Some(kind),
                None if *own == name => return None,
                Some(_) | None => {}
            }
        }
        None
    }

    pub(super) fn with(&self, variables: impl IntoIterator<Item = (&'s str, CelType<'s>)>) -> Self {
        let all = self.variables.iter().cloned().chain(variables);
        Self {
            variables: all.collect(),
        }
    }
}

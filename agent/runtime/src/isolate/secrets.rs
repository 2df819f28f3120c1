//! Finds the text that gets a value from a Secret. A user who may read a task's status may lack the
//! permission for its Secrets, so messages show such text unexpanded.

use std::cell::Cell;
use std::collections::BTreeMap;

use super::PlanContext;
use super::expand::expand;

impl PlanContext<'_> {
    /// Whether `text` refers to a variable that may have a value from a Secret.
    pub(super) fn expands_secret(&self, text: &str) -> bool {
        if !text.contains("$(") {
            return false;
        }
        let declared = self.declared_secrets();
        self.refers_to_secret(text, &declared)
    }

    /// Whether `PATH` may have a value from a Secret.
    pub(super) fn has_secret_path(&self) -> bool {
        let resolved = self.prepared.env.get(&self.container.spec.name);
        resolved.is_some_and(|env| env.contains_key("PATH")) && self.expands_secret("$(PATH)")
    }

    /// Returns the program as it is written in the spec, if it gets a value from a Secret.
    pub(super) fn secret_program(&self) -> Option<String> {
        let container = &self.container.spec;
        let command = container.command.as_deref().unwrap_or_default();
        let has_entrypoint = self
            .image
            .is_some_and(|image| !image.config.entrypoint.is_empty());
        if command.is_empty() && has_entrypoint {
            return None;
        }
        let program = command.first().or(container.args.iter().flatten().next())?;
        self.expands_secret(program).then(|| program.clone())
    }

    /// Returns for each entry of `env` whether it may have a value from a Secret.
    fn declared_secrets(&self) -> BTreeMap<&str, bool> {
        let mut declared = BTreeMap::new();
        for variable in self.container.spec.env.iter().flatten() {
            let name = variable.name.as_str();
            let is_secret = match &variable.value_from {
                // An optional source that is missing leaves the earlier value.
                Some(source) => source.secret_key_ref.is_some() || self.is_secret(name, &declared),
                None => {
                    self.refers_to_secret(variable.value.as_deref().unwrap_or_default(), &declared)
                }
            };
            declared.insert(name, is_secret);
        }
        declared
    }

    fn refers_to_secret(&self, text: &str, declared: &BTreeMap<&str, bool>) -> bool {
        let found = Cell::new(false);
        let expanded = expand(text, |name| {
            found.set(found.get() || self.is_secret(name, declared));
            Some("")
        });
        found.get() || expanded.is_none()
    }

    /// The keys of a Secret in `envFrom` are unknown here, so every name with its prefix counts.
    /// So does every name that may be one of the submitter's variables.
    fn is_secret(&self, name: &str, declared: &BTreeMap<&str, bool>) -> bool {
        if let Some(is_secret) = declared.get(name) {
            return *is_secret;
        }
        let resolved = self.prepared.env.get(&self.container.spec.name);
        if !resolved.is_some_and(|env| env.contains_key(name)) {
            return false;
        }
        let mut sources = self.container.spec.env_from.iter().flatten();
        self.pod.sealed_variables().is_some()
            || sources.any(|source| {
                let prefix = source.prefix.as_deref().unwrap_or_default();
                source.secret_ref.is_some() && name.starts_with(prefix)
            })
    }
}

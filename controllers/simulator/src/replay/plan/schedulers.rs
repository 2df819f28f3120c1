//! The models of external schedulers, which a Simulation lists in `spec.frameworks`.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use stoa_controllers::model::ObjectKey;
use stoa_manifests::duration::Span;
use stoa_manifests::{codec, names};

use super::ReplayPlan;
use super::entry::NAMESPACE;
use crate::replay::report::SchedulerReport;

/// How the scheduler of a framework behaves.
// Serde rejects unknown fields only for variants with braces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "model", rename_all_fields = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub enum SchedulerModel {
    /// A scheduler of the library, which launches with `best_fit`.
    Library {},
    /// It launches on the offers that it gets, and declines the rest.
    Declines {},
    /// It launches on the offers that it gets, and keeps the rest.
    Holds {},
    /// Like `Library`, but its decisions reach the server late.
    Slow {
        /// How long a round takes.
        #[serde(default = "default_round_time")]
        round_time: Span,
    },
    /// Like `Library`, until it is killed.
    Dead {
        /// The time of its death.
        #[serde(default)]
        at: Span,
    },
    /// The built-in scheduler replaces it.
    Builtin {},
}

/// Longer than the 5 s after which an unused offer may be rescinded, and shorter than its timeout.
const fn default_round_time() -> Span {
    Span::from_secs(10)
}

/// One entry of `spec.frameworks`.
#[derive(Debug, Deserialize)]
struct FrameworkEntry {
    name: String,
    namespace: Option<String>,
    #[serde(flatten)]
    model: BTreeMap<String, Value>,
}

/// The API of an external framework among the manifests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FrameworkApi {
    Stoa,
    Mesos,
}

impl ReplayPlan {
    /// Adds an entry of `spec.frameworks`.
    pub(super) fn add_model(&mut self, entry: &Value) -> Result<(), String> {
        let entry: FrameworkEntry = codec::from_value(entry).map_err(|error| error.to_string())?;
        let model = codec::from_value(&json!(entry.model)).map_err(|error| error.to_string())?;
        let key = ObjectKey::new(entry.namespace.as_deref().unwrap_or(NAMESPACE), &entry.name);

        if let Some(problem) = names::dns_subdomain(&key.name) {
            return Err(format!("name: {problem}"));
        }
        if let Some(problem) = names::dns_label(&key.namespace) {
            return Err(format!("namespace: {problem}"));
        }
        if self.models.insert(key.clone(), model).is_some() {
            return Err(format!("framework {key} has a model already"));
        }
        Ok(())
    }

    /// Gives the built-in scheduler to the frameworks whose name `selects` accepts.
    pub(in crate::replay) fn use_builtin(&mut self, selects: impl Fn(&str) -> bool) {
        let keys = self.external.keys().chain(self.models.keys());
        let keys: Vec<ObjectKey> = keys.filter(|key| selects(&key.name)).cloned().collect();
        for key in keys {
            self.models.insert(key, SchedulerModel::Builtin {});
        }
    }

    /// Returns what schedules a framework, or `None` if it is built in and has no model.
    pub(in crate::replay) fn scheduler(&self, framework: &ObjectKey) -> Option<SchedulerReport> {
        let stated = self.models.get(framework).copied();
        let api = self.external.get(framework);
        Some(SchedulerReport {
            framework: framework.to_string(),
            model: stated.or(api.map(|_| SchedulerModel::Library {}))?,
            is_default: stated.is_none(),
            is_mesos: api == Some(&FrameworkApi::Mesos),
        })
    }
}

impl fmt::Display for SchedulerModel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Library {} => f.write_str("a working library scheduler"),
            Self::Declines {} => f.write_str("a scheduler that declines unused offers"),
            Self::Holds {} => f.write_str("a scheduler that holds unused offers"),
            Self::Slow { round_time } => {
                write!(f, "a library scheduler whose rounds take {round_time}")
            }
            Self::Dead { at } => write!(f, "a library scheduler that is killed at {at}"),
            Self::Builtin {} => f.write_str("the built-in scheduler"),
        }
    }
}

//! `WaitReasons`: why an external scheduler does not launch tasks, in its own words.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::codec;
use crate::kinds::Framework;

/// The names of the waiting tasks, by reason.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitReasons(pub BTreeMap<String, Vec<String>>);

impl WaitReasons {
    /// The annotation of a Framework that has them as JSON. One write thus explains all its tasks.
    pub const ANNOTATION: &str = "stoa.dev/waiting";

    /// Returns the reasons of a framework. Those of a lost scheduler no longer hold.
    #[must_use]
    pub fn of(framework: &Framework) -> Self {
        if let Some(status) = &framework.status
            && status.scheduler_lost_at.is_some()
        {
            return Self::default();
        }

        let annotations = framework.metadata.annotations.as_ref();
        let text = annotations.and_then(|all| all.get(Self::ANNOTATION));
        text.and_then(|text| codec::from_str(text).ok())
            .unwrap_or_default()
    }

    /// Returns the reason of a task.
    #[must_use]
    pub fn of_task(&self, name: &str) -> Option<&str> {
        let found = self
            .0
            .iter()
            .find(|(_, tasks)| tasks.iter().any(|it| it == name));
        found.map(|(reason, _)| reason.as_str())
    }
}

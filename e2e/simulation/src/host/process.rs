//! What the checks can see of a host: its processes, and what has happened to them and to its disk.

use std::sync::Arc;

use stoa_agent::task::RunId;

use crate::fields::text;
use crate::server::NAMESPACE;
use crate::stored_object::StoredObject;

#[derive(Clone, Debug)]
pub(crate) struct ModelledProcess {
    /// The [`qualified`] name of its task.
    pub name: String,
    /// The task, as the agent first saw it.
    task: Arc<StoredObject>,
    pub is_pod: bool,
    /// Set while the process runs.
    pub started_ms: Option<u64>,
    pub is_ready: bool,
    pub is_signalled: bool,
    /// The uid of the volume that it has mounted.
    pub volume: Option<String>,
}

/// A volume is named by its uid.
#[derive(Debug)]
pub(crate) enum HostEvent {
    Started(RunId, ModelledProcess),
    Signalled(RunId),
    VolumeDeleted(String),
    VolumeShrunk(String),
    /// With the names of the processes and volumes that the host had.
    SwitchedOff(Vec<String>),
}

/// Returns a name of this object's namespace, preceded by that unless it is the default one.
pub(crate) fn qualified(object: &StoredObject, name: &str) -> String {
    match &*text(&object.value()["metadata"]["namespace"]) {
        NAMESPACE => name.to_owned(),
        namespace => format!("{namespace}/{name}"),
    }
}

impl ModelledProcess {
    pub(super) fn new(task: &Arc<StoredObject>) -> Self {
        Self {
            name: qualified(task, &task.name),
            task: Arc::clone(task),
            is_pod: false,
            started_ms: None,
            is_ready: false,
            is_signalled: false,
            volume: None,
        }
    }

    pub(crate) fn label(&self, key: &str) -> &str {
        self.task.value()["metadata"]["labels"][key]
            .as_str()
            .unwrap_or_default()
    }

    /// Returns the [`qualified`] name of its only claim, and the name of that claim's Volume.
    pub(crate) fn claim(&self) -> Option<(String, &str)> {
        let claims = self.task.value()["status"]["process"]["claims"].as_object()?;
        let (name, bound) = claims.iter().next()?;
        Some((qualified(&self.task, name), bound["volume"].as_str()?))
    }
}

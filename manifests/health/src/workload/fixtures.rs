//! Builders for the table tests of this crate, of `why` and of the CLI.
#![allow(clippy::unwrap_used, reason = "only tests call these functions")]

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::{PodOwnerKind, WorkloadView};

/// Builds the workload `w` at generation 2, from the YAML of its spec and status fields.
pub fn view(kind: &str, spec: &str, status: &str) -> WorkloadView {
    let fields = |text: &str| {
        stoa_manifests::decode::parse_value(format!("{{{}}}", text.trim()).as_bytes()).unwrap()
    };
    let mut status = fields(status);
    if status["observedGeneration"].is_null() {
        status["observedGeneration"] = json!(2);
    }
    let version = PodOwnerKind::deserialize(json!(kind.trim())).unwrap();
    let object = json!({
        "apiVersion": version.api_version(), "kind": kind.trim(), "spec": fields(spec), "status": status,
        "metadata": {"name": "w", "namespace": "default", "uid": "u", "generation": 2},
    });
    WorkloadView::read(&object).unwrap()
}

/// Decodes YAML.
pub fn read<K: DeserializeOwned>(yaml: &str) -> K {
    serde_json::from_value(stoa_manifests::decode::parse_value(yaml.as_bytes()).unwrap()).unwrap()
}

/// Returns the rows of a table whose columns are separated by `|`.
pub fn rows<const N: usize>(table: &str) -> impl Iterator<Item = [&str; N]> {
    let lines = table.lines().filter(|line| !line.trim().is_empty());
    lines.map(|line| {
        let cells: Vec<_> = line.split('|').map(str::trim).collect();
        cells.try_into().unwrap()
    })
}

//! ControllerRevision, in which a StatefulSet or a DaemonSet keeps a version of its template.

use k8s_openapi::api::apps::v1::ControllerRevision;
use serde_json::Value;

use super::NONE;
use crate::kinds::{AgeFormatter, FieldCauses, KindStrategy};

impl KindStrategy for ControllerRevision {
    const VERBATIM: Option<&str> = Some("data");

    fn prepare_update(&mut self, old: &Self, _subresource: &str, causes: &mut FieldCauses) {
        causes.immutable("data", &self.data, &old.data);
    }

    fn validate(&self, causes: &mut FieldCauses) {
        causes.within("revision", Some(self.revision), 0..=i64::MAX);
        if self.data.is_none() {
            causes.required("data", "data is mandatory");
        }
    }

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        let mut owners = self.metadata.owner_references.iter().flatten();
        let controller = owners.find(|one| one.controller == Some(true)).map(|one| {
            let group = one.api_version.split_once('/');
            let group = group.map_or(String::new(), |(group, _)| format!(".{group}"));
            format!("{}{group}/{}", one.kind.to_lowercase(), one.name)
        });
        vec![
            controller.map_or(NONE.into(), Value::from),
            self.revision.into(),
        ]
    }
}

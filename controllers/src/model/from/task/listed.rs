//! `TaskListParser`: parses the Tasks of a list. What a workload's tasks have in common is parsed once.

use std::sync::Arc;

use serde_json::Result;
use stoa_client::list_decoder::{ListDecoder, VaryingField, decode_into, utf8};
use stoa_manifests::codec;
use stoa_manifests::kinds::{Task, TaskStatus};

use super::{CommonTaskParts, hide_pod_owner, is_retry_pilot};
use crate::model::from::topology::has_topology;
use crate::model::{Cacheable, CachedTask};
use crate::time::UnixMillis;

const VARYING_FIELDS: &[VaryingField<TaskInParts>] = &[
    ("metadata.resourceVersion", |parts, text| {
        decode_into(&mut parts.task.metadata.resource_version, text)
    }),
    ("metadata.creationTimestamp", |parts, text| {
        decode_into(&mut parts.task.metadata.creation_timestamp, text)
    }),
    ("metadata.generation", |parts, text| {
        decode_into(&mut parts.task.metadata.generation, text)
    }),
    ("metadata.name", |parts, text| {
        decode_into(&mut parts.task.metadata.name, text)
    }),
    ("metadata.uid", |parts, text| {
        decode_into(&mut parts.task.metadata.uid, text)
    }),
    ("metadata.annotations", |parts, text| {
        decode_into(&mut parts.task.metadata.annotations, text)
    }),
    ("spec.agent", |parts, text| {
        decode_into(&mut parts.task.spec.agent, text)
    }),
    ("spec.command", |parts, text| {
        decode_into(&mut parts.task.spec.command, text)
    }),
    ("spec.args", |parts, text| {
        decode_into(&mut parts.task.spec.args, text)
    }),
    ("spec.env", |parts, text| {
        decode_into(&mut parts.task.spec.env, text)
    }),
    ("status.agent", |parts, text| {
        decode_into(&mut parts.status().agent, text)
    }),
    ("status.address", |parts, text| {
        decode_into(&mut parts.status().address, text)
    }),
    ("status.queuedAt", |parts, text| {
        decode_into(&mut parts.status().queued_at, text)
    }),
    ("status.boundAt", |parts, text| {
        decode_into(&mut parts.status().bound_at, text)
    }),
    ("status.startedAt", |parts, text| {
        decode_into(&mut parts.status().started_at, text)
    }),
    ("status.finishedAt", |parts, text| {
        decode_into(&mut parts.status().finished_at, text)
    }),
    ("status.updatedAt", |parts, text| {
        decode_into(&mut parts.status().updated_at, text)
    }),
    ("status.conditions", |parts, text| {
        decode_into(&mut parts.status().conditions, text)
    }),
    ("status.containers", |parts, text| {
        decode_into(&mut parts.status().containers, text)
    }),
    ("metadata.labels", |parts, text| {
        let labels: Option<_> = codec::from_str(text)?;
        parts.common.labels = Arc::new(labels.unwrap_or_default());
        Ok(())
    }),
    ("metadata.ownerReferences", |parts, text| {
        let Task { metadata, spec, .. } = &mut parts.task;
        // Only a Task that was killed can have outlived its Pod.
        if spec.pod.is_none() || spec.killed {
            decode_into(&mut metadata.owner_references, text)?;
            hide_pod_owner(metadata, spec);
        }
        Ok(())
    }),
    ("spec.network.hostname", |parts, text| {
        let network = parts.task.spec.network.as_mut();
        network.map_or(Ok(()), |network| decode_into(&mut network.hostname, text))
    }),
    ("spec.pod.uid", |parts, text| {
        let pod = parts.task.spec.pod.as_mut();
        pod.map_or(Ok(()), |pod| decode_into(&mut pod.uid, text))
    }),
    ("status.process.digest", |parts, text| {
        let run = parts.status().process.as_mut();
        run.map_or(Ok(()), |run| decode_into(&mut run.digest, text))
    }),
];

/// Parses the Tasks of one list, with the same results as [`Cacheable::parse`].
#[derive(Debug)]
pub(crate) struct TaskListParser(ListDecoder<TaskInParts>);

#[derive(Debug)]
struct TaskInParts {
    /// Whether `common` holds only for the task from which it was taken.
    has_own_shape: bool,
    common: CommonTaskParts,
    task: Task,
}

impl TaskListParser {
    pub(crate) fn new() -> Self {
        Self(ListDecoder::new(VARYING_FIELDS))
    }

    pub(crate) fn parse(&mut self, json: &[u8], now: UnixMillis) -> Result<CachedTask> {
        let parts = self.0.decode(utf8(json)?, TaskInParts::decode)?;
        if parts.has_own_shape || has_own_shape(&parts.task) {
            return Ok(CachedTask::parse(codec::from_slice(json)?, now));
        }
        Ok(CachedTask::from_parts(
            &parts.task,
            parts.common.clone(),
            now,
        ))
    }
}

/// Whether the task's shape depends on its annotations, labels or uid.
fn has_own_shape(task: &Task) -> bool {
    has_topology(&task.metadata) || is_retry_pilot(task)
}

impl TaskInParts {
    fn decode(json: &str) -> Result<Self> {
        let mut task: Task = codec::from_str(json)?;
        Ok(Self {
            has_own_shape: has_own_shape(&task),
            common: CommonTaskParts::take(&mut task),
            task,
        })
    }

    fn status(&mut self) -> &mut TaskStatus {
        self.task.status.get_or_insert_default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use stoa_manifests::kinds::PodGang;

    use super::*;
    use crate::model::ShapeInterner;

    const NOW: UnixMillis = UnixMillis::from_ms(2_000_000_000_000);

    /// Tasks with different numbers differ in every varying field. Two in a row have equal labels.
    fn task(number: u32) -> Value {
        let own = format!("x{number}");
        let time = |minute: u32| format!("2026-01-01T00:0{minute}:0{number}.000000Z");
        let metadata = json!({
            "namespace": "n", "name": own, "uid": format!("u{number}"), "generation": number,
            "resourceVersion": number.to_string(), "creationTimestamp": time(0),
            "labels": {"pair": (number / 2).to_string()}, "annotations": {"a": own},
            "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": own, "uid": own}],
        });
        let spec = json!({
            "framework": "f", "agent": own, "command": [own], "args": [own], "env": {"A": own},
            "resources": {"cpus": "1"}, "priority": 0, "affinity": null,
            "network": {"mode": "Bridge", "hostname": own},
            "pod": {"uid": own, "serviceAccountName": "default", "dnsPolicy": "Default"},
        });
        let status = json!({
            "state": "Running", "attempt": 0, "agent": own, "address": own, "queuedAt": time(1),
            "boundAt": time(2), "startedAt": time(3), "finishedAt": time(4), "updatedAt": time(5),
            "conditions": [{"type": "Scheduled", "status": "True", "reason": own}],
            "containers": [{"name": own}],
            "process": {"digest": own, "resources": {"cpus": "1"}, "since": 0},
        });
        json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task",
            "metadata": metadata, "spec": spec, "status": status,
        })
    }

    #[test]
    fn the_tasks_of_a_workload_share_one_parsed_shape() {
        let mut parser = TaskListParser::new();
        let [first, second] = [1, 2].map(|number| {
            parser
                .parse(task(number).to_string().as_bytes(), NOW)
                .unwrap()
        });
        assert!(Arc::ptr_eq(&first.shape, &second.shape));
    }

    /// Queue order and fair shares follow from the cached tasks, so a new leader keeps them.
    #[test]
    fn a_listed_task_is_cached_like_a_watched_one() {
        let term = json!({"topologyKey": "rack", "labelSelector": {"matchLabels": {"pair": "0"}}});
        let avoids = json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]});
        let mut parser = TaskListParser::new();
        let mut listed_shapes = ShapeInterner::default();
        let mut watched_shapes = ShapeInterner::default();
        for (pointer, value) in [
            (
                "/metadata/annotations",
                json!({PodGang::REQUIRED_TOPOLOGY_ANNOTATION: "rack"}),
            ),
            ("/metadata/namespace", json!("other")),
            ("/spec/affinity", json!({"podAntiAffinity": avoids})),
            ("/spec/framework", json!("other")),
            ("/spec/priority", json!(7)),
            ("/spec/pod", Value::Null),
            ("/spec/resources/cpus", json!("2")),
            ("/status/state", json!("Pending")),
            ("/status/state", json!("Failed")),
            ("/status", Value::Null),
            (
                "/metadata/annotations",
                json!({PodGang::PREFERRED_TOPOLOGY_ANNOTATION: "rack"}),
            ),
        ] {
            for number in 0..8 {
                let mut task = task(number);
                if matches!(number, 0..3 | 6) {
                    *task.pointer_mut(pointer).unwrap() = value.clone();
                }
                let mut listed = parser.parse(task.to_string().as_bytes(), NOW).unwrap();
                listed.intern(None, &mut listed_shapes);
                let mut watched = CachedTask::parse(codec::from_value(&task).unwrap(), NOW);
                watched.intern(None, &mut watched_shapes);
                assert_eq!(listed, watched, "{pointer}");
            }
        }
    }
}

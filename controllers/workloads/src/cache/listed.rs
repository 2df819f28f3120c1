//! `ListedObjectDecoder`: decodes what the listed Pods or Tasks of a workload have in common only once.

use std::sync::Arc;

use kube::Resource;
use stoa_client::list_decoder::{ListDecoder, VaryingField, decode_into};
use stoa_manifests::codec;

use super::{CachedObject, TypedObject};
use crate::cached_pod::{CachedPod, SharedPodParts};
use crate::endpoint_task::EndpointTask;

const POD_FIELDS: &[VaryingField<CachedPod>] = &[
    ("metadata.labels", |it, text| {
        let labels: Option<_> = codec::from_str(text)?;
        it.labels = Arc::new(labels.unwrap_or_default());
        Ok(())
    }),
    ("spec.nodeName", |it, text| {
        decode_into(&mut it.node_name, text)
    }),
    ("spec.hostname", |it, text| {
        decode_into(&mut it.hostname, text)
    }),
    ("status", |it, text| {
        codec::from_str(text).map(|status| it.status = Some(status))
    }),
];

const TASK_FIELDS: &[VaryingField<EndpointTask>] = &[
    ("metadata.labels", |it, text| {
        decode_into(&mut it.meta_mut().labels, text)
    }),
    ("metadata.ownerReferences", |it, text| {
        decode_into(&mut it.meta_mut().owner_references, text)
    }),
    ("spec.agent", |it, text| {
        decode_into(&mut it.spec.agent, text)
    }),
    ("spec.network", |it, text| {
        decode_into(&mut it.spec.network, text)
    }),
    ("spec.pod", |it, text| decode_into(&mut it.spec.pod, text)),
    ("status", |it, text| decode_into(&mut it.status, text)),
];

/// Decodes the objects of one list.
#[derive(Debug)]
pub(crate) enum ListedObjectDecoder {
    Pods(ListDecoder<CachedPod>),
    Tasks(ListDecoder<EndpointTask>),
}

impl ListedObjectDecoder {
    /// Returns `None` for a kind whose objects have little in common.
    pub(crate) fn of(plural: &str) -> Option<Self> {
        match plural {
            "pods" => Some(Self::Pods(with_metadata(POD_FIELDS))),
            "tasks" => Some(Self::Tasks(with_metadata(TASK_FIELDS))),
            _ => None,
        }
    }

    pub(crate) fn decode(
        &mut self,
        json: &str,
        parts: &mut SharedPodParts,
    ) -> serde_json::Result<CachedObject> {
        let object = match self {
            Self::Pods(pods) => {
                let pod = pods.decode(json, |json| CachedPod::decode(json, parts))?;
                TypedObject::Pod(Arc::new(pod.clone()))
            }
            Self::Tasks(tasks) => {
                let task = tasks.decode(json, |json| codec::from_str(json))?;
                TypedObject::EndpointTask(Arc::new(task.clone()))
            }
        };
        Ok(CachedObject::new(object, json))
    }
}

fn with_metadata<K: Resource>(fields: &[VaryingField<K>]) -> ListDecoder<K> {
    let metadata: &[VaryingField<K>] = &[
        ("metadata.resourceVersion", |it, text| {
            decode_into(&mut it.meta_mut().resource_version, text)
        }),
        ("metadata.creationTimestamp", |it, text| {
            decode_into(&mut it.meta_mut().creation_timestamp, text)
        }),
        ("metadata.name", |it, text| {
            decode_into(&mut it.meta_mut().name, text)
        }),
        ("metadata.uid", |it, text| {
            decode_into(&mut it.meta_mut().uid, text)
        }),
        ("metadata.annotations", |it, text| {
            decode_into(&mut it.meta_mut().annotations, text)
        }),
    ];
    ListDecoder::new(&[metadata, fields].concat())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cache::WATCHED_KINDS;

    #[test]
    fn a_listed_object_is_cached_like_a_watched_one() {
        for plural in ["pods", "tasks"] {
            let kind = WATCHED_KINDS.iter().find(|it| it.plural == plural).unwrap();
            let mut list = ListedObjectDecoder::of(plural).unwrap();
            let mut parts = SharedPodParts::default();
            for number in 0..4 {
                let own = |field: &str| format!("{field}{number}");
                let metadata = json!({
                    "name": own("name"), "uid": own("uid"), "resourceVersion": own(""),
                    "creationTimestamp": format!("2026-01-01T00:00:0{number}Z"),
                    "labels": {"a": own("label")}, "annotations": {"a": own("annotation")},
                    "managedFields": [{"manager": own("manager")}],
                });
                let spec = match plural {
                    "pods" => {
                        json!({"nodeName": own("a"), "hostname": own("h"), "priority": number / 2})
                    }
                    _ => json!({"agent": own("a"), "pod": {"uid": own("p")}, "killed": number > 1}),
                };
                let status = json!({"podIP": own("10.0.0."), "address": own("10.0.0.")});
                let text =
                    json!({"metadata": metadata, "spec": spec, "status": status}).to_string();
                let listed = list.decode(&text, &mut parts).unwrap();
                let watched = (kind.decode)(&text, &mut parts).unwrap();
                assert_eq!(format!("{listed:?}"), format!("{watched:?}"));
            }
        }
    }
}

//! `CachedPod`: a Pod in the cache. The Pods of one template share their decoded spec and labels.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{Pod, PodSpec, PodStatus};
use kube::Resource;
use kube::core::ObjectMeta;
use serde::de::Error as _;
use stoa_client::kind_cache::{CacheObject, controller_uid};
use stoa_manifests::codec::{self, JsonFields};

use crate::object::ObjectKey;

/// The size of the texts at which [`DecodedTexts`] starts again. It is that of a few hundred templates.
const TEXT_BYTES_MAX: usize = 512 << 10;

/// Even a short text takes this much once it is decoded.
const ENTRY_BYTES_MIN: usize = 1 << 10;

/// A Pod without the large parts that no controller reads. It may be patched, but never written back.
#[derive(Clone, Debug, Default)]
pub struct CachedPod {
    /// It lacks the labels.
    pub(crate) metadata: ObjectMeta,
    pub(crate) labels: Arc<BTreeMap<String, String>>,
    /// It lacks `nodeName` and `hostname`.
    pub(crate) spec: Option<Arc<PodSpec>>,
    pub(crate) node_name: Option<String>,
    pub(crate) hostname: Option<String>,
    pub(crate) status: Option<PodStatus>,
}

/// The parts that the Pods of one template share.
#[derive(Debug, Default)]
pub struct SharedPodParts {
    specs: DecodedTexts<PodSpec>,
    labels: DecodedTexts<BTreeMap<String, String>>,
}

/// The values that have been decoded lately, by their text.
#[derive(Debug, Default)]
struct DecodedTexts<T> {
    by_text: BTreeMap<String, Arc<T>>,
    text_bytes: usize,
}

impl<T: Default> DecodedTexts<T> {
    fn get(
        &mut self,
        text: &str,
        decode: impl FnOnce() -> serde_json::Result<T>,
    ) -> serde_json::Result<Arc<T>> {
        if let Some(known) = self.by_text.get(text) {
            return Ok(Arc::clone(known));
        }
        let value = Arc::new(decode()?);
        if self.text_bytes > TEXT_BYTES_MAX {
            *self = Self::default();
        }
        self.text_bytes += text.len().max(ENTRY_BYTES_MIN);
        self.by_text.insert(text.to_owned(), Arc::clone(&value));
        Ok(value)
    }
}

fn trimmed(mut spec: PodSpec) -> PodSpec {
    if let Some(volumes) = &mut spec.volumes {
        volumes.retain(|volume| volume.ephemeral.is_some());
        volumes.shrink_to_fit();
    }
    // A container takes over a kilobyte, and a decoded list has space for four.
    spec.containers.shrink_to_fit();
    let init = spec.init_containers.iter_mut().flatten();
    for container in spec.containers.iter_mut().chain(init) {
        (container.command, container.args) = (None, None);
        (container.env, container.volume_mounts) = (None, None);
    }
    spec
}

impl CachedPod {
    pub(crate) fn decode(json: &str, parts: &mut SharedPodParts) -> serde_json::Result<Self> {
        let mut pod = Self::default();
        for (name, text) in split(json)? {
            match name {
                "metadata" => pod.decode_metadata(text, parts)?,
                "spec" => pod.decode_spec(text, parts)?,
                "status" => pod.status = Some(codec::from_str(text)?),
                _ => {}
            }
        }
        // Each decoded list has space for four.
        pod.metadata
            .owner_references
            .iter_mut()
            .for_each(Vec::shrink_to_fit);
        let containers = pod
            .status
            .as_mut()
            .and_then(|it| it.container_statuses.as_mut());
        containers.into_iter().for_each(Vec::shrink_to_fit);
        Ok(pod)
    }

    fn decode_metadata(
        &mut self,
        json: &str,
        parts: &mut SharedPodParts,
    ) -> serde_json::Result<()> {
        let mut own = Vec::new();
        for (name, text) in split(json)? {
            match name {
                "labels" if text != "null" => {
                    self.labels = parts.labels.get(text, || codec::from_str(text))?
                }
                _ => own.push((name, text)),
            }
        }
        self.metadata = codec::from_str(&codec::join_fields(own))?;
        Ok(())
    }

    fn decode_spec(&mut self, json: &str, parts: &mut SharedPodParts) -> serde_json::Result<()> {
        let mut shared = Vec::new();
        for (name, text) in split(json)? {
            match name {
                "nodeName" => self.node_name = codec::from_str(text)?,
                "hostname" => self.hostname = codec::from_str(text)?,
                _ => shared.push((name, text)),
            }
        }
        let text = codec::join_fields(shared);
        self.spec = Some(
            parts
                .specs
                .get(&text, || codec::from_str(&text).map(trimmed))?,
        );
        Ok(())
    }
}

impl From<Pod> for CachedPod {
    fn from(mut pod: Pod) -> Self {
        Self {
            node_name: pod.spec.as_mut().and_then(|it| it.node_name.take()),
            hostname: pod.spec.as_mut().and_then(|it| it.hostname.take()),
            spec: pod.spec.map(trimmed).map(Arc::new),
            labels: pod.metadata.labels.take().unwrap_or_default().into(),
            metadata: pod.metadata,
            status: pod.status,
        }
    }
}

fn split(json: &str) -> serde_json::Result<Vec<(&str, &str)>> {
    let fields = JsonFields::of(json).into_vec();
    fields.ok_or_else(|| {
        serde_json::Error::custom("a Pod, its metadata and its spec must be objects")
    })
}

impl CacheObject for CachedPod {
    type Key = ObjectKey;

    fn cache_key(&self) -> ObjectKey {
        ObjectKey::from_metadata(&self.metadata)
    }

    fn controller_uid(&self) -> Option<&str> {
        controller_uid(&self.metadata)
    }

    fn cached_labels(&self) -> Option<&BTreeMap<String, String>> {
        Some(&self.labels)
    }
}

impl Resource for CachedPod {
    type DynamicType = ();
    type Scope = NamespaceResourceScope;

    fn kind((): &()) -> Cow<'_, str> {
        Pod::kind(&())
    }

    fn group((): &()) -> Cow<'_, str> {
        Pod::group(&())
    }

    fn version((): &()) -> Cow<'_, str> {
        Pod::version(&())
    }

    fn plural((): &()) -> Cow<'_, str> {
        Pod::plural(&())
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::object::ApiObject;

    #[test]
    fn pods_share_equal_labels() {
        let mut parts = SharedPodParts::default();
        let [first, second, other] = ["x", "x", "y"].map(|app| {
            let pod = json!({ "metadata": { "name": "p", "labels": { "app": app } } });
            CachedPod::decode(&pod.to_string(), &mut parts).unwrap()
        });
        assert!(Arc::ptr_eq(&first.labels, &second.labels));
        assert_eq!((other.name(), other.label("app")), ("p", Some("y")));
    }

    #[test]
    fn pods_share_a_spec_only_if_it_differs_in_node_and_hostname() {
        let mut specs = SharedPodParts::default();
        let mut decode = |host: &str, subdomain: &str| {
            let spec = json!({ "nodeName": host, "hostname": host, "subdomain": subdomain });
            CachedPod::decode(&json!({ "spec": spec }).to_string(), &mut specs).unwrap()
        };
        let [first, second, other] = [decode("a", "x"), decode("b", "x"), decode("a", "y")];
        assert!(Arc::ptr_eq(&first.spec.unwrap(), &second.spec.unwrap()));
        assert_eq!(second.node_name.as_deref(), Some("b"));
        assert_eq!(second.hostname.as_deref(), Some("b"));
        assert_eq!(other.spec.unwrap().subdomain.as_deref(), Some("y"));
    }
}

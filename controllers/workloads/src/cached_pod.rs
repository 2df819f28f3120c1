//! `CachedPod`: a Pod in the cache. The Pods of one template share one decoded spec.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{Pod, PodSpec, PodStatus};
use kube::Resource;
use kube::core::ObjectMeta;
use manifests::codec::{self, JsonFields};
use serde::de::Error as _;

/// The size of the texts at which [`SharedPodSpecs`] starts again. It is that of about a thousand templates.
const TEXT_BYTES_MAX: usize = 2 << 20;

/// A Pod without the large parts that no controller reads. It may be patched, but never written back.
#[derive(Clone, Debug, Default)]
pub struct CachedPod {
    pub(crate) metadata: ObjectMeta,
    /// It lacks `nodeName` and `hostname`.
    pub(crate) spec: Option<Arc<PodSpec>>,
    pub(crate) node_name: Option<String>,
    pub(crate) hostname: Option<String>,
    pub(crate) status: Option<PodStatus>,
}

/// The specs that have been decoded lately, by their text.
#[derive(Debug, Default)]
pub struct SharedPodSpecs {
    by_text: BTreeMap<String, Arc<PodSpec>>,
    text_bytes: usize,
}

impl SharedPodSpecs {
    fn decode(&mut self, text: String) -> serde_json::Result<Arc<PodSpec>> {
        if let Some(known) = self.by_text.get(&text) {
            return Ok(Arc::clone(known));
        }
        let spec = Arc::new(trimmed(codec::from_str(&text)?));
        if self.text_bytes > TEXT_BYTES_MAX {
            *self = Self::default();
        }
        // A decoded spec takes about twice as much as this.
        self.text_bytes += text.capacity();
        self.by_text.insert(text, Arc::clone(&spec));
        Ok(spec)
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
    pub(crate) fn decode(json: &str, specs: &mut SharedPodSpecs) -> serde_json::Result<Self> {
        let mut pod = Self::default();
        for (name, text) in split(json)? {
            match name {
                "metadata" => pod.metadata = codec::from_str(text)?,
                "spec" => pod.decode_spec(text, specs)?,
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

    fn decode_spec(&mut self, json: &str, specs: &mut SharedPodSpecs) -> serde_json::Result<()> {
        let mut shared = Vec::new();
        for (name, text) in split(json)? {
            match name {
                "nodeName" => self.node_name = codec::from_str(text)?,
                "hostname" => self.hostname = codec::from_str(text)?,
                _ => shared.push((name, text)),
            }
        }
        self.spec = Some(specs.decode(codec::join_fields(shared))?);
        Ok(())
    }
}

impl From<Pod> for CachedPod {
    fn from(mut pod: Pod) -> Self {
        Self {
            node_name: pod.spec.as_mut().and_then(|it| it.node_name.take()),
            hostname: pod.spec.as_mut().and_then(|it| it.hostname.take()),
            spec: pod.spec.map(trimmed).map(Arc::new),
            metadata: pod.metadata,
            status: pod.status,
        }
    }
}

fn split(json: &str) -> serde_json::Result<Vec<(&str, &str)>> {
    let fields = JsonFields::of(json).into_vec();
    fields.ok_or_else(|| serde_json::Error::custom("a Pod and its spec must be objects"))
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

    #[test]
    fn pods_share_a_spec_only_if_it_differs_in_node_and_hostname() {
        let mut specs = SharedPodSpecs::default();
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

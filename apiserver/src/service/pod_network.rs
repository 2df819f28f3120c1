//! Stores the Pod range of the first leader. From then on it is cluster state, and the flags of a
//! replica cannot change it.

use serde_json::json;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::kinds::pod_network::{POD_NETWORK_NAME, PodNetwork, PodNetworkSpec};
use stoa_objects::status::StatusError;
use stoa_objects::{keys, object};
use stoa_registry::read::ReadRevision;

use crate::call::RequestVerb;
use crate::engine::ApiEngine;
use crate::reconcilers::put;

/// 1,024 blocks of 1,021 Pods, in a range that Docker, Podman and flannel do not use.
#[must_use]
pub fn default_pod_network() -> PodNetworkSpec {
    PodNetworkSpec {
        cidr: "10.192.0.0/12".to_owned(),
        block_prefix: 22,
    }
}

/// Checks the Pod range of a server, also against its range of cluster IPs.
pub(super) fn check_flags(options: &super::Options) -> Result<(), String> {
    let pods = stoa_registry::verbs::paired::pod_block::parse_pod_range(&options.pod_network);
    let pods = pods.map_err(|problem| format!("--pod-cidr: {problem}"))?;
    let services = options.service_flags.cidr.unwrap_or_default();
    let (network, prefix_length) = services.parts();
    if pods.overlaps(network, prefix_length) {
        Err(format!(
            "--pod-cidr {pods} overlaps --service-cidr {services}; change one of them"
        ))
    } else {
        Ok(())
    }
}

/// Creates the PodNetwork if it is missing.
pub(super) async fn ensure(engine: &ApiEngine, wanted: &PodNetworkSpec) -> Result<(), StatusError> {
    let view = engine.view(ReadRevision::Latest).await?;
    let Some(item) = view.get(&keys::object(GROUP, "podnetworks", None, POD_NETWORK_NAME)) else {
        let network = json!(PodNetwork::new(POD_NETWORK_NAME, wanted.clone()));
        let resource = (GROUP, "podnetworks", None);
        return match put(engine, RequestVerb::Create, resource, None, &network).await {
            // The PodNetwork was deleted, and the flags do not fit the stored blocks or Services.
            // The leader must start nevertheless.
            Err(refusal) if refusal.code() == 422 => {
                tracing::warn!(%refusal, "create the PodNetwork with `stoa apply`");
                Ok(())
            }
            other => other,
        };
    };
    let stored = object::decode_as::<PodNetwork>(&item.value).map(|network| network.spec);
    if let Some(stored) = stored.filter(|own| own != wanted && *wanted != default_pod_network()) {
        tracing::warn!(
            "--pod-cidr and --pod-block-prefix are ignored: the cluster has /{} blocks of {}; change \
             that with `stoa edit podnetwork {POD_NETWORK_NAME}`",
            stored.block_prefix,
            stored.cidr
        );
    }
    Ok(())
}

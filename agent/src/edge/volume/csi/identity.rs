//! The calls with which a plugin describes and registers itself.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use stoa_csi::message::{
    self, CapabilitiesResponse, ControllerGetCapabilitiesRequest, CsiCall,
    GetPluginCapabilitiesRequest, GetPluginInfoRequest, NodeGetCapabilitiesRequest,
    NodeGetInfoRequest, ProbeRequest, RegistrationInfoRequest, RegistrationStatus,
};
use stoa_manifests::kinds::CsiPlugin;
use stoa_manifests::names;

use crate::volume::csi::PluginDescription;

/// Timeout of these calls. The scan waits for them.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Registers the plugin that a registrar names, and returns its socket. A registrar exits if it gets a
/// failure, so it only ever gets a success.
pub(super) async fn register(registrar: &Path) -> Result<(PathBuf, PluginDescription), String> {
    let info = optional(registrar, RegistrationInfoRequest {})
        .await?
        .unwrap_or_default();
    if info.kind != message::CSI_PLUGIN {
        return Err(format!(
            "plugins of the type {:?} are not supported",
            info.kind
        ));
    }
    let socket = match info.endpoint.trim_start_matches("unix://") {
        "" => registrar.to_owned(),
        endpoint => endpoint.into(),
    };
    let mut description = describe(&socket).await?;
    let published = &mut description.published;
    (
        published.registered,
        published.controller,
        published.attach_required,
    ) = (true, false, false);
    optional(
        registrar,
        RegistrationStatus {
            plugin_registered: true,
        },
    )
    .await?;
    Ok((socket, description))
}

pub(super) async fn probe(socket: &Path) -> Result<(), String> {
    let response = stoa_csi::call(socket, ProbeRequest {}, PROBE_TIMEOUT).await;
    match response.map_err(|error| error.to_string())?.ready {
        Some(false) => Err("it is not ready".to_owned()),
        Some(true) | None => Ok(()),
    }
}

/// Makes a call that an instance of the plugin need not have.
async fn optional<C: CsiCall>(socket: &Path, request: C) -> Result<Option<C::Response>, String> {
    match stoa_csi::call(socket, request, PROBE_TIMEOUT).await {
        Err(error) if error.is_unimplemented() => Ok(None),
        response => response.map(Some).map_err(|error| error.to_string()),
    }
}

pub(super) async fn describe(socket: &Path) -> Result<PluginDescription, String> {
    let services = |response: Option<&CapabilitiesResponse>| -> BTreeSet<i32> {
        let all = response.into_iter().flat_map(|it| &it.capabilities);
        all.filter_map(|one| Some(one.service.as_ref()?.value))
            .collect()
    };
    let driver = optional(socket, GetPluginInfoRequest {})
        .await?
        .unwrap_or_default()
        .name;
    let plugin = optional(socket, GetPluginCapabilitiesRequest {}).await?;
    let has_controller = services(plugin.as_ref()).contains(&message::CONTROLLER_SERVICE);
    let controller = if has_controller {
        optional(socket, ControllerGetCapabilitiesRequest {}).await?
    } else {
        None
    };
    let node = optional(socket, NodeGetCapabilitiesRequest {}).await?;
    let info = optional(socket, NodeGetInfoRequest {})
        .await?
        .unwrap_or_default();
    let topology = info.accessible_topology.unwrap_or_default().segments;
    let mut labels = topology.iter();
    let invalid =
        labels.find_map(|(key, value)| names::label_key(key).or(names::label_value(value)));
    if let Some(problem) = invalid.or(names::label_key(&stoa_manifests::csi::driver_label(
        &driver,
    ))) {
        return Err(format!(
            "its name and its topology must be valid as labels: {problem}"
        ));
    }
    let calls = services(controller.as_ref());
    let capabilities = plugin.into_iter().flat_map(|plugin| plugin.capabilities);
    Ok(PluginDescription {
        published: CsiPlugin {
            driver,
            node_id: Some(info.node_id).filter(|id| !id.is_empty()),
            topology,
            max_volumes: i32::try_from(info.max_volumes_per_node)
                .ok()
                .filter(|count| *count > 0),
            controller: controller.is_some(),
            // Only the instance that has the controller service knows whether it attaches.
            attach_required: calls.contains(&message::PUBLISH_UNPUBLISH_VOLUME)
                || (has_controller && controller.is_none()),
            ..CsiPlugin::default()
        },
        expansion: capabilities
            .filter_map(|one| Some(one.volume_expansion?.value))
            .collect(),
        controller: calls,
        node: services(node.as_ref()),
    })
}

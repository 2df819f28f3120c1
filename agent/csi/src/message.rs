//! The messages of CSI 1.x, with only the fields that Stoa uses. Requests hold secrets and mount
//! flags, and must not be logged.
#![expect(missing_docs, reason = "the CSI specification documents these names")]

mod controller;
mod device_plugin;
mod identity;
mod node;
mod registration;

use std::collections::BTreeMap;

use prost::Message;

pub use controller::*;
pub use device_plugin::*;
pub use identity::*;
pub use node::*;
pub use registration::*;

pub type StringMap = BTreeMap<String, String>;

/// A request, with its method and the type of its response.
pub trait CsiCall: Message + Default + 'static {
    type Response: Message + Default + 'static;
    const METHOD: &str;
    const PATH: &str;
}

macro_rules! calls {
    ($package:literal: $($service:ident.$method:ident($request:ty) -> $response:ty;)*) => {$(
        impl CsiCall for $request {
            type Response = $response;
            const METHOD: &str = stringify!($method);
            const PATH: &str = concat!("/", $package, ".", stringify!($service), "/", stringify!($method));
        }
    )*};
}

calls! { "csi.v1":
    Identity.GetPluginInfo(GetPluginInfoRequest) -> GetPluginInfoResponse;
    Identity.GetPluginCapabilities(GetPluginCapabilitiesRequest) -> CapabilitiesResponse;
    Identity.Probe(ProbeRequest) -> ProbeResponse;
    Controller.ControllerGetCapabilities(ControllerGetCapabilitiesRequest) -> CapabilitiesResponse;
    Controller.CreateVolume(CreateVolumeRequest) -> CreateVolumeResponse;
    Controller.DeleteVolume(DeleteVolumeRequest) -> ();
    Controller.ControllerPublishVolume(ControllerPublishVolumeRequest) -> ControllerPublishVolumeResponse;
    Controller.ControllerUnpublishVolume(ControllerUnpublishVolumeRequest) -> ();
    Controller.ControllerExpandVolume(ControllerExpandVolumeRequest) -> ControllerExpandVolumeResponse;
    Node.NodeGetCapabilities(NodeGetCapabilitiesRequest) -> CapabilitiesResponse;
    Node.NodeGetInfo(NodeGetInfoRequest) -> NodeGetInfoResponse;
    Node.NodeStageVolume(NodeStageVolumeRequest) -> ();
    Node.NodeUnstageVolume(NodeUnstageVolumeRequest) -> ();
    Node.NodePublishVolume(NodePublishVolumeRequest) -> ();
    Node.NodeUnpublishVolume(NodeUnpublishVolumeRequest) -> ();
    Node.NodeGetVolumeStats(NodeGetVolumeStatsRequest) -> NodeGetVolumeStatsResponse;
    Node.NodeExpandVolume(NodeExpandVolumeRequest) -> ();
}

calls! { "pluginregistration":
    Registration.GetInfo(RegistrationInfoRequest) -> RegisteredPluginInfo;
    Registration.NotifyRegistrationStatus(RegistrationStatus) -> ();
}

calls! { "v1beta1":
    Registration.Register(DevicePluginRegistration) -> ();
    DevicePlugin.GetDevicePluginOptions(DevicePluginOptionsRequest) -> DevicePluginOptions;
    DevicePlugin.ListAndWatch(ListDevicesRequest) -> PluginDeviceList;
    DevicePlugin.GetPreferredAllocation(PreferredDevicesRequest) -> DeviceIdLists;
    DevicePlugin.Allocate(DeviceIdLists) -> AllocateResponse;
    DevicePlugin.PreStartContainer(DeviceIdList) -> ();
}

/// Values of [`CsiAccessMode::mode`].
pub const SINGLE_NODE_WRITER: i32 = 1;
pub const MULTI_NODE_READER_ONLY: i32 = 3;
pub const MULTI_NODE_MULTI_WRITER: i32 = 5;
pub const SINGLE_NODE_SINGLE_WRITER: i32 = 6;
pub const SINGLE_NODE_MULTI_WRITER: i32 = 7;

#[derive(Clone, PartialEq, Message)]
pub struct VolumeCapability {
    #[prost(message, optional, tag = "1")]
    pub block: Option<()>,
    #[prost(message, optional, tag = "2")]
    pub mount: Option<MountVolume>,
    #[prost(message, optional, tag = "3")]
    pub access_mode: Option<CsiAccessMode>,
}

#[derive(Clone, PartialEq, Message)]
pub struct MountVolume {
    #[prost(string, tag = "1")]
    pub fs_type: String,
    #[prost(string, repeated, tag = "2")]
    pub mount_flags: Vec<String>,
    #[prost(string, tag = "3")]
    pub volume_mount_group: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct CsiAccessMode {
    #[prost(int32, tag = "1")]
    pub mode: i32,
}

#[derive(Clone, PartialEq, Message)]
pub struct CapacityRange {
    #[prost(int64, tag = "1")]
    pub required_bytes: i64,
}

#[derive(Clone, PartialEq, Message)]
pub struct CsiTopology {
    #[prost(btree_map = "string, string", tag = "1")]
    pub segments: StringMap,
}

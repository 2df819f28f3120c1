//! The kubelet's device plugin API, `v1beta1`.

use prost::Message;

use super::StringMap;

#[derive(Clone, PartialEq, Message)]
pub struct DevicePluginRegistration {
    #[prost(string, tag = "1")]
    pub version: String,
    /// The name of the plugin's socket, which is beside the kubelet's.
    #[prost(string, tag = "2")]
    pub endpoint: String,
    #[prost(string, tag = "3")]
    pub resource_name: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct DevicePluginOptionsRequest {}

#[derive(Clone, PartialEq, Message)]
pub struct DevicePluginOptions {
    #[prost(bool, tag = "1")]
    pub pre_start_required: bool,
    #[prost(bool, tag = "2")]
    pub get_preferred_allocation_available: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct ListDevicesRequest {}

#[derive(Clone, PartialEq, Message)]
pub struct PluginDeviceList {
    #[prost(message, repeated, tag = "1")]
    pub devices: Vec<PluginDevice>,
}

#[derive(Clone, PartialEq, Message)]
pub struct PluginDevice {
    #[prost(string, tag = "1")]
    pub id: String,
    /// `Healthy` or `Unhealthy`.
    #[prost(string, tag = "2")]
    pub health: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct PreferredDevicesRequest {
    #[prost(message, repeated, tag = "1")]
    pub containers: Vec<DeviceChoice>,
}

#[derive(Clone, PartialEq, Message)]
pub struct DeviceChoice {
    #[prost(string, repeated, tag = "1")]
    pub available: Vec<String>,
    #[prost(int32, tag = "3")]
    pub count: i32,
}

/// The devices of each container.
#[derive(Clone, PartialEq, Message)]
pub struct DeviceIdLists {
    #[prost(message, repeated, tag = "1")]
    pub containers: Vec<DeviceIdList>,
}

#[derive(Clone, PartialEq, Message)]
pub struct DeviceIdList {
    #[prost(string, repeated, tag = "1")]
    pub ids: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct AllocateResponse {
    #[prost(message, repeated, tag = "1")]
    pub containers: Vec<ContainerAllocation>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ContainerAllocation {
    #[prost(btree_map = "string, string", tag = "1")]
    pub envs: StringMap,
    #[prost(message, repeated, tag = "2")]
    pub mounts: Vec<AllocatedMount>,
    #[prost(message, repeated, tag = "3")]
    pub devices: Vec<AllocatedDevice>,
    #[prost(btree_map = "string, string", tag = "4")]
    pub annotations: StringMap,
    #[prost(message, repeated, tag = "5")]
    pub cdi_devices: Vec<CdiDeviceName>,
}

#[derive(Clone, PartialEq, Message)]
pub struct AllocatedMount {
    #[prost(string, tag = "1")]
    pub container_path: String,
    #[prost(string, tag = "2")]
    pub host_path: String,
    #[prost(bool, tag = "3")]
    pub read_only: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct AllocatedDevice {
    #[prost(string, tag = "1")]
    pub container_path: String,
    #[prost(string, tag = "2")]
    pub host_path: String,
    /// Some of `r`, `w` and `m`.
    #[prost(string, tag = "3")]
    pub permissions: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct CdiDeviceName {
    /// `VENDOR/CLASS=NAME`.
    #[prost(string, tag = "1")]
    pub name: String,
}

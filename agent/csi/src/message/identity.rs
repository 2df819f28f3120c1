//! The calls with which a plugin describes itself.

use prost::Message;

use super::CsiTopology;

/// Values of [`CsiCapability::service`] for the plugin.
pub const CONTROLLER_SERVICE: i32 = 1;

/// Values of [`CsiCapability::volume_expansion`].
pub const OFFLINE_EXPANSION: i32 = 2;

/// Values of [`CsiCapability::service`] for the controller service.
pub const CREATE_DELETE_VOLUME: i32 = 1;
pub const PUBLISH_UNPUBLISH_VOLUME: i32 = 2;
pub const PUBLISH_READONLY: i32 = 8;
pub const CONTROLLER_EXPAND_VOLUME: i32 = 9;
pub const CONTROLLER_MULTI_WRITER: i32 = 13;

/// Values of [`CsiCapability::service`] for the node service.
pub const STAGE_UNSTAGE_VOLUME: i32 = 1;
pub const GET_VOLUME_STATS: i32 = 2;
pub const NODE_EXPAND_VOLUME: i32 = 3;
pub const NODE_MULTI_WRITER: i32 = 5;
pub const VOLUME_MOUNT_GROUP: i32 = 6;

#[derive(Clone, PartialEq, Message)]
pub struct GetPluginInfoRequest {}

#[derive(Clone, PartialEq, Message)]
pub struct GetPluginInfoResponse {
    #[prost(string, tag = "1")]
    pub name: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct ProbeRequest {}

/// A plugin that leaves `ready` unset is ready.
#[derive(Clone, PartialEq, Message)]
pub struct ProbeResponse {
    #[prost(message, optional, tag = "1")]
    pub ready: Option<bool>,
}

#[derive(Clone, PartialEq, Message)]
pub struct GetPluginCapabilitiesRequest {}

#[derive(Clone, PartialEq, Message)]
pub struct ControllerGetCapabilitiesRequest {}

#[derive(Clone, PartialEq, Message)]
pub struct NodeGetCapabilitiesRequest {}

/// The three services encode their capabilities alike.
#[derive(Clone, PartialEq, Message)]
pub struct CapabilitiesResponse {
    #[prost(message, repeated, tag = "1")]
    pub capabilities: Vec<CsiCapability>,
}

#[derive(Clone, PartialEq, Message)]
pub struct CsiCapability {
    #[prost(message, optional, tag = "1")]
    pub service: Option<CapabilityType>,
    #[prost(message, optional, tag = "2")]
    pub volume_expansion: Option<CapabilityType>,
}

#[derive(Clone, PartialEq, Message)]
pub struct CapabilityType {
    #[prost(int32, tag = "1")]
    pub value: i32,
}

#[derive(Clone, PartialEq, Message)]
pub struct NodeGetInfoRequest {}

#[derive(Clone, PartialEq, Message)]
pub struct NodeGetInfoResponse {
    #[prost(string, tag = "1")]
    pub node_id: String,
    /// 0 means no limit.
    #[prost(int64, tag = "2")]
    pub max_volumes_per_node: i64,
    #[prost(message, optional, tag = "3")]
    pub accessible_topology: Option<CsiTopology>,
}

//! The kubelet's plugin registration, which a driver's `node-driver-registrar` serves.

use prost::Message;

/// The value of [`RegisteredPluginInfo::kind`] for a CSI plugin.
pub const CSI_PLUGIN: &str = "CSIPlugin";

#[derive(Clone, PartialEq, Message)]
pub struct RegistrationInfoRequest {}

#[derive(Clone, PartialEq, Message)]
pub struct RegisteredPluginInfo {
    #[prost(string, tag = "1")]
    pub kind: String,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(string, tag = "3")]
    pub endpoint: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct RegistrationStatus {
    #[prost(bool, tag = "1")]
    pub plugin_registered: bool,
}

//! CNI: network configurations, plugin requests and results.
//!
//! Follows version 1.1.0 of the containernetworking/cni specification, and also reads older result
//! formats.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use stoa_manifests::codec;

use super::dns::Dns;
use super::port::PublishedPort;

/// A CNI network configuration list: plugins that are called in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CniConfigList {
    /// The name by which tasks select the network.
    pub(crate) name: String,
    /// The version in which the plugins are called.
    #[serde(default = "oldest")]
    pub(crate) cni_version: String,
    /// Further versions that the configuration supports.
    #[serde(default, skip_serializing)]
    cni_versions: Vec<String>,
    /// Whether CHECK must not be called for this network.
    #[serde(default)]
    pub(crate) disable_check: bool,
    /// The configuration of each plugin.
    pub(crate) plugins: Vec<Map<String, Value>>,
}

/// The versions of the specification that the agent supports, oldest first.
const VERSIONS: [&str; 7] = [
    "0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0",
];

fn oldest() -> String {
    "0.2.0".to_owned()
}

/// A CNI operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CniCommand {
    /// Sets up a run's network.
    Add,
    /// Verifies that the network is still as it was set up.
    Check,
    /// Tears the network down.
    Del,
}

impl CniCommand {
    /// The value of `CNI_COMMAND`.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Add => "ADD",
            Self::Check => "CHECK",
            Self::Del => "DEL",
        }
    }
}

impl CniConfigList {
    /// Parses a network configuration: a list (`.conflist`) or a single plugin (`.conf`).
    ///
    /// # Errors
    /// A description of what is invalid.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let value: Value = codec::from_str(text).map_err(|e| format!("is not valid JSON: {e}"))?;
        let is_list = value.get("plugins").is_some();
        let chain = if is_list {
            value
        } else {
            let common = ["name", "cniVersion", "cniVersions"]
                .map(|key| (key.to_owned(), value[key].clone()));
            let given = common.into_iter().filter(|(_, value)| !value.is_null());
            let mut chain: Map<String, Value> = given.collect();
            chain.insert("plugins".to_owned(), json!([value]));
            Value::Object(chain)
        };
        let mut chain: Self = codec::from_value(&chain).map_err(|e| format!("is invalid: {e}"))?;
        chain.select_version();
        if chain.name.is_empty() || chain.plugins.is_empty() {
            return Err("needs a name and at least one plugin".to_owned());
        }
        // A plugin must be a program in a plugin directory, so its type may not be a path.
        let is_plain = |name: &str| !name.is_empty() && !name.contains('/') && name != "..";
        if chain.plugin_types().all(is_plain) {
            Ok(chain)
        } else {
            Err("has a plugin whose type is not the name of a program".to_owned())
        }
    }

    /// Selects the highest of `cniVersion` and `cniVersions` that the agent supports.
    fn select_version(&mut self) {
        let mut offered = std::mem::take(&mut self.cni_versions);
        offered.push(self.cni_version.clone());
        let is_offered = |version: &&str| offered.iter().any(|one| one == version);
        if let Some(highest) = VERSIONS.into_iter().rfind(is_offered) {
            highest.clone_into(&mut self.cni_version);
        }
    }

    fn plugin_types(&self) -> impl Iterator<Item = &str> {
        self.plugins.iter().map(plugin_type)
    }

    /// Whether any plugin supports port mappings.
    pub(crate) fn supports_port_mappings(&self) -> bool {
        self.plugins.iter().any(has_port_mappings_capability)
    }

    /// Builds a plugin's input, with the previous plugin's result as `prevResult`.
    pub(crate) fn request(
        &self,
        plugin: &Map<String, Value>,
        ports: &[PublishedPort],
        result: Option<&Value>,
    ) -> Value {
        let mut request = plugin.clone();
        request.remove("capabilities");
        let mut set = |key: &str, value| request.insert(key.to_owned(), value);
        set("name", json!(self.name));
        set("cniVersion", json!(self.cni_version));
        if has_port_mappings_capability(plugin) && !ports.is_empty() {
            let ports: Vec<Value> = ports.iter().map(port_mapping).collect();
            set("runtimeConfig", json!({ "portMappings": ports }));
        }
        if let Some(result) = result {
            set("prevResult", result.clone());
        }
        Value::Object(request)
    }
}

/// The name of a plugin's program.
pub(crate) fn plugin_type(plugin: &Map<String, Value>) -> &str {
    plugin.get("type").and_then(Value::as_str).unwrap_or("")
}

fn has_port_mappings_capability(plugin: &Map<String, Value>) -> bool {
    let capabilities = plugin.get("capabilities");
    capabilities.is_some_and(|all| all["portMappings"] == Value::Bool(true))
}

fn port_mapping(port: &PublishedPort) -> Value {
    let mut mapping = json!({
        "hostPort": port.outside,
        "containerPort": port.inside,
        "protocol": port.protocol.to_string(),
    });
    if let Some(address) = port.address {
        mapping["hostIP"] = json!(address);
    }
    mapping
}

/// Returns the run's first address from a CNI result.
pub(crate) fn address(result: &Value) -> Option<IpAddr> {
    // Before version 0.3 a result had one `ip4` and one `ip6` field.
    let addresses = [
        &result["ips"][0]["address"],
        &result["ip4"]["ip"],
        &result["ip6"]["ip"],
    ];
    let text = addresses.into_iter().find_map(Value::as_str)?;
    text.split('/').next()?.parse().ok()
}

/// Returns the DNS settings from a CNI result.
pub(crate) fn dns(result: &Value) -> Dns {
    codec::from_value::<Dns>(&result["dns"]).unwrap_or_default()
}

/// Extracts a failed plugin's error message from its stdout. Falls back to stderr, then the exit
/// status.
pub(crate) fn error_message(output: &[u8], stderr: &[u8], status: &str) -> String {
    /// Maximum length of the message, since a plugin can print anything.
    const MESSAGE_CHARS_MAX: usize = 1_000;
    let response: Value = codec::from_slice(output).unwrap_or_default();
    let parts = [&response["msg"], &response["details"]];
    let message: Vec<&str> = parts.into_iter().filter_map(Value::as_str).collect();
    let message = message.join(": ");
    let stderr = String::from_utf8_lossy(stderr);
    let message = [message.as_str(), stderr.as_ref(), status];
    let mut message = message
        .into_iter()
        .map(|message| message.trim_matches([' ', ':', '\n']));
    let message = message
        .find(|message| !message.is_empty())
        .unwrap_or_default();
    message.chars().take(MESSAGE_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::port::PortProtocol;

    const LIST: &str = r#"{"name": "lab", "cniVersion": "1.0.0", "plugins": [
        {"type": "bridge", "ipam": {"type": "host-local"}},
        {"type": "portmap", "capabilities": {"portMappings": true}}]}"#;

    fn port() -> PublishedPort {
        PublishedPort {
            protocol: PortProtocol::Tcp,
            address: None,
            outside: 8088,
            inside: 80,
        }
    }

    #[test]
    fn lists_and_single_plugins_are_parsed() {
        let chain = CniConfigList::parse(LIST).unwrap();
        assert_eq!(
            chain.plugin_types().collect::<Vec<_>>(),
            ["bridge", "portmap"]
        );
        assert!(chain.supports_port_mappings());
        let alone =
            CniConfigList::parse(r#"{"name": "one", "type": "bridge", "bridge": "b0"}"#).unwrap();
        assert_eq!(
            (alone.name.as_str(), alone.cni_version.as_str()),
            ("one", "0.2.0")
        );
        assert_eq!(alone.plugins[0]["bridge"], "b0");
        assert!(!alone.supports_port_mappings());
    }

    #[test]
    fn invalid_configurations_are_rejected_with_a_reason() {
        let table = [
            ("{", "is not valid JSON"),
            ("[]", "is invalid"),
            (r#"{"type": "bridge"}"#, "is invalid: missing field `name`"),
            (r#"{"name": "x", "plugins": []}"#, "needs a name"),
            (r#"{"name": "x", "plugins": [{}]}"#, "has a plugin"),
            (r#"{"name": "x", "type": "../../bin/sh"}"#, "has a plugin"),
        ];
        for (text, wanted) in table {
            let refused = CniConfigList::parse(text).unwrap_err();
            assert!(refused.starts_with(wanted), "{text}: {refused}");
        }
    }

    #[test]
    fn plugin_requests_follow_their_capabilities() {
        let chain = CniConfigList::parse(LIST).unwrap();
        let last = json!({"ips": []});
        let request = |index: usize| chain.request(&chain.plugins[index], &[port()], Some(&last));
        let wanted = json!({
            "name": "lab", "cniVersion": "1.0.0", "type": "bridge",
            "ipam": {"type": "host-local"}, "prevResult": last,
        });
        assert_eq!(request(0), wanted);
        let ports = json!([{"hostPort": 8088, "containerPort": 80, "protocol": "tcp"}]);
        let wanted = json!({
            "name": "lab", "cniVersion": "1.0.0", "type": "portmap",
            "runtimeConfig": {"portMappings": ports}, "prevResult": last,
        });
        assert_eq!(request(1), wanted);
    }

    #[test]
    fn results_of_all_versions_are_parsed() {
        let table = [
            (
                json!({"ips": [{"address": "10.1.0.5/24"}]}),
                Some("10.1.0.5"),
            ),
            (json!({"ip4": {"ip": "10.1.0.6/24"}}), Some("10.1.0.6")),
            (json!({"ips": [{"address": "fd00::5/64"}]}), Some("fd00::5")),
            (json!({}), None),
            (json!(7), None),
        ];
        for (result, wanted) in table {
            let wanted = wanted.map(|text| text.parse().unwrap());
            assert_eq!(address(&result), wanted, "{result}");
        }
    }

    #[test]
    fn errors_quote_the_plugins_message() {
        let said = br#"{"code": 11, "msg": "no free address", "details": "lab is full"}"#;
        let table: [(&[u8], &[u8], &str); 4] = [
            (said, b"log", "no free address: lab is full"),
            (br#"{"msg": "busy"}"#, b"", "busy"),
            (b"", b"cannot find libc\n", "cannot find libc"),
            (b"?", b"", "exit status: 1"),
        ];
        for (output, complaints, wanted) in table {
            assert_eq!(error_message(output, complaints, "exit status: 1"), wanted);
        }
    }

    #[test]
    fn plugins_are_called_in_the_highest_supported_version() {
        for (one, several, expected) in [
            ("0.3.1", &["0.3.1", "1.0.0"][..], "1.0.0"),
            ("1.0.0", &["0.4.0"], "1.0.0"),
            ("0.3.1", &["9.0.0", "1.1.0", "0.4.0"], "1.1.0"),
            ("9.0.0", &[], "9.0.0"),
        ] {
            let list = json!({
                "name": "n", "cniVersion": one, "cniVersions": several, "plugins": [{"type": "p"}],
            });
            let chain = CniConfigList::parse(&list.to_string()).unwrap();
            let request = chain.request(&chain.plugins[0], &[], None);
            assert_eq!(request["cniVersion"], expected, "{list}");
        }
    }
}

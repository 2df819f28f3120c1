//! Writes the kubeconfig for kubectl and other Kubernetes clients.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use serde_json::{Value, json};
pub use stoa_client::kubeconfig::SERVERS_EXTENSION;

use super::{CertAndKey, ClusterCa};

/// What a kubeconfig with one context contains.
#[derive(Clone, Copy, Debug)]
pub struct KubeconfigParts<'a> {
    /// The server that clients try first.
    pub url: &'a str,
    /// The trusted CAs in PEM.
    pub ca: &'a str,
    /// The user's name.
    pub user: &'a str,
    /// The user's certificate and key.
    pub credential: &'a CertAndKey,
    /// The default namespace.
    pub namespace: &'a str,
}

/// The administrator's kubeconfig.
#[must_use]
pub fn kubeconfig(cluster_ca: &ClusterCa, admin: &CertAndKey, url: &str) -> String {
    let parts = KubeconfigParts {
        url,
        ca: cluster_ca.certificate_pem(),
        user: "admin",
        credential: admin,
        namespace: "default",
    };
    parts.to_yaml()
}

impl KubeconfigParts<'_> {
    /// Embeds the certificates, so that the file can be copied elsewhere.
    #[must_use]
    pub fn to_yaml(&self) -> String {
        let ca = STANDARD.encode(self.ca);
        let certificate = STANDARD.encode(&self.credential.certificate);
        let key = STANDARD.encode(&self.credential.key);
        let url = self.url;
        let user = scalar(self.user);
        let namespace = scalar(self.namespace);
        format!(
            "apiVersion: v1
kind: Config
current-context: stoa
clusters:
- name: stoa
  cluster:
    server: {url}
    certificate-authority-data: {ca}
users:
- name: {user}
  user:
    client-certificate-data: {certificate}
    client-key-data: {key}
contexts:
- name: stoa
  context:
    cluster: stoa
    user: {user}
    namespace: {namespace}
"
        )
    }
}

/// Quotes a name, such as `no` or `a: b`, unless it is one of the administrator's kubeconfig.
fn scalar(name: &str) -> String {
    match name {
        "admin" | "default" => name.to_owned(),
        _ => json!(name).to_string(),
    }
}

/// Returns the kubeconfig with these servers (`https://host:port`) listed for each of its clusters.
/// Returns `None` if it already lists them or is not a kubeconfig.
#[must_use]
pub fn with_servers(text: &str, servers: &[String]) -> Option<String> {
    let before = stoa_manifests::decode::parse_value(text.as_bytes()).ok()?;
    let mut after = before.clone();
    for named in after.get_mut("clusters")?.as_array_mut()? {
        let cluster = named.get_mut("cluster")?.as_object_mut()?;
        let extensions = cluster.entry("extensions").or_insert_with(|| json!([]));
        if extensions.is_null() {
            *extensions = json!([]);
        }
        let extensions = extensions.as_array_mut()?;
        extensions.retain(|one| one.get("name").and_then(Value::as_str) != Some(SERVERS_EXTENSION));
        extensions.push(json!({"name": SERVERS_EXTENSION, "extension": {"servers": servers}}));
    }
    if after == before {
        return None;
    }
    Some(stoa_manifests::decode::to_yaml(&after))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "
kind: Config
clusters:
- name: stoa
  cluster:
    server: https://a:1
    certificate-authority-data: TFMwdA==
    extensions:
    - {name: theirs, extension: {kept: true}}
- name: bare
  cluster: {server: 'https://b:1', extensions: null}
users: []
";

    #[test]
    fn servers_are_named_once_and_nothing_else_changes() {
        let urls = |names: &[&str]| -> Vec<String> {
            names
                .iter()
                .map(|name| format!("https://{name}:1"))
                .collect()
        };
        let once = with_servers(TEXT, &urls(&["a", "b"])).unwrap();
        assert_eq!(with_servers(&once, &urls(&["a", "b"])), None);
        let twice = with_servers(&once, &urls(&["a", "c"])).unwrap();
        let found = stoa_manifests::decode::parse_value(twice.as_bytes()).unwrap();
        let ours = json!({"name": SERVERS_EXTENSION, "extension": {"servers": ["https://a:1", "https://c:1"]}});
        let theirs = json!({"name": "theirs", "extension": {"kept": true}});
        let expected = json!({"kind": "Config", "users": [], "clusters": [
            {"name": "stoa", "cluster": {
                "server": "https://a:1", "certificate-authority-data": "TFMwdA==",
                "extensions": [theirs, ours],
            }},
            {"name": "bare", "cluster": {"server": "https://b:1", "extensions": [ours]}},
        ]});
        assert_eq!(found, expected);
    }

    #[test]
    fn each_value_stays_on_its_line() {
        let long = "QUJD".repeat(100);
        let text = format!("clusters: [{{cluster: {{}}}}]\nclient-key-data: {long}\n");
        let written = with_servers(&text, &["https://a:1".to_owned()]).unwrap();
        let line = format!("client-key-data: {long}");
        assert!(written.lines().any(|one| one == line), "{written}");
    }

    #[test]
    fn other_files_are_left_alone() {
        for text in [
            "",
            "[]",
            "clusters: 7",
            "clusters: [7]",
            "clusters: [{cluster: {extensions: 7}}]",
        ] {
            assert_eq!(
                with_servers(text, &["https://a:1".to_owned()]),
                None,
                "{text}"
            );
        }
    }
}

//! The store keys of objects: `/<group or core>/<plural>/<namespace or ->/<name>`.
//!
//! Keys sort as kubectl lists objects: by namespace, then by name. `-` is not a valid namespace and
//! no part may contain a slash, so keys never collide.

use bytes::Bytes;

use crate::registry::ResourceDescriptor;
use crate::registry::builtin::{CRD_GROUP, CRD_PLURAL};

const CORE: &str = "core";
const NO_NAMESPACE: &str = "-";

/// The parts of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObjectKeyParts<'a> {
    /// API group; empty for the core group.
    pub group: &'a str,
    /// The resource's plural name.
    pub plural: &'a str,
    /// None for cluster-scoped kinds.
    pub namespace: Option<&'a str>,
    /// `metadata.name`.
    pub name: &'a str,
}

/// The key of one object.
#[must_use]
pub fn object(group: &str, plural: &str, namespace: Option<&str>, name: &str) -> Bytes {
    let namespace = namespace.unwrap_or(NO_NAMESPACE);
    ["", group_segment(group), plural, namespace, name]
        .join("/")
        .into()
}

/// Returns the key of an object of this resource.
#[must_use]
pub fn for_object(resource: &ResourceDescriptor, namespace: Option<&str>, name: &str) -> Bytes {
    let namespace = resource.effective_namespace(namespace);
    let stored = resource.stored();
    object(&stored.group, &stored.plural, namespace, name)
}

/// The objects that can be created on a full disk, because they stop the client that fills it.
pub const ESSENTIAL_PREFIXES: &[&[u8]] = &[b"/stoa.dev/revocations/", b"/stoa.dev/throttles/"];

/// The objects that need not stay in memory. Rows only accumulate, and few are ever read again.
pub const COLD_PREFIXES: &[&[u8]] = &[b"/stoa.dev/runhistories/"];

/// The prefix of the keys that bind an agent's name to its public key.
pub const AGENT_IDENTITIES: &[u8] = b"/agent-identities/";

/// Returns the key that records the public key with which an agent joined. It cannot collide with
/// an object's key, which has four parts.
#[must_use]
pub fn agent_identity(name: &str) -> Bytes {
    format!("/agent-identities/{name}").into()
}

/// Returns the key of the wrapped data encryption keys. It cannot collide with an object's key
/// either.
#[must_use]
pub fn data_keys() -> Bytes {
    Bytes::from_static(b"/vault/data-keys")
}

/// The prefix of the keys that record used join tokens.
pub const USED_TOKENS: &[u8] = b"/used-tokens/";

/// Returns the key that marks the join token with this nonce as used.
#[must_use]
pub fn used_token(nonce: &str) -> Bytes {
    format!("/used-tokens/{nonce}").into()
}

/// Returns the key of the CA rotation record.
#[must_use]
pub fn ca_rotation() -> Bytes {
    Bytes::from_static(b"/authority/succession")
}

/// The prefix of the keys in which each server records its progress in the CA rotation.
pub const CA_ROTATION_SERVERS: &[u8] = b"/authority/servers/";

/// Returns the key of one server's CA rotation progress.
#[must_use]
pub fn ca_rotation_server(server: &str) -> Bytes {
    format!("/authority/servers/{server}").into()
}

/// Returns the key that holds the new CA's hash once this agent has presented a certificate issued
/// by it.
#[must_use]
pub fn agent_ca(name: &str) -> Bytes {
    format!("/authority/agents/{name}").into()
}

/// Returns the key under which the CustomResourceDefinitions of a group claim their names.
#[must_use]
pub fn name_claims(group: &str) -> Bytes {
    Bytes::from(format!("/names/{group}"))
}

/// Returns the key that records the author of the workload with this uid.
#[must_use]
pub fn workload_author(uid: &str) -> Bytes {
    format!("/workload-authors/{uid}").into()
}

/// Returns the key that names the PersistentVolume which a restore has found for this claim.
#[must_use]
pub fn restored_claim(namespace: &str, name: &str) -> Bytes {
    format!("/restored-claims/{namespace}:{name}").into()
}

/// Returns the key that records which namespace got this uid last.
#[must_use]
pub fn namespace_uid(uid: u32) -> Bytes {
    format!("/namespace-uids/{uid}").into()
}

/// Returns the key that changes whenever the quota of a pool does.
#[must_use]
pub fn pool_quotas() -> Bytes {
    Bytes::from_static(b"/pool-quotas")
}

/// Returns the key of the ranges of cluster IPs and node ports.
#[must_use]
pub fn service_ranges() -> Bytes {
    Bytes::from_static(b"/service-ranges")
}

/// Returns the key of the address of the load balancer in front of the servers.
#[must_use]
pub fn load_balancer() -> Bytes {
    Bytes::from_static(b"/load-balancer")
}

/// Returns the key that records that the default StorageClass was created.
#[must_use]
pub fn default_class_record() -> Bytes {
    Bytes::from_static(b"/default-storage-class")
}

/// The prefix of the keys that record which Service has a node port.
pub const NODE_PORTS: &[u8] = b"/node-ports/";

/// Returns the key that records which Service has this node port.
#[must_use]
pub fn node_port(number: i32) -> Bytes {
    format!("/node-ports/{number}").into()
}

/// Returns the key of the claims on a host of the built-in Ingress.
#[must_use]
pub fn shared_host(host: &str) -> Bytes {
    format!("/shared-hosts/{host}").into()
}

/// Returns the key of the claims of load balancers and external IPs on a port number.
#[must_use]
pub fn shared_port(number: i32) -> Bytes {
    format!("/shared-ports/{number}").into()
}

/// Returns the key of the cluster's data version, and of the progress of its migrations.
#[must_use]
pub fn data_version() -> Bytes {
    Bytes::from_static(b"/data-version")
}

/// The prefix of the keys in which servers announce a data version above the cluster's.
pub const SERVER_VERSIONS: &[u8] = b"/server-versions/";

/// Returns the key of the data version of the member with this id.
#[must_use]
pub fn server_version(member: u64) -> Bytes {
    format!("/server-versions/{member}").into()
}

/// Returns the key of a custom resource's definition.
#[must_use]
pub fn definition(group: &str, plural: &str) -> Bytes {
    object(CRD_GROUP, CRD_PLURAL, None, &format!("{plural}.{group}"))
}

/// The common prefix of a resource's keys.
#[must_use]
pub fn resource_prefix(group: &str, plural: &str) -> Bytes {
    format!("/{}/{plural}/", group_segment(group)).into()
}

/// Returns the key prefix for a list of the resource, in one namespace or in all.
#[must_use]
pub fn list_prefix(resource_: &ResourceDescriptor, namespace: Option<&str>) -> Bytes {
    let stored = resource_.stored();
    let group = &stored.group;
    let plural = &stored.plural;
    match resource_.effective_namespace(namespace) {
        Some(namespace) => object(group, plural, Some(namespace), ""),
        None => resource_prefix(group, plural),
    }
}

/// Splits a key. Returns `None` if it is not an object's key.
#[must_use]
pub fn parse(key: &[u8]) -> Option<ObjectKeyParts<'_>> {
    let text = std::str::from_utf8(key).ok()?.strip_prefix('/')?;
    let mut words = text.splitn(4, '/');
    let group = words.next()?;
    let plural = words.next()?;
    let namespace = words.next()?;
    let name = words.next()?;
    Some(ObjectKeyParts {
        group: if group == CORE { "" } else { group },
        plural,
        namespace: (namespace != NO_NAMESPACE).then_some(namespace),
        name,
    })
}

fn group_segment(group: &str) -> &str {
    if group.is_empty() { CORE } else { group }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trip() {
        for (group, plural, namespace, name, text) in [
            (
                "",
                "namespaces",
                None,
                "default",
                "/core/namespaces/-/default",
            ),
            ("stoa.dev", "tasks", Some("a"), "x", "/stoa.dev/tasks/a/x"),
            (
                "rbac.x",
                "roles",
                Some("a"),
                "system:x",
                "/rbac.x/roles/a/system:x",
            ),
        ] {
            let key = object(group, plural, namespace, name);
            assert_eq!(key, text);
            assert_eq!(
                parse(&key),
                Some(ObjectKeyParts {
                    group,
                    plural,
                    namespace,
                    name
                })
            );
        }
        assert_eq!(parse(&agent_identity("a1")), None);
        assert_eq!(parse(&data_keys()), None);
        assert_eq!(parse(&name_claims("a.example.com")), None);
        for foreign in [&b""[..], b"/a/b/c", b"x/a/b/c/d", b"/\xff/b/c/d"] {
            assert_eq!(parse(foreign), None);
        }
    }
}

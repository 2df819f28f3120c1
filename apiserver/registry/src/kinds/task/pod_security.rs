//! Kubernetes' Pod Security Standards for tasks. A namespace chooses a level for each of three modes by the labels
//! `pod-security.kubernetes.io/enforce`, `warn` and `audit`.

use std::collections::BTreeSet;
use std::fmt;

use serde_json::Value;
use stoa_manifests::kinds::TaskSpec;
use stoa_manifests::kinds::tenant::LOCAL_IMAGES_ANNOTATION;
use stoa_manifests::ports;

use super::process::{self, TaskProcessSpec};

/// The prefix of the labels and of the audit annotation.
pub(crate) const PREFIX: &str = "pod-security.kubernetes.io";

/// Capabilities that the level `baseline` may add.
pub(crate) const BASELINE_CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// The annotation of a namespace that lists the servers from which the agents may fetch its `uris`.
pub(crate) const URI_HOSTS_ANNOTATION: &str = "stoa.dev/uri-hosts";

const MODES: [&str; 3] = ["enforce", "warn", "audit"];

/// A Pod Security level: how much host access the tasks of a namespace may have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PodSecurityLevel {
    #[default]
    Privileged,
    Baseline,
    Restricted,
}

/// The levels of a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PodSecurityLevels {
    pub(crate) enforce: PodSecurityLevel,
    pub(crate) warn: PodSecurityLevel,
    pub(crate) audit: PodSecurityLevel,
    /// Whether `enforce` alone decides about host access: in `kube-system`, and with the label `privileged`.
    pub(crate) waives_permissions: bool,
    /// Each is `HOST`, `HOST:PORT` or `*`.
    pub(crate) uri_hosts: Vec<String>,
    /// Whether an image may be a path of the host, for a writer who has the permission `hostpaths`.
    allows_local_images: bool,
}

impl PodSecurityLevels {
    /// Reads the labels. As in Kubernetes, a stored value that is not a level counts as
    /// `restricted`.
    pub(crate) fn from_namespace(namespace: &Value) -> Self {
        let level =
            |text: &str| PodSecurityLevel::parse(text).unwrap_or(PodSecurityLevel::Restricted);
        let [enforce, warn, audit] = MODES.map(|mode| {
            let text = label(namespace, mode).as_str();
            text.map(level).unwrap_or_default()
        });
        let hosts = namespace["metadata"]["annotations"][URI_HOSTS_ANNOTATION].as_str();
        let hosts = hosts.into_iter().flat_map(|list| list.split(','));
        Self {
            enforce,
            warn,
            audit,
            waives_permissions: namespace["metadata"]["name"] == "kube-system"
                || label(namespace, "enforce") == "privileged",
            uri_hosts: hosts.map(|host| host.trim().to_owned()).collect(),
            allows_local_images: namespace["metadata"]["annotations"][LOCAL_IMAGES_ANNOTATION]
                == "true",
        }
    }
}

/// Returns true if a label of a namespace names a mode, but no level.
pub(crate) fn is_invalid_label(key: &str, value: &str) -> bool {
    matches!(key.split_once('/'), Some((PREFIX, mode)) if MODES.contains(&mode))
        && PodSecurityLevel::parse(value).is_none()
}

fn label<'a>(namespace: &'a Value, mode: &str) -> &'a Value {
    &namespace["metadata"]["labels"][format!("{PREFIX}/{mode}")]
}

impl fmt::Display for PodSecurityLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Privileged => "privileged",
            Self::Baseline => "baseline",
            Self::Restricted => "restricted",
        })
    }
}

impl PodSecurityLevel {
    fn parse(text: &str) -> Option<Self> {
        let mut all = [Self::Privileged, Self::Baseline, Self::Restricted].into_iter();
        all.find(|level| level.to_string() == text)
    }

    /// What the task must change to meet this level. Each entry begins with the path of a field in the spec.
    pub(crate) fn violations(
        self,
        spec: &TaskSpec,
        levels: &PodSecurityLevels,
    ) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        if self == Self::Privileged {
            return found;
        }
        let is_allowed = |field: &str| levels.allows_local_images && field.ends_with("image");
        let paths = process::host_paths(spec).into_iter();
        let paths = paths.filter(|field| !is_allowed(field));
        found.extend(paths.map(|field| format!("{field} must not name a path of the host")));
        let shared = process::host_kernel_fields(spec).into_iter();
        found.extend(shared.map(|field| format!("{field} must not affect the host")));
        // The agent fetches from the host's network, to which no NetworkPolicy applies.
        let is_listed = |host: &str| {
            let mut listed = levels.uri_hosts.iter();
            listed.any(|one| one == "*" || one.eq_ignore_ascii_case(host))
        };
        let unlisted = process::uri_hosts(spec).filter(|(_, host)| !is_listed(host));
        found.extend(unlisted.map(|(field, _)| {
            format!("{field} must name a host in the namespace's annotation {URI_HOSTS_ANNOTATION}")
        }));
        let processes = process::all(spec);
        let has_image = processes.iter().any(|process| process.image.is_some());
        if has_image && spec.mesos_parent().is_some() {
            // The default executor is a host process, with which the image would share sockets.
            found.insert("mesos.parent must not be set for an image".to_owned());
        }
        for process in processes {
            // A host process could pass a directory file descriptor to root in the container, with
            // which it shares sockets.
            if has_image && process.image.is_none() {
                let field = process.field("image");
                found.insert(format!(
                    "{field} must be set if another process has an image"
                ));
            }
            found.extend(baseline_violations(spec, &process));
            if self == Self::Restricted {
                found.extend(restricted_violations(&process));
            }
        }
        found
    }
}

fn baseline_violations(
    spec: &TaskSpec,
    process: &TaskProcessSpec<'_>,
) -> impl Iterator<Item = String> + use<> {
    let has_image = process.image.is_some();
    let field = |name: &str, is_violated: bool| is_violated.then(|| name.to_owned());
    let (network_field, network_rule) = match spec.pod {
        Some(_) => ("hostNetwork", "must not be true"),
        None => ("network.mode", "must not be Host"),
    };
    violated([
        (
            field(
                network_field,
                ports::uses_host_network(spec) && spec.host_account().is_none(),
            ),
            network_rule,
        ),
        (
            field(
                "namespaceUser",
                !has_image && !spec.runs_as_namespace_user(),
            ),
            "must be true for a command without an image",
        ),
        (process.privileged(), "must not be true"),
        (process.unconfined(), "must not be Unconfined"),
        (
            process.adds_beyond(|name| BASELINE_CAPABILITIES.contains(&name)),
            "must not add capabilities beyond the baseline set",
        ),
        (process.host_port(), "must not have a hostPort other than 0"),
    ])
}

fn restricted_violations(process: &TaskProcessSpec<'_>) -> impl Iterator<Item = String> + use<> {
    let unless = |is_met: bool, name: &str| (!is_met).then(|| process.field(name));
    let drops_all = process.capabilities().is_some_and(|(_, list)| {
        let mut dropped = list.drop.iter().flatten();
        dropped.any(|name| name.eq_ignore_ascii_case("ALL"))
    });
    let cannot_escalate = process.escalation().is_some_and(|(_, can)| !can);
    let is_non_root = process.non_root().is_some_and(|(_, is)| *is);
    violated([
        (unless(process.image.is_some(), "image"), "must be set"),
        (
            unless(cannot_escalate, "securityContext.allowPrivilegeEscalation"),
            "must be false",
        ),
        (
            unless(drops_all, "securityContext.capabilities.drop"),
            "must include ALL",
        ),
        (
            process.adds_beyond(|name| name == "NET_BIND_SERVICE"),
            "may add only NET_BIND_SERVICE",
        ),
        (
            unless(is_non_root, "securityContext.runAsNonRoot"),
            "must be true",
        ),
        (process.root(), "must not be root"),
        (process.unmasked(), "must not be Unmasked"),
    ])
}

fn violated<const N: usize>(
    rules: [(Option<String>, &'static str); N],
) -> impl Iterator<Item = String> {
    let rules = rules.into_iter();
    rules.filter_map(|(field, rule)| Some(format!("{} {rule}", field?)))
}

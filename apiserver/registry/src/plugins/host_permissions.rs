//! Permissions for a task's host access beyond what a container gets by default. Each kind of
//! access is a separate permission: the verb `use` on a virtual resource. `stoa auth can-i use
//! hostpaths` checks one.

use std::collections::BTreeMap;

use stoa_manifests::kinds::{GROUP, TaskSpec, VERSION};
use stoa_manifests::ports;
use stoa_objects::user::RequestAttributes;

use crate::kinds::task::pod_security::{BASELINE_CAPABILITIES, PREFIX};
use crate::kinds::task::process;
use crate::write::WriteContext;

/// To do what root may do on the host.
pub const PRIVILEGED: &str = "privileged";

/// To read or mount files of the host.
pub const HOST_PATHS: &str = "hostpaths";

/// To add capabilities that containers do not get by default.
pub const CAPABILITIES: &str = "capabilities";

/// To run an image on the host's network.
pub const HOST_NETWORKS: &str = "hostnetworks";

/// To run a command without an image as the agent's user, or as another user of the host.
pub const AGENT_USERS: &str = "agentusers";

/// What the level `privileged` allows without a permission, where a namespace has chosen it.
pub(super) const HOST_ACCESS: [&str; 5] = [
    AGENT_USERS,
    CAPABILITIES,
    HOST_NETWORKS,
    HOST_PATHS,
    PRIVILEGED,
];

/// Maximum number of findings in one message. A group may have thousands of members.
const LISTED_MAX: usize = 20;

/// Returns a message that lists the permissions that these specs need and the requester lacks. Each
/// spec comes with its path.
pub(super) fn missing_permissions(
    namespace: &str,
    context: &WriteContext<'_>,
    specs: &[(&str, &TaskSpec)],
) -> Option<String> {
    let missing = specs.iter().flat_map(|(path, spec)| {
        let needs = required_permissions(spec).into_iter();
        let denied = needs.filter(|(permission, _)| !may_use(namespace, context, permission));
        denied.map(move |(permission, field)| format!("{path}.{field} needs {permission}"))
    });
    let denial = denial(&join_findings(missing)?, namespace, context);
    Some(format!(
        "{denial}. To give everyone who runs Pods there full access to the hosts, an administrator runs: \
         kubectl label namespace {namespace} --overwrite {PREFIX}/enforce=privileged"
    ))
}

/// Completes the findings to a message that says how the permissions are granted.
pub(crate) fn denial(missing: &str, namespace: &str, context: &WriteContext<'_>) -> String {
    let user = &context.requester().name;
    format!(
        "{missing}, which user {user:?} may not use in namespace {namespace:?}; a role grants it by the verb use on that \
         resource of {GROUP}"
    )
}

/// The first findings, separated by commas; none if there are none.
pub(crate) fn join_findings(mut findings: impl Iterator<Item = String>) -> Option<String> {
    let mut first: Vec<String> = findings.by_ref().take(LISTED_MAX).collect();
    first.extend(findings.next().map(|_| "and more".to_owned()));
    (!first.is_empty()).then(|| first.join(", "))
}

/// True if the requester has this permission in the namespace.
pub(crate) fn may_use(namespace: &str, context: &WriteContext<'_>, permission: &str) -> bool {
    let attrs = RequestAttributes {
        verb: "use".to_owned(),
        group: GROUP.to_owned(),
        version: VERSION.to_owned(),
        resource: permission.to_owned(),
        namespace: namespace.to_owned(),
        ..RequestAttributes::default()
    };
    context
        .authorizer
        .allow_reason(context.requester(), &attrs)
        .is_some()
}

/// Returns the permissions that a task needs, each with a field that requires it.
fn required_permissions(spec: &TaskSpec) -> BTreeMap<&'static str, String> {
    // With cgroup v2 the agent does not restrict devices, so a device node would open the host's disks.
    let is_common = |name: &str| name != "MKNOD" && BASELINE_CAPABILITIES.contains(&name);
    let mut needs = vec![(HOST_PATHS, process::host_paths(spec).into_iter().next())];
    needs.push((
        PRIVILEGED,
        process::host_kernel_fields(spec).into_iter().next(),
    ));
    for process in process::all(spec) {
        needs.push((PRIVILEGED, process.privileged().or(process.unconfined())));
        needs.push((CAPABILITIES, process.adds_beyond(is_common)));
        if process.image.is_some() {
            let network = ports::uses_host_network(spec).then(|| "network".to_owned());
            needs.push((HOST_NETWORKS, network));
        }
    }
    if spec.has_host_command() && !spec.runs_as_namespace_user() {
        let field = process::namespace_user_conflict(spec);
        needs.push((AGENT_USERS, field.or(Some("namespaceUser".to_owned()))));
    }
    let needs = needs.into_iter();
    needs
        .filter_map(|(permission, field)| Some((permission, field?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn each_kind_of_host_access_needs_its_permission() {
        let image = |more: Value| {
            let mut spec = json!({"image": "i", "network": {"mode": "Bridge"}});
            let fields = more.as_object().cloned().unwrap_or_default();
            spec.as_object_mut().unwrap().extend(fields);
            spec
        };
        let context = |context: Value| image(json!({"securityContext": context}));
        let host = json!({"volumes": [{"name": "v", "hostPath": {"path": "/"}}]});
        for (spec, expected) in [
            (
                json!({"command": ["id"], "user": "nobody"}),
                "agentusers:user",
            ),
            (json!({"command": ["id"]}), "agentusers:namespaceUser"),
            (json!({"command": ["id"], "namespaceUser": true}), ""),
            (
                image(json!({"initContainers": [{"name": "i"}]})),
                "agentusers:namespaceUser",
            ),
            (image(json!({"image": "oci:/images/a"})), "hostpaths:image"),
            (image(json!({"uris": [{"value": "https://a/b"}]})), ""),
            (
                image(json!({"uris": [{"value": " FILE:///a"}]})),
                "hostpaths:uris[0].value",
            ),
            (
                image(json!({"uris": [{"value": "/a"}]})),
                "hostpaths:uris[0].value",
            ),
            (
                context(json!({"capabilities": {"add": ["cap_mknod"]}})),
                "capabilities:securityContext.capabilities",
            ),
            (
                json!({"command": ["id"], "securityContext": {"runAsUser": 7}}),
                "agentusers:securityContext.runAsUser",
            ),
            (image(json!({})), ""),
            (image(json!({"network": {}})), "hostnetworks:network"),
            (image(json!({"user": "root"})), ""),
            (context(json!({"runAsUser": 0})), ""),
            (
                context(json!({"capabilities": {"add": ["CAP_CHOWN", "kill"]}})),
                "",
            ),
            (
                context(json!({"capabilities": {"add": ["SYS_ADMIN"]}})),
                "capabilities:securityContext.capabilities",
            ),
            (
                context(json!({"seccompProfile": {"type": "Unconfined"}})),
                "privileged:securityContext.seccompProfile",
            ),
            (image(host), "hostpaths:volumes[0].hostPath"),
            (
                json!({"containers": [{"name": "a", "securityContext": {"privileged": true}}]}),
                "agentusers:containers[0].securityContext.privileged privileged:containers[0].securityContext.privileged",
            ),
        ] {
            let needs = required_permissions(&serde_json::from_value(spec.clone()).unwrap());
            let needs: Vec<_> = needs
                .iter()
                .map(|(right, field)| format!("{right}:{field}"))
                .collect();
            assert_eq!(needs.join(" "), expected, "{spec}");
        }
    }

    #[test]
    fn mesos_settings_of_an_image_need_permissions() {
        let own = json!({"hostPID": true});
        let spec = json!({"image": "i", "mesos": {"container": own}});
        let needs = required_permissions(&serde_json::from_value(spec).unwrap());
        assert_eq!(needs[PRIVILEGED], "mesos.container.hostPID");
    }
}

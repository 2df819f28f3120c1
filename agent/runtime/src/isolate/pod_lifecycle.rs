//! The hooks in a container's plan, and the termination message of a Pod's container.

use std::path::Path;

use k8s_openapi::api::core::v1::{HTTPGetAction, LifecycleHandler};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::PlanContext;
use super::mounts::mount;
use crate::confine::rootfs::{BindMount, MountSource, MountTree};
use crate::confine::{HostFeatures, IsolationStep};
use crate::container_spec::{HookAction, HttpHook, ProcessPlan, RunContainer};

/// Completes the plan of one container of a Pod. `message_file` is the host file that holds the
/// container's termination message.
///
/// # Errors
/// The container may run as root, although it has `runAsNonRoot`.
pub fn complete_pod_plan(
    plan: &mut ProcessPlan,
    container: &RunContainer,
    message_file: &Path,
    features: &HostFeatures,
) -> Result<(), String> {
    let message_path = container.spec.termination_message_path.as_deref();
    for step in &mut plan.steps {
        if let IsolationStep::Identity(identity) = step
            && identity.not_root
        {
            ensure_not_root(identity.user.as_deref(), features)?;
        }
        if let IsolationStep::Root(tree) = step
            && let Some(at) = message_path
        {
            mount_message_file(tree, &Path::new("/").join(at), message_file);
        }
    }
    if container.spec.tty == Some(true) {
        let kind = plan.env.entry("TERM".to_owned());
        kind.or_insert_with(|| "xterm".to_owned());
    }
    Ok(())
}

/// Checks `runAsNonRoot` before the container starts. As in the kubelet, a user name does not pass,
/// because the image decides which uid it means.
fn ensure_not_root(user: Option<&str>, features: &HostFeatures) -> Result<(), String> {
    let user = user.map(|user| user.split(':').next().unwrap_or(user));
    let problem = match user.map(|user| (user, user.parse::<u32>())) {
        None if features.has_host_users() => "would run as root".to_owned(),
        Some((_, Ok(0))) => "would run as root".to_owned(),
        Some((name, Err(_))) => format!("has the non-numeric user {name:?}, which may be root"),
        None | Some((_, Ok(_))) => return Ok(()),
    };
    Err(format!(
        "the container has runAsNonRoot but {problem}; set securityContext.runAsUser"
    ))
}

/// Mounts the file for the termination message, unless that would create a file on the host.
fn mount_message_file(tree: &mut MountTree, at: &Path, file: &Path) {
    let is_in_host_dev = tree.mounts.iter().any(|mount| {
        let is_host_dev =
            matches!(&mount.source, MountSource::Bind(bind) if bind.path == Path::new("/dev"));
        is_host_dev && at.starts_with(&mount.at)
    });
    if tree.has_layers() && !is_in_host_dev {
        let source = MountSource::Bind(BindMount::from_path(file));
        tree.mounts.push(mount(at, source));
    }
}

impl PlanContext<'_> {
    /// Returns the action of a lifecycle hook. A Pod's unusable hook fails when it is due, as in
    /// the kubelet.
    pub(super) fn hook(&self, field: &str, hook: &LifecycleHandler) -> Result<HookAction, String> {
        let command = hook.exec.as_ref().and_then(|exec| exec.command.clone());
        let action = if let Some(command) = command.filter(|words| !words.is_empty()) {
            Ok(HookAction::Command(command))
        } else if let Some(sleep) = &hook.sleep {
            let seconds = u64::try_from(sleep.seconds).unwrap_or(0);
            let sleep_ms = seconds.saturating_mul(1_000);
            Ok(HookAction::Sleep { sleep_ms })
        } else if !self.pod.policy().has_http_hooks {
            return Err(format!(
                "lifecycle.{field}: only a Pod can have this hook; use exec or sleep"
            ));
        } else if let Some(http) = &hook.http_get {
            self.http_hook(http).map(HookAction::Http)
        } else {
            Err("it sets none of exec, httpGet and sleep".to_owned())
        };
        Ok(action.unwrap_or_else(|problem| HookAction::Invalid { problem }))
    }

    fn http_hook(&self, http: &HTTPGetAction) -> Result<HttpHook, String> {
        let number = match &http.port {
            IntOrString::Int(number) => Some(*number),
            IntOrString::String(name) => {
                let mut ports = self.container.spec.ports.iter().flatten();
                let named = ports.find(|port| port.name.as_ref() == Some(name));
                named.map(|port| port.container_port).or(name.parse().ok())
            }
        };
        let port = number.and_then(|number| u16::try_from(number).ok());
        let own = self.prepared.network.as_ref().and_then(|own| own.address);
        let own = own.map_or_else(|| "127.0.0.1".to_owned(), |own| own.to_string());
        let path = http.path.as_deref().unwrap_or_default();
        let headers = http.http_headers.iter().flatten();
        Ok(HttpHook {
            is_secure: http.scheme.as_deref() == Some("HTTPS"),
            host: http
                .host
                .clone()
                .filter(|host| !host.is_empty())
                .unwrap_or(own),
            port: port.ok_or("httpGet.port names none of the container's ports")?,
            path: format!("/{}", path.strip_prefix('/').unwrap_or(path)),
            headers: headers
                .map(|header| (header.name.clone(), header.value.clone()))
                .collect(),
        })
    }
}

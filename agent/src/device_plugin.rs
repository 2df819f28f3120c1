//! Decisions about device plugins: which may register, which of a run's devices a container gets, and
//! what a plugin's response means for that container. `edge/device_plugins.rs` makes the calls.

use std::ops::Range;
use std::path::Path;

use stoa_csi::message::{ContainerAllocation, DevicePluginRegistration};
use stoa_manifests::names;
use stoa_manifests::resources::{Resources, canonical};
use stoa_manifests::sizes::requests_of;
use stoa_runtime::container_spec::{ContainerRole, RunContainer, RunContainers};
use stoa_runtime::rootfs::{BindMount, DeviceFile, MountSource, RootfsMount};

use crate::gpu::DeviceEdits;

const API_VERSION: &str = "v1beta1";

/// Starts the annotations with which plugins name CDI devices for older kubelets.
const CDI_ANNOTATION_PREFIX: &str = "cdi.k8s.io/";

/// Returns the resource of a plugin that may register with an agent that offers `own`.
pub(crate) fn check_registration<'a>(
    request: &'a DevicePluginRegistration,
    own: &Resources,
) -> Result<&'a str, String> {
    let name = &request.resource_name;
    let endpoint = &request.endpoint;
    if request.version != API_VERSION {
        Err(format!("the API version must be {API_VERSION}"))
    } else if !name.contains('/') || names::label_key(name).is_some() {
        Err(format!("{name:?} is not a name such as example.com/device"))
    } else if Path::new(endpoint).file_name() != Some(endpoint.as_ref()) {
        Err(format!("the endpoint {endpoint:?} is not a file name"))
    } else if !own.get(canonical(name)).is_zero() {
        Err(format!(
            "this agent allocates {name} itself; remove the plugin, or start the agent with --resources {}=0",
            canonical(name)
        ))
    } else {
        Ok(canonical(name))
    }
}

/// Returns the positions of a container's devices among those of its Pod. The containers after an init
/// container get its devices again.
fn container_share(pod: &[RunContainer], name: &str, resource: &str) -> Range<usize> {
    let mut start = 0_usize;
    for container in pod {
        let count = requests_of(&container.spec).get(resource).floor();
        let end = start.saturating_add(usize::try_from(count).unwrap_or(usize::MAX));
        if container.spec.name == name {
            return start..end;
        }
        if container.role != ContainerRole::Init {
            start = end;
        }
    }
    0..0
}

/// Returns the positions of a container's devices among the `count` of its run. Those of a Task share all.
pub(crate) fn run_share(
    run: &RunContainers,
    name: &str,
    resource: &str,
    count: usize,
) -> Range<usize> {
    match run.pod {
        Some(_) => container_share(&run.containers, name, resource),
        None => 0..count,
    }
}

/// Converts a plugin's response. Also returns the CDI devices that it names.
pub(crate) fn allocation_edits(response: ContainerAllocation) -> (DeviceEdits, Vec<String>) {
    let files = response.devices.into_iter().map(|device| DeviceFile {
        at: Path::new("/").join(device.container_path),
        path: device.host_path.into(),
        read_only: !device.permissions.contains('w'),
    });
    let mounts = response.mounts.into_iter().map(|mount| RootfsMount {
        at: Path::new("/").join(mount.container_path),
        source: MountSource::Bind(BindMount {
            read_only: mount.read_only,
            ..BindMount::from_path(Path::new(&mount.host_path))
        }),
    });
    let annotated = (response.annotations.iter())
        .filter(|(key, _)| key.starts_with(CDI_ANNOTATION_PREFIX))
        .flat_map(|(_, list)| list.split(',').map(str::to_owned));
    let named = response.cdi_devices.into_iter().map(|device| device.name);
    let edits = DeviceEdits {
        files: files.collect(),
        env: response.envs,
        mounts: mounts.collect(),
        ..DeviceEdits::default()
    };
    (edits, named.chain(annotated).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn containers_that_run_together_share_no_device() {
        let container = |(name, role, count): (&str, &str, &str)| {
            let resources = json!({"limits": {"a.b/c": count}});
            json!({"role": role, "container": {"name": name, "resources": resources}})
        };
        let all = [
            ("first", "init", "3"),
            ("side", "sidecar", "1"),
            ("second", "init", "1"),
            ("none", "main", "0"),
            ("main", "main", "2"),
        ];
        let pod: Vec<RunContainer> = serde_json::from_value(json!(all.map(container))).unwrap();
        let shares = all.map(|(name, ..)| container_share(&pod, name, "a.b/c"));
        assert_eq!(shares, [0..3, 0..1, 1..2, 1..1, 1..3]);
    }

    #[test]
    fn a_plugin_takes_neither_a_path_nor_a_resource_of_the_agent() {
        let own = Resources::new([("gpus", "1".parse().unwrap())]);
        let check = |name: &str, endpoint: &str| {
            let request = DevicePluginRegistration {
                version: API_VERSION.to_owned(),
                endpoint: endpoint.to_owned(),
                resource_name: name.to_owned(),
            };
            check_registration(&request, &own).map(str::to_owned)
        };
        assert_eq!(check("a.b/c", "c.sock").unwrap(), "a.b/c");
        assert!(check("nvidia.com/gpu", "c").unwrap_err().contains("gpus=0"));
        for (name, endpoint) in [
            ("cpu", "c"),
            ("../c", "c"),
            ("a.b/c", "../c"),
            ("a.b/c", ""),
        ] {
            assert!(check(name, endpoint).is_err(), "{name} {endpoint}");
        }
    }
}

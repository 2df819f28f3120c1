//! A container's `volumeMounts`.

use std::cell::OnceCell;
use std::path::{Component, Path, PathBuf};

use k8s_openapi::api::core::v1::VolumeMount;
use stoa_manifests::kinds::Volume;

use super::PlanContext;
use super::expand::expand;
use super::mounts::{MASK_TMPFS_BYTES, mount};
use super::privileges::ContainerPrivileges;
use crate::confine::rootfs::{BindMount, MountSource, RootfsMount};

impl PlanContext<'_> {
    /// Whether a volume is mounted at or above the sandbox.
    pub(super) fn is_sandbox_covered(&self) -> bool {
        let sandbox = self.sandbox();
        let mut mounts = self.container.spec.volume_mounts.iter().flatten();
        mounts.any(|mount| sandbox.starts_with(self.mount_path(mount)))
    }

    fn mount_path(&self, mount: &VolumeMount) -> PathBuf {
        self.container_path(&mount.mount_path)
    }

    /// Resolves a mount point. A relative path is relative to the sandbox, as in Mesos. In the image
    /// of a Pod it is relative to the root, as in Kubernetes.
    pub(super) fn container_path(&self, path: &str) -> PathBuf {
        if self.image.is_some() && self.pod_settings().is_some() {
            Path::new("/").join(path)
        } else {
            self.sandbox().join(path)
        }
    }

    /// Returns the `subPath` of a mount, or its `subPathExpr` with the variables expanded.
    fn sub_path(&self, mount: &VolumeMount) -> Result<PathBuf, String> {
        let Some(text) = &mount.sub_path_expr else {
            return Ok(mount.sub_path.clone().unwrap_or_default().into());
        };
        let env = self.env();
        let missing = OnceCell::new();
        let expanded = expand(text, |name| {
            let value = env.get(name).map(String::as_str);
            if value.is_none_or(str::is_empty) {
                missing.get_or_init(|| name.to_owned());
            }
            value
        });
        if self.pod_settings().is_some()
            && let Some(name) = missing.get()
        {
            return Err(format!("subPathExpr: the variable {name} has no value"));
        }
        let path = expanded.ok_or("subPathExpr: the path is too long with its variables")?;
        if path.contains(super::INDEX_PLACEHOLDER) {
            return Err("subPathExpr: the indexes of an array share their mounts, so it cannot use the index".to_owned());
        }
        Ok(path.into())
    }

    /// Returns the mount whose volume has the files of `wanted`, and their path in that volume. It
    /// is another mount if `wanted` is of a path in the sandbox at which that one is mounted.
    fn origin<'m>(&'m self, wanted: &'m VolumeMount) -> Result<(&'m VolumeMount, PathBuf), String> {
        let in_sandbox = |mount: &VolumeMount| {
            let volume = self.pod.volumes.iter().find(|one| one.name == mount.name);
            volume?.sandbox.as_ref()
        };
        let inner = self.sub_path(wanted)?;
        let Some(source) = in_sandbox(wanted) else {
            return Ok((wanted, inner));
        };
        let inner: PathBuf = Path::new(&source.path).join(inner).components().collect();
        let path = self.sandbox().join(&inner);
        let others = self.container.spec.volume_mounts.iter().flatten();
        let others = others.filter(|other| !source.parent && in_sandbox(other).is_none());
        let covering = others.filter_map(|other| {
            let at = self.mount_path(other);
            let rest = path.strip_prefix(&at).ok()?;
            at.starts_with(self.sandbox()).then_some((other, rest))
        });
        match covering.min_by_key(|(_, rest)| rest.components().count()) {
            Some((other, rest)) => Ok((other, self.sub_path(other)?.iter().chain(rest).collect())),
            None => Ok((wanted, inner)),
        }
    }

    /// Returns the volume mounts, parents before children.
    pub(super) fn volumes(
        &self,
        privileges: &ContainerPrivileges,
    ) -> Result<Vec<RootfsMount>, String> {
        let wanted = self.container.spec.volume_mounts.iter().flatten();
        let volumes: Result<Vec<RootfsMount>, String> = wanted
            .map(|wanted| {
                self.volume(wanted, privileges)
                    .map_err(|problem| format!("volumeMounts: {}: {problem}", wanted.name))
            })
            .collect();
        let mut volumes = volumes?;
        let wanted = self.container.spec.volume_mounts.iter().flatten();
        let masks = wanted.zip(&volumes).filter_map(|(a, b)| self.mask(a, b));
        volumes.extend(masks.collect::<Vec<_>>());
        volumes.sort_by_key(|volume| volume.at.components().count());
        Ok(volumes)
    }

    /// Returns the mount that hides a local cluster's data in a volume. It is writable, so that
    /// `chown -R` succeeds.
    fn mask(&self, wanted: &VolumeMount, volume: &RootfsMount) -> Option<RootfsMount> {
        let MountSource::Bind(bind) = &volume.source else {
            return None;
        };
        let hidden = self.prepared.hidden.get(&wanted.name)?;
        let below = hidden.strip_prefix(&bind.inner).ok()?;
        let bytes = MASK_TMPFS_BYTES;
        // A shared mount would hide the data from the host too.
        (!bind.shared && !below.as_os_str().is_empty())
            .then(|| mount(volume.at.join(below), MountSource::Tmpfs { bytes }))
    }

    fn volume(
        &self,
        wanted: &VolumeMount,
        privileges: &ContainerPrivileges,
    ) -> Result<RootfsMount, String> {
        let (origin, inner) = self.origin(wanted)?;
        let path = self.prepared.volumes.get(&origin.name);
        let path = path.ok_or("the task has no volume of this name")?;
        let leads_out = |part| matches!(part, Component::ParentDir | Component::RootDir);
        let secret_inner = [wanted, origin]
            .into_iter()
            .filter_map(|mount| mount.sub_path_expr.as_ref())
            .find(|text| self.expands_secret(text))
            .cloned();
        if inner.components().any(leads_out) {
            let shown = secret_inner.unwrap_or_else(|| inner.display().to_string());
            return Err(format!("subPath: {shown} leads out of it"));
        }
        let (follows, shared) = match wanted.mount_propagation.as_deref() {
            None | Some("None") => (false, false),
            Some("HostToContainer") => (true, false),
            Some("Bidirectional") if privileges.privileged => (true, true),
            Some(other) => return Err(format!("mountPropagation: {other} is not supported")),
        };
        let volume = self.pod.volumes.iter().find(|one| one.name == origin.name);
        if volume.is_some_and(Volume::is_block) {
            return Err("it is a block device; name it in volumeDevices".to_owned());
        }
        let is_managed = volume.is_some_and(is_agent_managed);
        let is_pod_owned = is_managed || volume.is_some_and(|it| it.empty_dir.is_some());
        let read_only = volume.and_then(|volume| volume.persistent_read_only());
        let is_read_only = is_managed || read_only == Some(true);
        let at = self.mount_path(wanted);
        if self.image.is_some() && at == Path::new("/") {
            return Err("mountPath: a volume cannot replace /; mount it at a directory, or its files with subPath".to_owned());
        }
        let mounts = self.container.spec.volume_mounts.iter().flatten();
        let mut places = mounts.map(|other| self.mount_path(other));
        let has_nested = places.any(|place| place != at && place.starts_with(&at));
        let is_recursive = match wanted.recursive_read_only.as_deref() {
            None | Some("") => self.pod_settings().is_none(),
            Some(mode) => mode != "Disabled",
        };
        let source = BindMount {
            inner,
            secret_inner,
            writable_submounts: !is_recursive && !is_managed,
            has_mount_points: is_pod_owned && (has_nested || at == Path::new("/etc")),
            read_only: is_read_only
                || [wanted, origin]
                    .iter()
                    .any(|one| one.read_only == Some(true)),
            follows,
            shared,
            devices: privileges.privileged,
            ..BindMount::from_path(path)
        };
        Ok(mount(at, MountSource::Bind(source)))
    }
}

/// Whether the agent maintains the volume's files. As in Kubernetes, such volumes are mounted
/// read-only. Otherwise, a task could plant a symlink that makes the agent write to a host file.
fn is_agent_managed(volume: &Volume) -> bool {
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.downward_api.is_some()
        || volume.projected.is_some()
        || volume.image.is_some()
}

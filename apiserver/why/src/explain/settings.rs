//! Relates an error that a container reports to the setting of its Pod that causes such an error.

use std::collections::BTreeSet;
use std::path::Path;

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, Volume, VolumeMount};

use super::log_line::LogLine;
use super::reachability::listening;
use super::{first_names, hosts};
use crate::finding::{Finding, ObjectName, finding, phrase};

const FIRST_UNPRIVILEGED_PORT: u16 = 1024;

// How programs word each error of a system call.
const MISSING: [&str; 7] = [
    "no such file",
    "enoent",
    "not found",
    "cannot find module",
    "can't open",
    "does not exist",
    "is a directory",
];

const DENIED: [&str; 4] = [
    "permission denied",
    "operation not permitted",
    "eacces",
    "eperm",
];

const READ_ONLY: [&str; 2] = ["read-only file system", "erofs"];

const FULL: [&str; 2] = ["no space left", "enospc"];

pub(crate) const PORT_TAKEN: [&str; 4] = [
    "address already in use",
    "address in use",
    "eaddrinuse",
    "was already in use",
];

/// Returns a container of the Pod, which may be an init container.
pub(crate) fn find_container<'a>(pod: &'a Pod, name: &str) -> Option<&'a Container> {
    let spec = pod.spec.as_ref()?;
    let mut all = spec
        .containers
        .iter()
        .chain(spec.init_containers.iter().flatten());
    all.find(|container| container.name == name)
}

/// A container, and the spec of its Pod.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ContainerSettings<'a> {
    pub(crate) spec: &'a PodSpec,
    pub(crate) container: &'a Container,
}

/// A path that an error message names, and the innermost volume mount that contains it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MountedPath<'a> {
    path: &'a str,
    mount: &'a VolumeMount,
    pub(crate) volume: &'a Volume,
}

impl<'a> ContainerSettings<'a> {
    /// Returns the setting that explains an error, if the spec alone shows it.
    pub(crate) fn explain(self, line: &LogLine<'a>) -> Option<Finding> {
        if let Some(path) = line.path_of(&["has no execute permission"]) {
            self.mounted(path)?.not_executable()
        } else if line.says(&["there is no program of this name"]) {
            let has_only_args = self.container.command.is_none();
            let first = self.container.args.as_ref()?.first()?;
            (has_only_args && line.word_after(&["cannot run"]) == Some(first.as_str())).then(|| {
                finding!(
                    CommandMissing,
                    "the image has no ENTRYPOINT, so its args are the whole command line; set \
                     command"
                )
            })
        } else if line.says(&READ_ONLY) {
            self.read_only(line.path_of(&READ_ONLY))
        } else if line.says(&FULL) {
            self.full(line.path_of(&FULL)?)
        } else if line.says(&DENIED) {
            self.denied(line)
        } else if hosts::misses_localhost(line) {
            let is_alone = self.others().is_empty() && self.spec.host_network != Some(true);
            let text = finding!(
                NothingOnLocalhost,
                "localhost is this Pod itself, in which no other container runs; use the name of \
                 a Service to reach another Pod"
            );
            // A runtime class such as `process` may use the host's network without hostNetwork. Say
            // nothing then, because localhost may be the host.
            let has_default_runtime = self.spec.runtime_class_name.is_none();
            (is_alone && has_default_runtime).then_some(text)
        } else {
            let is_token = line
                .path_of(&MISSING)?
                .starts_with("/var/run/secrets/kubernetes.io/");
            (is_token && self.spec.automount_service_account_token == Some(false)).then(|| {
                finding!(
                    TokenNotMounted,
                    "it has no token, because automountServiceAccountToken is false"
                )
            })
        }
    }

    /// Returns the path that the line reports as missing, if it is under a volume mount.
    pub(crate) fn missing_path(self, line: &LogLine<'a>) -> Option<MountedPath<'a>> {
        // A web server's "not found" is about the path of a URL.
        if line.says(&["404"]) {
            return None;
        }
        self.mounted(line.path_of(&MISSING)?)
    }

    /// Says who has the port that the container cannot listen on. `sockets` are those of the Pod.
    pub(crate) fn port_owner(self, line: &LogLine<'_>, sockets: &str) -> Option<Finding> {
        if self.spec.host_network == Some(true) {
            return Some(finding!(
                PortTaken,
                "it has hostNetwork, so it shares its ports with all programs of its host"
            ));
        }
        let mut taken = listening(sockets, "TCP");
        taken.retain(|address| line.port().is_none_or(|port| port == address.port()));
        let taken = Vec::from_iter(taken.iter().map(ToString::to_string));
        (!taken.is_empty() && !self.others().is_empty()).then(|| {
            finding!(
                PortTaken,
                "it shares its ports with container {others}, and the Pod already listens on \
                 {taken}; give each container its own port",
                others = first_names(&self.others()),
                taken = first_names(&taken)
            )
        })
    }

    /// Says that no other container listens on localhost. `sockets` are those of the Pod.
    pub(crate) fn silent_neighbours(self, line: &LogLine<'_>, sockets: &str) -> Option<Finding> {
        let mut open = listening(sockets, "TCP").into_iter();
        let is_open = open.any(|address| line.port().is_none_or(|port| port == address.port()));
        let others = first_names(&self.others());
        (!is_open && !others.is_empty()).then(|| {
            finding!(
                NothingOnLocalhost,
                "localhost is this Pod, and its container {others} does not listen on that port; \
                 check its command and its log",
                others
            )
        })
    }

    /// Returns the names of the containers that run beside this one.
    fn others(self) -> Vec<String> {
        let init = self.spec.init_containers.iter().flatten();
        let (sidecars, before): (Vec<_>, Vec<_>) =
            init.partition(|container| container.restart_policy.is_some());
        let is_init = before
            .iter()
            .any(|container| container.name == self.container.name);
        // The main containers start only after an init container has ended.
        let main = if is_init {
            &[][..]
        } else {
            &self.spec.containers
        };
        let all = main.iter().chain(sidecars);
        let names = all.map(|container| container.name.clone());
        names.filter(|name| *name != self.container.name).collect()
    }

    fn mounted(self, path: &'a str) -> Option<MountedPath<'a>> {
        let mounts = self.container.volume_mounts.iter().flatten();
        let above = mounts.filter(|mount| Path::new(path).starts_with(&mount.mount_path));
        let mount = above.max_by_key(|mount| mount.mount_path.len())?;
        let mut volumes = self.spec.volumes.iter().flatten();
        let volume = volumes.find(|volume| volume.name == mount.name)?;
        Some(MountedPath {
            path,
            mount,
            volume,
        })
    }

    fn read_only(self, path: Option<&'a str>) -> Option<Finding> {
        let Some(MountedPath { mount, volume, .. }) = path.and_then(|path| self.mounted(path))
        else {
            let context = self.container.security_context.as_ref()?;
            let text = finding!(
                ReadOnlyPath,
                "it has readOnlyRootFilesystem; mount an emptyDir where it writes"
            );
            return (context.read_only_root_filesystem? && !path.is_some_and(is_kernel_file))
                .then_some(text);
        };

        let name = &volume.name;
        let at = &mount.mount_path;
        if volume.config_map.is_some() || volume.secret.is_some() || volume.projected.is_some() {
            return Some(finding!(
                ReadOnlyPath,
                "the volume {name} at {at} is read-only, like every ConfigMap and Secret; copy \
                 its files to an emptyDir",
                name,
                at
            ));
        }
        mount.read_only?.then(|| {
            finding!(
                ReadOnlyPath,
                "the volume {name} at {at} is mounted with readOnly",
                name,
                at
            )
        })
    }

    fn full(self, path: &'a str) -> Option<Finding> {
        let Some(MountedPath { volume, .. }) = self.mounted(path) else {
            // PostgreSQL logs the name of a shared memory segment without the leading /dev/shm.
            let is_shm = path.starts_with("/dev/shm/") || path.starts_with("/PostgreSQL.");
            return (is_shm && self.mounted("/dev/shm").is_none()).then(|| {
                finding!(
                    VolumeFull,
                    "/dev/shm has 64Mi; mount an emptyDir with medium: Memory there"
                )
            });
        };
        let size = match (&volume.empty_dir, &volume.persistent_volume_claim) {
            (Some(dir), _) => phrase!(
                "its sizeLimit of {size_limit}",
                size_limit = dir.size_limit.as_ref()?.0
            ),
            (None, Some(claim)) => phrase!(
                "the size of {pvc}",
                pvc = ObjectName::new("pvc", &claim.claim_name)
            ),
            (None, None) => return None,
        };
        Some(finding!(
            VolumeFull,
            "the volume {name} is full; raise {size}",
            name = volume.name,
            size
        ))
    }

    /// Explains a denied permission by the container's user, its capabilities or a volume.
    fn denied(self, line: &LogLine<'a>) -> Option<Finding> {
        let of_container = self.container.security_context.as_ref();
        let of_pod = self.spec.security_context.as_ref();
        let user = of_container
            .and_then(|context| context.run_as_user)
            .or_else(|| of_pod?.run_as_user);
        // `None` if it runs as root, or as the image's user, whom the spec does not show.
        let who = user
            .filter(|user| *user != 0)
            .map(|user| finding!(DeniedToUser, "it runs as user {user} (runAsUser)", user));
        if line.says(&["bind", "listen"])
            && let Some(port) = line.port()
        {
            if port >= FIRST_UNPRIVILEGED_PORT {
                return None;
            }
            let who = who.or_else(|| self.dropped(&["NET_BIND_SERVICE"]))?;
            return Some(finding!(
                DeniedToUser,
                "{who}, and port {port} is below 1024; choose a higher one",
                who,
                port
            ));
        }

        let path = line.path_of(&DENIED);
        let mounted = path.and_then(|path| self.mounted(path));
        let is_exec = line.says(&["sh", "/bin/sh", "bash", "/bin/bash", "exec"]);
        let of_volume = mounted.and_then(|mounted| {
            if is_exec && let Some(finding) = mounted.not_executable() {
                return Some(finding);
            }
            mounted.denied_by_host()
        });
        // A database or an SSH server also says "permission denied", about a login. Blame the
        // securityContext only if the line names a path or a system call.
        let is_system_call = path.is_some()
            || line.says(&[
                "errno",
                "mkdir",
                "chown",
                "chmod",
                "touch",
                "create",
                "setuid",
                "setgid",
                "setgroups",
            ]);
        if of_volume.is_some() || !is_system_call || path.is_some_and(is_kernel_file) {
            return of_volume;
        }

        let dropped = || self.dropped(&["CHOWN", "DAC_OVERRIDE", "FOWNER", "SETGID", "SETUID"]);
        // Without an fsGroup, nothing makes a volume writable for the container's user. If the path
        // is in a volume, advise that before a change of the user.
        let lacks_group = of_pod.is_none_or(|context| context.fs_group.is_none())
            && line.says(&["permission denied"]);
        match (who, mounted) {
            (Some(who), Some(mounted)) if lacks_group => Some(finding!(
                DeniedToUser,
                "{who}; set fsGroup to give it the volume {name}",
                who,
                name = mounted.volume.name
            )),
            // The line has no absolute path, so the volume is unknown. Guess the first claim.
            (Some(who), None)
                if path.is_none()
                    && let Some(mount) = self.claim_mount() =>
            {
                Some(if lacks_group {
                    finding!(
                        DeniedToUser,
                        "{who}; set fsGroup to give it the volume {name} at {mount_path}",
                        who,
                        name = mount.name,
                        mount_path = mount.mount_path
                    )
                } else {
                    who
                })
            }
            (Some(who), Some(mounted)) => Some(finding!(
                DeniedToUser,
                "{who}, and {path} is in the volume {name}",
                who,
                path = mounted.path,
                name = mounted.volume.name
            )),
            (Some(who), None) => Some(finding!(
                DeniedToUser,
                "{who}; remove that if the image expects root or a user of its own, or mount an \
                 emptyDir where it writes",
                who
            )),
            (None, Some(mounted))
                if lacks_group && mounted.volume.persistent_volume_claim.is_some() =>
            {
                dropped().or_else(|| {
                    Some(finding!(
                        DeniedToUser,
                        "{path} is in the volume {name}, and the Pod has no fsGroup that gives \
                         it to the image's user",
                        path = mounted.path,
                        name = mounted.volume.name
                    ))
                })
            }
            (None, _) => dropped(),
        }
    }

    /// Returns the first mount of a claim.
    fn claim_mount(self) -> Option<&'a VolumeMount> {
        let mut mounts = self.container.volume_mounts.iter().flatten();
        mounts.find(|mount| {
            let mounted = self.mounted(&mount.mount_path);
            mounted.is_some_and(|mounted| mounted.volume.persistent_volume_claim.is_some())
        })
    }

    /// Names those of the capabilities that the container drops, and does not add again.
    fn dropped(self, needed: &[&str]) -> Option<Finding> {
        let changes = self
            .container
            .security_context
            .as_ref()?
            .capabilities
            .as_ref()?;
        let has = |list: &Option<Vec<String>>, name: &str| {
            list.iter().flatten().any(|capability| {
                capability.eq_ignore_ascii_case("ALL")
                    || capability.trim_start_matches("CAP_") == name
            })
        };
        let lacking = needed
            .iter()
            .filter(|name| has(&changes.drop, name) && !has(&changes.add, name));
        let lacking = Vec::from_iter(lacking.copied()).join(", ");
        (!lacking.is_empty()).then(|| {
            finding!(
                CapabilityDropped,
                "its securityContext drops the capabilities {lacking}",
                lacking
            )
        })
    }
}

fn is_kernel_file(path: &str) -> bool {
    ["/proc/", "/sys/", "/dev/"]
        .iter()
        .any(|root| path.starts_with(root))
}

impl MountedPath<'_> {
    /// Explains that the path is missing. `keys` are those of the volume's ConfigMap or Secret.
    /// They are `None` for other volumes, or if that object could not be read.
    pub(crate) fn missing(
        self,
        line: &LogLine<'_>,
        keys: Option<BTreeSet<String>>,
    ) -> Option<Finding> {
        let path = self.path;
        let name = &self.volume.name;
        let at = &self.mount.mount_path;
        let inside = self.inside();
        if let Some(host) = &self.volume.host_path {
            let must_exist = host
                .type_
                .as_ref()
                .is_some_and(|path_type| !path_type.is_empty() && !path_type.ends_with("OrCreate"));
            let advice = (!must_exist).then_some(phrase!(
                "; check its spelling: a path that does not exist is created empty, unless its \
                 type is Directory or File"
            ));
            return Some(finding!(
                FileMissing,
                "{path} is {on_host} on the host, by the hostPath of the volume {name}{advice}",
                path,
                on_host = self.on_host()?,
                name,
                advice
            ));
        }

        let Some(first) = inside.split('/').find(|part| !part.is_empty()) else {
            // The path is the mount point itself, where the program may have expected a file.
            return line.says(&["is a directory"]).then(|| {
                finding!(
                    FileMissing,
                    "the volume {name} makes {at} a directory; mount one file with subPath",
                    name,
                    at
                )
            });
        };

        let Some(keys) = keys else {
            let is_data_volume =
                self.volume.empty_dir.is_some() || self.volume.persistent_volume_claim.is_some();
            return (is_data_volume && !line.says(&["is a directory"])).then(|| {
                finding!(
                    FileMissing,
                    "{path} is in the volume {name}, which hides any files that the image has in \
                     {at}",
                    path,
                    name,
                    at
                )
            });
        };
        let items = self
            .volume
            .config_map
            .as_ref()
            .and_then(|source| source.items.as_ref());
        let items = items.or_else(|| self.volume.secret.as_ref()?.items.as_ref());
        let files: Vec<String> = match items {
            Some(items) => items.iter().map(|item| item.path.clone()).collect(),
            None => keys.into_iter().collect(),
        };
        if files
            .iter()
            .any(|file| file.split('/').next() == Some(first))
        {
            return None;
        }

        let others = Some(first_names(&files))
            .filter(|names| !names.is_empty())
            .map(|files| phrase!(", only {files}", files));
        let effect = match self.mount.sub_path {
            Some(_) => phrase!("so its subPath makes {at} an empty directory", at),
            None => phrase!(
                "and hides the image's files in {at}; to keep those, mount single files with \
                 subPath",
                at
            ),
        };
        Some(finding!(
            FileMissing,
            "the volume {name} has no file {first}{others}, {effect}",
            name,
            first,
            others,
            effect
        ))
    }

    /// Returns the path within the volume.
    fn inside(self) -> String {
        let rest = self
            .path
            .get(self.mount.mount_path.trim_end_matches('/').len()..);
        let start = self.mount.sub_path.as_ref().map(|path| format!("/{path}"));
        start.unwrap_or_default() + rest.unwrap_or_default()
    }

    fn on_host(self) -> Option<String> {
        let root = self.volume.host_path.as_ref()?.path.trim_end_matches('/');
        Some(format!("{root}{}", self.inside()))
    }

    fn denied_by_host(self) -> Option<Finding> {
        Some(finding!(
            DeniedToUser,
            "{path} is {on_host} on the host, and fsGroup does not change a hostPath; set \
             runAsUser to its owner. Without root, runAsUser with your own uid (`id -u`) writes \
             as you",
            path = self.path,
            on_host = self.on_host()?
        ))
    }

    fn not_executable(self) -> Option<Finding> {
        let Volume {
            config_map,
            secret,
            projected,
            name,
            ..
        } = self.volume;
        let mode = config_map.as_ref().map(|source| source.default_mode);
        let mode = mode.or(secret.as_ref().map(|source| source.default_mode));
        let mode = mode.or(projected.as_ref().map(|source| source.default_mode))?;
        (mode.unwrap_or(0) & 0o111 == 0).then(|| {
            finding!(
                NotExecutable,
                "the files of the volume {name} are not executable; give it defaultMode: 0755",
                name
            )
        })
    }
}

#[cfg(test)]
mod tests;

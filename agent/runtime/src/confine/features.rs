//! What an agent can do on its host.

use stoa_manifests::kinds::Ability;

use super::{IsolationStep, ProcessIdentity};

pub(crate) const USERS_UNSUPPORTED: &str =
    "users: only an agent that runs as root can start commands as another user";
pub(super) const MOUNTS_UNSUPPORTED: &str = "images and volumes: the agent may not mount here; it has to run as root, outside of \
                      containers that forbid it, on Linux 5.12 or newer";
pub(super) const OVERLAY_UNSUPPORTED: &str = "images: this kernel has no overlayfs";
pub(super) const USER_NAMESPACES_UNSUPPORTED: &str =
    "hostUsers: this requires Linux 5.19 or newer, and user.max_user_namespaces above 0";
pub(crate) const NAMESPACE_USER_UNSUPPORTED: &str = "namespaceUser: this agent cannot run a command as the unprivileged user of its \
                                         namespace; it has to run as the host's root, with the permission to mount";
pub(super) const SECCOMP_UNSUPPORTED: &str = "seccomp: this kernel does not filter system calls";
pub(super) const APP_ARMOR_UNSUPPORTED: &str =
    "appArmorProfile: AppArmor is not enabled on this host, or the agent is not its root";
const SINGLE_USER: &str = "users: a program in an image cannot switch to another user or chown files; install \
                           newuidmap (the package uidmap), check /etc/subuid, and restart `stoa up`";
const NO_UPLINK: &str = "uplink: Pods reach nothing outside the cluster; install pasta (the package passt) or \
                         slirp4netns, check the access to /dev/net/tun, and restart `stoa up`";

/// The host features that isolation steps depend on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HostFeatures {
    /// The hard limit on open files. `None` means unlimited.
    pub open_files_max: Option<u64>,
    /// The agent is root, at least of a user namespace, so it can run containers as other users.
    pub users: bool,
    /// The agent is allowed to mount, and the kernel can set a mount's attributes before the mount
    /// is attached (Linux 5.12 or newer).
    pub mounts: bool,
    /// overlayfs is available for image layers.
    pub overlay: bool,
    /// seccomp filters are available.
    pub seccomp: bool,
    /// AppArmor is enabled, and the agent is the host's root.
    pub app_armor: bool,
    /// User namespaces and idmapped layers are available (Linux 5.19 or newer).
    pub user_namespaces: bool,
    /// The uids that are assigned to Kubernetes namespaces are mapped in the agent's own Linux user
    /// namespace.
    pub namespace_user_ids: bool,
    /// Set if the agent is root only in the namespaces that `stoa up` has created.
    pub rootless: Option<RootlessHost>,
}

/// The host of an agent without root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RootlessHost {
    /// The UID of the agent on the host.
    pub uid: u32,
    /// Its GID.
    pub gid: u32,
    /// The agent has no subordinate IDs.
    pub is_single_user: bool,
    /// A program connects the agent's bridges to the host's network.
    pub has_uplink: bool,
}

impl HostFeatures {
    /// Returns the abilities that the agent reports to the servers, so that the agent is only
    /// assigned tasks that it can run.
    #[must_use]
    pub fn abilities(&self) -> Vec<&'static str> {
        let images = self.users && self.mounts && self.overlay;
        let table = [
            (images, Ability::Images),
            (self.mounts, Ability::Mounts),
            (self.users, Ability::Users),
            (self.seccomp, Ability::Seccomp),
            (images && self.user_namespaces, Ability::UserNamespaces),
            (self.has_namespace_users(), Ability::NamespaceUser),
            (
                self.has_namespace_users() && self.rootless.is_none(),
                Ability::SubmitterAccount,
            ),
            (true, Ability::Attach),
            (true, Ability::Submissions),
            (true, Ability::Evictions),
            (true, Ability::Pilots),
            (true, Ability::Rlimits),
            (images, Ability::SentFiles),
            (self.has_loop_mounts(), Ability::Nfs),
            (self.has_loop_mounts(), Ability::BlockVolumes),
            (self.app_armor, Ability::AppArmor),
        ];
        let able = table.into_iter().filter(|(features, _)| *features);
        able.map(|(_, ability)| ability.name()).collect()
    }

    /// Whether a command without an image runs as root, or as any user of the host that it names.
    #[must_use]
    pub const fn has_host_users(&self) -> bool {
        self.users && self.rootless.is_none()
    }

    /// Whether the agent may mount the file system of a loop device or of an NFS server.
    #[must_use]
    pub const fn has_loop_mounts(&self) -> bool {
        self.mounts && self.rootless.is_none()
    }

    /// Whether commands can run as the unprivileged user of their Kubernetes namespace. This needs
    /// mount support, because mounts hide the agent's files from those commands.
    #[must_use]
    pub(crate) const fn has_namespace_users(&self) -> bool {
        self.users && self.mounts && self.namespace_user_ids
    }

    /// Describes the features that tasks cannot use on this host.
    #[must_use]
    pub fn missing(&self) -> Vec<String> {
        let table = [
            (self.has_host_users(), USERS_UNSUPPORTED),
            (self.mounts, MOUNTS_UNSUPPORTED),
            (self.overlay || !self.mounts, OVERLAY_UNSUPPORTED),
            (self.seccomp, SECCOMP_UNSUPPORTED),
        ];
        let missing = table.into_iter().filter(|(is_supported, _)| !is_supported);
        let missing = missing.map(|(_, message)| message.to_owned());
        missing.chain(self.missing_for(true, true)).collect()
    }

    /// Describes what a run lacks although it starts.
    pub(crate) fn missing_for(&self, has_image: bool, is_bridged: bool) -> Vec<String> {
        let table = self.rootless.into_iter().flat_map(|host| {
            [
                (has_image && host.is_single_user, SINGLE_USER),
                (is_bridged && !host.has_uplink, NO_UPLINK),
            ]
        });
        let missing = table.filter(|(is_missing, _)| *is_missing);
        missing.map(|(_, message)| message.to_owned()).collect()
    }

    /// Returns the step that gives a command without an image the IDs of the user who has started a
    /// rootless agent.
    pub(crate) fn host_user_step(&self) -> Option<IsolationStep> {
        let RootlessHost { uid, gid, .. } = self.rootless?;
        Some(IsolationStep::NestedUser(ProcessIdentity {
            user: Some(format!("{uid}:{gid}")),
            ..ProcessIdentity::default()
        }))
    }
}

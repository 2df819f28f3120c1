//! What servers of release 0.5.0 need of an agent. On a host that runs both, the package upgrades the
//! agent together with its server, while another server may still lead with that release.

use stoa_manifests::kinds::Ability;

/// Where they send a transfer that has `maxPauseMs`.
pub(crate) const BOUNDED_TRANSFER_ROUTE: &str = "/v1/volumes/bounded-transfer";

/// They give an agent no Pods, claims or time limits unless it names these.
const ALWAYS: [&str; 6] = [
    "Peers",
    "Pods",
    "PersistentVolumes",
    "AwaitImport",
    "PoolRunTime",
    "RunTimeExtension",
];

/// Adds the names that these abilities imply for such a server.
pub(crate) fn add_implied_abilities(abilities: &mut Vec<&'static str>) {
    abilities.extend(ALWAYS);
    for (ability, implied) in [
        (Ability::NamespaceUser, "NamespaceUid"),
        (Ability::Images, "ImageVolumes"),
    ] {
        if abilities.contains(&ability.name()) {
            abilities.push(implied);
        }
    }
}

//! Keeps a command without an image from the GPUs that it was not given, and tells CUDA which it has.
//! An image has a `/dev` of its own.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::container_spec::PreparedResources;
use crate::{IsolationStep, RunSpec};

const CUDA_VARIABLE: &str = "CUDA_VISIBLE_DEVICES";

/// With an empty value, these hide all GPUs from the libraries of NVIDIA and AMD.
const HIDING_VARIABLES: [&str; 2] = [CUDA_VARIABLE, "ROCR_VISIBLE_DEVICES"];

/// Returns the files of the host's GPUs that are not among the prepared devices.
fn withheld(spec: &RunSpec, prepared: &PreparedResources) -> Vec<PathBuf> {
    let is_given = |file: &PathBuf| {
        prepared.devices.contains(file)
            || prepared
                .device_files
                .iter()
                .any(|given| given.path == *file)
    };
    spec.host_gpus
        .iter()
        .filter(|file| !is_given(file))
        .cloned()
        .collect()
}

/// Returns the step for a process in these cgroups, if there is anything to deny.
pub(super) fn step(
    spec: &RunSpec,
    prepared: &PreparedResources,
    cgroups: &[PathBuf],
) -> Option<IsolationStep> {
    let files = withheld(spec, prepared);
    (!files.is_empty()).then(|| IsolationStep::DenyDevices {
        files,
        cgroups: cgroups.to_vec(),
    })
}

/// Hides the GPUs from a process that has none, for a host on which the step has no effect.
pub(crate) fn hide(
    spec: &RunSpec,
    prepared: &PreparedResources,
    env: &mut BTreeMap<String, String>,
) {
    if !spec.host_gpus.is_empty() && withheld(spec, prepared).len() == spec.host_gpus.len() {
        for name in HIDING_VARIABLES {
            env.entry(name.to_owned()).or_default();
        }
    }
}

/// Lists a process's NVIDIA cards for CUDA, unless its user has. `cards` are their positions on the host.
///
/// CUDA also takes UUIDs, but launchers such as DeepSpeed's parse the list as numbers.
pub(super) fn number_for_cuda(
    cards: &[Option<usize>],
    sees_all_cards: bool,
    env: &mut BTreeMap<String, String>,
) {
    if cards.is_empty() || env.contains_key(CUDA_VARIABLE) {
        return;
    }
    // CUDA numbers the cards that the process can open.
    let numbers = if sees_all_cards {
        let Some(positions) = cards.iter().copied().collect::<Option<Vec<usize>>>() else {
            return;
        };
        // By default, it puts the fastest card first.
        env.insert("CUDA_DEVICE_ORDER".to_owned(), "PCI_BUS_ID".to_owned());
        positions
    } else {
        Vec::from_iter(0..cards.len())
    };
    let numbers = Vec::from_iter(numbers.iter().map(ToString::to_string));
    env.insert(CUDA_VARIABLE.to_owned(), numbers.join(","));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cuda_gets_the_numbers_that_hold_inside_the_job() {
        for (cards, sees_all_cards, own, expected) in [
            (&[Some(2), Some(5)][..], false, None, Some("0,1")),
            (&[Some(2), Some(5)], true, None, Some("2,5")),
            (&[Some(2), Some(5)], false, Some("1"), Some("1")),
            (&[None], false, None, Some("0")),
            (&[None], true, None, None),
            (&[], false, None, None),
        ] {
            let own = own.map(|list: &str| (CUDA_VARIABLE.to_owned(), list.to_owned()));
            let mut env = BTreeMap::from_iter(own);
            number_for_cuda(cards, sees_all_cards, &mut env);
            assert_eq!(env.get(CUDA_VARIABLE).map(String::as_str), expected);
        }
    }
}

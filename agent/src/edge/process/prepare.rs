//! Everything a run needs before its start: sandbox, control groups and checkpoint.

use std::fs::{DirBuilder, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};

use super::cgroup::{self, Cgroups};
use super::namespace_user;
use crate::edge::files::home::Home;
use crate::edge::kernel::machine;
use crate::task::isolate::command_steps;
use crate::task::{RunId, RunSpec};

/// Makes the sandbox with its empty outputs, the control groups and the checkpoint. Answers
/// with the limits that are not enforced.
///
/// # Errors
/// When the machine cannot do what the run needs. Nothing was started then.
pub(crate) fn prepare(
    home: &Home,
    id: &RunId,
    mut spec: RunSpec,
    cgroups: &Cgroups,
) -> io::Result<Vec<String>> {
    let sandbox = home.sandbox(id);
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&sandbox)?;
    for name in ["stdout", "stderr"] {
        OpenOptions::new()
            .create(true)
            .append(true)
            .mode(0o644)
            .open(sandbox.join(name))?;
    }
    namespace_user::allocate(home, id, &mut spec)?;
    spec.kept = home.kept();
    let is_guarded = spec.pod.as_ref().is_some_and(|pod| pod.has_few_devices());
    spec.ceilings.few_devices = is_guarded;
    (spec.cgroups, spec.not_enforced) = cgroups.prepare(&id.to_string(), &spec.ceilings);
    let planned = command_steps(&spec, &machine::abilities()).map_err(io::Error::other);
    let written = planned.and_then(|steps| {
        spec.steps = steps;
        home.run(id).reserve()?;
        namespace_user::provision(&spec)?;
        spec.pod
            .iter()
            .try_for_each(|pod| home.run(id).make_inputs(pod))?;
        home.run(id).create(&spec)
    });
    if written.is_err() {
        cgroup::clear(&spec.cgroups);
    }
    written.map(|()| spec.not_enforced)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_that_the_machine_cannot_confine_is_not_begun() {
        let root = tempfile::tempdir().unwrap();
        let home = Home::open(root.path()).unwrap();
        let id = RunId::new("u", 0).unwrap();
        let spec = RunSpec {
            open_files: Some(u64::MAX),
            ..RunSpec::default()
        };
        let refused = prepare(&home, &id, spec, &Cgroups::default()).unwrap_err();
        let message = refused.to_string();
        assert!(
            message.contains("open files: this machine allows"),
            "{message}"
        );
        assert!(!home.run(&id).path().exists());
    }
}

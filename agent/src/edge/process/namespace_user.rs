//! Prepares a run for the unprivileged user of its namespace: id, sandbox and account files.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{PermissionsExt, lchown};
use std::path::Path;

use crate::edge::files::home::Home;
use crate::edge::kernel::machine;
use crate::task::{NamespaceUser, RunId, RunSpec};

/// Fills in the user of a run that asks for it. An agent that cannot use one allocates none, and fails the run when
/// it plans the steps.
pub(super) fn allocate(home: &Home, run: &RunId, spec: &mut RunSpec) -> io::Result<()> {
    if spec.namespace_user.is_none() || !machine::abilities().has_namespace_users() {
        return Ok(());
    }
    let id = home.user_ids.of(&spec.namespace);
    let id = id.map_err(|e| io::Error::new(e.kind(), format!("the user of its namespace: {e}")))?;
    spec.namespace_user = Some(NamespaceUser {
        id: Some(id),
        hidden: outermost_closed(home.root()).to_path_buf(),
        accounts: home.run(run).path().to_path_buf(),
    });
    if let Some(pod) = &mut spec.pod {
        pod.volume_group = Some(id);
    }
    Ok(())
}

/// The outermost directory above the data directory that other users cannot enter, or else the data directory.
/// Hiding it takes nothing from them, and opens the path to the sandbox.
fn outermost_closed(data_dir: &Path) -> &Path {
    let is_closed = |path: &&Path| {
        fs::metadata(path).is_ok_and(|found| found.permissions().mode() & 0o001 == 0)
    };
    let ancestors = data_dir.ancestors().filter(|path| path.parent().is_some());
    ancestors.filter(is_closed).last().unwrap_or(data_dir)
}

/// Gives the new sandbox to the user, and writes account files that list it. No process of the run exists yet.
pub(super) fn provision(spec: &RunSpec) -> io::Result<()> {
    let Some(NamespaceUser {
        id: Some(id),
        accounts,
        ..
    }) = &spec.namespace_user
    else {
        return Ok(());
    };
    let sandbox = &spec.sandbox;
    for path in [&sandbox.join("stdout"), &sandbox.join("stderr"), sandbox] {
        lchown(path, Some(*id), Some(*id))?;
    }
    let mut members = spec.pod.iter().flat_map(|pod| &pod.members);
    if members.any(|member| member.container.image.is_some()) {
        // Containers with an image are other users. The directories above keep everybody else out.
        fs::set_permissions(sandbox, Permissions::from_mode(0o1777))?;
    }
    let (name, home) = (NamespaceUser::name(&spec.namespace), sandbox.display());
    let entries = [
        format!("{name}:x:{id}:{id}::{home}:/bin/sh\n"),
        format!("{name}:x:{id}:\n"),
    ];
    for (file, entry) in NamespaceUser::ACCOUNT_FILES.into_iter().zip(entries) {
        let of_host = match fs::read(Path::new("/etc").join(file)) {
            Err(e) if e.kind() == ErrorKind::NotFound => continue,
            read => read?,
        };
        let copy = accounts.join(file);
        fs::write(&copy, [entry.into_bytes(), of_host].concat())?;
        fs::set_permissions(&copy, Permissions::from_mode(0o644))?;
    }
    Ok(())
}

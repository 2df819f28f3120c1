//! Reads and writes the records of a run with containers.

use std::io;

use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::edge::files::unless_corrupt;
use stoa_runtime::edge::kernel::clock;

use crate::edge::probe;
use crate::lifecycle::state::{LifecycleRecords, LifecycleState};

/// Reads the agent's own records. One that a power loss has corrupted counts as missing.
pub(super) fn load(dir: &RunDir) -> io::Result<LifecycleRecords> {
    Ok(LifecycleRecords {
        plans: or_default(dir.plans())?,
        ..load_without_plans(dir)?
    })
}

/// Reads the records that a status depends on. The plans are the largest, and are not among them.
pub(super) fn load_without_plans(dir: &RunDir) -> io::Result<LifecycleRecords> {
    let mut directives = or_default(dir.directives())?;
    let boot_id = clock::boot_id()?;
    if directives.boot_id != boot_id {
        directives.active_since_ms = None;
        directives.boot_id = boot_id;
    }
    Ok(LifecycleRecords {
        spec: dir.spec_or_default()?,
        prepared: unless_corrupt(dir.prepared())?.flatten(),
        plans: Vec::new(),
        directives,
        probes: or_default(dir.probe_state())?,
    })
}

/// Passes the kill record and the supervisor's records to the state.
pub(super) fn observe(state: &mut LifecycleState, dir: &RunDir) -> io::Result<()> {
    if dir.kill_record()?.is_some() {
        state.on_stopping();
    }
    for name in state.prober.names() {
        let record = or_default(dir.process_record(&name))?;
        state.observe(&name, record, probe::now());
    }
    Ok(())
}

/// Writes the records that differ from `stored`. The directives go last, because they refer to
/// the others.
pub(super) fn store(
    dir: &RunDir,
    stored: &LifecycleRecords,
    wanted: &LifecycleRecords,
) -> io::Result<()> {
    if let Some(pod) = &wanted.spec.container_spec
        && stored.spec != wanted.spec
    {
        dir.create_stdin_fifos(pod)?;
        dir.replace_spec(&wanted.spec)?;
    }
    if let Some(prepared) = &wanted.prepared
        && stored.prepared != wanted.prepared
    {
        dir.write_prepared(prepared)?;
    }
    if stored.probes != wanted.probes {
        dir.write_probe_state(&wanted.probes)?;
    }
    if stored.plans != wanted.plans {
        dir.write_plans(&wanted.plans)?;
    }
    if stored.directives != wanted.directives {
        dir.write_directives(&wanted.directives)?;
    }
    Ok(())
}

fn or_default<T: Default>(record: io::Result<Option<T>>) -> io::Result<T> {
    Ok(unless_corrupt(record)?.flatten().unwrap_or_default())
}

//! Discards the records that a power cut has made unreliable. All of it works on a full disk.

use std::fs::{self, File};
use std::io;

use super::{PROCESS_DIR, RunDir, process_record_path};
use crate::RunSpec;
use crate::edge::files::data_dir::remove_tree;
use crate::edge::files::{unless_corrupt, unless_disk_full};

impl RunDir {
    /// Leaves an empty `spec.json`, which means that the run may have started in an earlier boot.
    /// The task on the servers then shows whether the run ends or gets a new checkpoint.
    pub(crate) fn discard_checkpoint(&self) -> io::Result<()> {
        unless_disk_full(File::create(self.0.join("spec.json")).map(drop), ())?;
        remove_tree(&self.0.join(PROCESS_DIR))?;
        self.discard_probe_verdicts()?;
        self.release_claim(true)
    }

    /// Removes the container records that the reset of a Pod could not replace on a full disk.
    pub(crate) fn discard_stale_instances(&self, spec: &RunSpec) -> io::Result<()> {
        for container in spec.container_spec.iter().flat_map(|run| &run.containers) {
            let name = &container.spec.name;
            let record = unless_corrupt(self.process_record(name))?;
            if record.is_none_or(|found| found.is_some_and(|own| own.running.is_some())) {
                fs::remove_file(self.0.join(process_record_path(name)?))?;
            }
        }
        self.discard_probe_verdicts()
    }

    /// A verdict names an instance by its restart count, which a power cut can set back.
    fn discard_probe_verdicts(&self) -> io::Result<()> {
        let Some(mut directives) = unless_corrupt(self.directives())?.flatten() else {
            return Ok(());
        };
        for container in &mut directives.containers {
            (container.started_instance, container.unhealthy) = (None, None);
        }
        unless_disk_full(self.write_directives(&directives), ())
    }
}

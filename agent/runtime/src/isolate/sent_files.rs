//! The plan of a container that has sent files: they take the place of its sandbox's mount.

use std::path::{Path, PathBuf};

use super::PlanContext;
use crate::IsolationStep;
use crate::confine::rootfs::{MountSource, MountTree, RootfsMount, SentFilesMount};
use crate::container_spec::ProcessPlan;

/// The overlay's work directory, among the writable layers. Containers have lower-case names.
const WORK_DIR: &str = "SENT";

impl PlanContext<'_> {
    pub(super) fn has_sent_files(&self) -> bool {
        let submission = self.pod.submission_of(&self.container.spec.name);
        submission.is_some_and(|submission| submission.files.is_some())
    }

    pub(super) fn with_sent_files(&self, mut tree: MountTree) -> Result<MountTree, String> {
        if !self.has_sent_files() {
            return Ok(tree);
        }
        let sandbox = self.sandbox();
        let mount = tree.mounts.iter_mut().find(|mount| mount.at == sandbox);
        let Some(mount) = mount.filter(|_| !self.is_sandbox_covered()) else {
            let sandbox = sandbox.display();
            return Err(format!(
                "volumeMounts: a volume would hide the sent files in {sandbox}; mount it elsewhere"
            ));
        };
        mount.source = MountSource::SentFiles(SentFilesMount {
            files: PathBuf::new(),
            sandbox: self.spec.sandbox.clone(),
            work: self.prepared.changes.join(WORK_DIR),
            // Only the run of a Pod continues after a power cut.
            is_volatile: self.pod_settings().is_none(),
        });
        Ok(tree)
    }
}

impl ProcessPlan {
    /// Sets the directory of the sent files, which depends on the plan's user.
    pub fn set_sent_files(&mut self, files: &Path) {
        for step in &mut self.steps {
            let IsolationStep::Root(tree) = step else {
                continue;
            };
            for mount in &mut tree.mounts {
                if let MountSource::SentFiles(sent) = &mut mount.source {
                    files.clone_into(&mut sent.files);
                }
            }
        }
    }

    /// Returns the mount of the sent files, and the mounts after it.
    pub(crate) fn sent_files_mount(&self) -> Option<(&RootfsMount, &[RootfsMount])> {
        self.steps.iter().find_map(|step| {
            let IsolationStep::Root(tree) = step else {
                return None;
            };
            let mut mounts = tree.mounts.iter();
            let sent = mounts.find(|mount| matches!(mount.source, MountSource::SentFiles(_)))?;
            Some((sent, mounts.as_slice()))
        })
    }
}

//! The named processes of a cluster, on loopback or on simulated hosts, and their directory.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use crate::process::{self, ProcessSpec, TestProcess};
use crate::{TestError, TestResult};

/// Dropping it kills the processes and their tasks. Without [`Self::finish`], it then keeps the
/// files and prints the tails of the logs.
#[derive(Debug)]
pub(crate) struct NamedProcesses {
    root: PathBuf,
    by_name: BTreeMap<String, TestProcess>,
    has_passed: bool,
    /// Whether the files stay after a successful test too.
    pub(crate) keeps_files: bool,
}

impl NamedProcesses {
    /// Creates a temporary directory whose name has this prefix.
    pub(crate) fn create(prefix: &str) -> TestResult<Self> {
        let root = tempfile::Builder::new().prefix(prefix).tempdir()?.keep();
        fs::create_dir(root.join("logs"))?;
        Ok(Self {
            root,
            by_name: BTreeMap::new(),
            has_passed: false,
            keeps_files: false,
        })
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Starts a process that appends to `logs/NAME.log`. It replaces an earlier one of this name.
    pub(crate) fn launch(
        &mut self,
        name: &str,
        program: PathBuf,
        args: Vec<OsString>,
    ) -> TestResult<()> {
        let log = self.root.join("logs").join(format!("{name}.log"));
        let process = TestProcess::start(ProcessSpec { program, args, log })?;
        self.by_name.insert(name.to_owned(), process);
        Ok(())
    }

    /// Returns the names in order, including those of stopped processes.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.by_name.keys().map(String::as_str)
    }

    pub(crate) fn get_mut(&mut self, name: &str) -> TestResult<&mut TestProcess> {
        let process = self.by_name.get_mut(name);
        process.ok_or_else(|| TestError::new(format!("there is no {name}")))
    }

    pub(crate) fn pid(&self, name: &str) -> TestResult<u32> {
        let pid = self.by_name.get(name).and_then(TestProcess::pid);
        pid.ok_or_else(|| TestError::new(format!("{name} is not running")))
    }

    pub(crate) fn is_running(&self, name: &str) -> bool {
        self.pid(name).is_ok()
    }

    pub(crate) fn kill_all(&mut self) {
        self.by_name.values_mut().for_each(TestProcess::start_kill);
        process::kill_leftovers(&self.root);
    }

    /// Ends the processes after a successful test.
    pub(crate) fn finish(mut self) {
        self.has_passed = true;
    }
}

impl Drop for NamedProcesses {
    fn drop(&mut self) {
        self.kill_all();
        if !self.has_passed {
            for (name, process) in &self.by_name {
                let log = process.log();
                eprintln!("--- {name}: {}\n{}", log.display(), process::tail(log, 25));
            }
        }
        if self.has_passed && !self.keeps_files {
            // An exiting supervisor may still be writing. Any leftovers stay in the temporary
            // directory.
            drop(fs::remove_dir_all(&self.root));
        } else {
            eprintln!("the cluster's files are in {}", self.root.display());
        }
    }
}

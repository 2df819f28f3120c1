//! A data directory for the tests of the steps.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::run::RunDir;
use tempfile::TempDir;

use super::{Step, list_dir};

/// A data directory without a version.
pub(super) struct OldDataDir(TempDir);

impl OldDataDir {
    pub(super) fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        drop(AgentDataDir::open(root.path()).unwrap());
        remove_lock(root.path());
        Self(root)
    }

    pub(super) fn root(&self) -> &Path {
        self.0.path()
    }

    pub(super) fn write(&self, name: &str, content: &(impl ToString + ?Sized)) {
        let path = self.root().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content.to_string()).unwrap();
    }

    /// Writes the checkpoint of the first release, with these further fields.
    pub(super) fn add_run(&self, id: &str, fields: &Value) -> RunDir {
        let mut spec = json!({
            "namespace": "default", "name": "web", "command": ["true"], "env": {}, "sandbox": "/s",
            "ceilings": {"cpuRequest": 100, "memoryBytes": 4096, "pidsMax": 9}, "supervisor": [],
        });
        for (key, value) in fields.as_object().unwrap() {
            spec[key] = value.clone();
        }
        self.write(&format!("tasks/{id}/spec.json"), &spec);
        RunDir::new(self.root().join("tasks").join(id))
    }

    /// Runs a step, and checks that a repetition writes nothing.
    pub(super) fn migrate(&self, step: &Step) {
        let data_dir = AgentDataDir::open(self.root()).unwrap();
        (step.migrate)(&data_dir).unwrap();
        let before = snapshot(self.root());
        (step.migrate)(&data_dir).unwrap();
        assert_eq!(snapshot(self.root()), before);
    }
}

/// Lets the next open succeed. A child that another test is spawning may share a dropped lock.
pub(super) fn remove_lock(root: &Path) {
    fs::remove_file(root.join("lock")).unwrap();
}

/// Returns the inode and the content of everything below `dir`, except for the lock.
pub(super) fn snapshot(dir: &Path) -> BTreeMap<PathBuf, (u64, Vec<u8>)> {
    let mut all = BTreeMap::new();
    for path in list_dir(dir).unwrap() {
        if path.is_dir() {
            all.extend(snapshot(&path));
        }
        if !path.ends_with("lock") {
            let inode = fs::metadata(&path).unwrap().ino();
            all.insert(path.clone(), (inode, fs::read(path).unwrap_or_default()));
        }
    }
    all
}

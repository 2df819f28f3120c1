//! Tests persistent volumes on disk. With root and loop devices they are images, and otherwise
//! plain directories.

mod snapshots;
mod workers;

use std::process::Command;

use serde_json::json;
use stoa_manifests::kinds::{VolumePhase, VolumeStatus};
use stoa_manifests::storage::AWAITS_IMPORT_ANNOTATION;

use super::directory::{CREATION, DELETION, initial_record};
use super::reconcile::VolumeReport;
use super::*;
use crate::edge::disk_monitor::disk_offer::initial_amount;
use crate::edge::volume::volume_dirs::unmount_below;

const MIB: usize = 1 << 20;

struct VolumeFixture {
    volumes: PersistentVolumes,
    object: VolumeObject,
    root: tempfile::TempDir,
}

impl Drop for VolumeFixture {
    fn drop(&mut self) {
        _ = unmount_below(self.root.path());
    }
}

impl VolumeFixture {
    fn new() -> Self {
        Self::at(tempfile::tempdir().unwrap())
    }

    /// Puts the agent's directory on a file system of 64 MiB in `disk`, which is created if it is
    /// missing.
    fn on_disk(disk: &Path) -> Self {
        let root = tempfile::tempdir().unwrap();
        let script = format!(
            "{{ test -e {0} || mkfs.ext4 -q -m 0 -b 4096 {0} 64M; }} && mount -o loop {0} $PWD",
            disk.display()
        );
        assert!(shell(root.path(), &script), "{script}");
        Self::at(root)
    }

    fn fill_disk(&self) {
        let script = "fallocate -l 64M other; head -c 64M /dev/zero >>other";
        assert!(!shell(self.root.path(), script));
    }

    fn free_disk(&self) {
        assert!(shell(self.root.path(), "rm other && sync -f ."));
    }

    fn is_allocated(&self) -> bool {
        let image = fs::metadata(self.path().join("image")).unwrap();
        image.blocks() * 512 >= image.len()
    }

    /// Reconciles, and returns the true conditions.
    fn conditions(&mut self) -> Vec<String> {
        let all = self.reconcile().unwrap().conditions.into_iter();
        all.filter(|one| one.status == "True")
            .map(|one| one.kind)
            .collect()
    }

    fn at(root: tempfile::TempDir) -> Self {
        let object = json!({
            "metadata": {"name": "v", "namespace": "d", "uid": "u"},
            "spec": {"agent": "a1", "pool": "p", "size": "4Mi"}, "status": {"allocated": "4Mi"},
        });
        Self {
            volumes: PersistentVolumes::new(
                Arc::new(AgentDataDir::open(root.path()).unwrap()),
                DiskThreshold::from_bytes(0),
                None,
            ),
            object: serde_json::from_value(object).unwrap(),
            root,
        }
    }

    /// Does what an agent does when it starts, and stores the status in the object.
    fn reconcile(&mut self) -> Option<VolumeStatus> {
        self.volumes.sweep().unwrap();
        match self.volumes.reconcile(&self.object).unwrap() {
            VolumeReport::Status(status) => self.object.status = Some(*status),
            VolumeReport::Deleted => return None,
        }
        self.object.status.clone()
    }

    fn resize(&mut self, size: &str) -> VolumeStatus {
        size.clone_into(&mut self.object.spec.size);
        self.object.status.as_mut().unwrap().allocated = Some(size.to_owned());
        self.reconcile().unwrap()
    }

    fn delete(&mut self) {
        let at = serde_json::from_value(json!("2026-01-01T00:00:00Z"));
        self.object.metadata.deletion_timestamp = Some(at.unwrap());
    }

    fn take(&self, task: &str) -> Result<PathBuf, String> {
        let id = RunId::new(task, 0).unwrap();
        fs::create_dir_all(self.volumes.data_dir.run(&id).path()).unwrap();
        let wanted = WantedVolume {
            object: Arc::new(self.object.clone()),
            names: vec!["data".to_owned()],
            is_writable: true,
        };
        let mut paths = self.volumes.take_all(&id, task, &[wanted])?;
        Ok(paths.remove("data").unwrap())
    }

    fn release(&self, task: &str) {
        self.volumes.release(&RunId::new(task, 0).unwrap()).unwrap();
    }

    fn path(&self) -> PathBuf {
        self.volumes.path(&self.object).unwrap()
    }

    /// Returns true if a file of this size can be added without exceeding the volume's size.
    fn fits(&self, data: &Path, bytes: usize) -> bool {
        let written = fs::write(data.join("probe"), vec![1; bytes]);
        let synced = written.and_then(|()| fs::File::open(data.join("probe"))?.sync_all());
        let fits = synced.is_ok() && self.volumes.size_violations().is_empty();
        _ = fs::remove_file(data.join("probe"));
        rustix::fs::syncfs(fs::File::open(data).unwrap()).unwrap();
        fits
    }
}

fn shell(dir: &Path, script: &str) -> bool {
    let mut command = Command::new("sh");
    command.env("PATH", crate::edge::volume::empty_dir::PATH);
    let done = command.args(["-c", script]).current_dir(dir).output();
    done.unwrap().status.success()
}

/// Runs a test with the path of a disk of its own.
fn with_disk(test: impl FnOnce(VolumeFixture, &Path)) {
    let dir = tempfile::tempdir().unwrap();
    let disk = dir.path().join("disk");
    test(VolumeFixture::on_disk(&disk), &disk);
}

#[test]
fn a_kill_at_any_step_of_creation_leaves_one_volume_or_none() {
    for done in 0..=CREATION.len() {
        for is_deleted in [false, true] {
            let mut fixture = VolumeFixture::new();
            let mut record = initial_record(&fixture.object, 4 << 20);
            for step in &CREATION[..done] {
                step(&fixture.path(), &mut record, fixture.volumes.min_free).unwrap();
            }
            if is_deleted {
                fixture.delete();
                assert_eq!(fixture.reconcile(), None, "{done}");
                assert!(fixture.volumes.directories().unwrap().is_empty(), "{done}");
                continue;
            }
            assert_eq!(fixture.reconcile().unwrap().phase, VolumePhase::Ready);
            assert_eq!(fixture.volumes.directories().unwrap(), [fixture.path()]);
            let data = fixture.take("t").unwrap();
            assert_eq!(fs::read_dir(data).unwrap().count(), 0, "{done}");
        }
    }
}

#[test]
fn a_kill_at_any_step_of_deletion_leaks_nothing() {
    for done in 0..=DELETION.len() {
        let mut fixture = VolumeFixture::new();
        fixture.reconcile();
        fs::write(fixture.take("t").unwrap().join("rows"), "1").unwrap();
        fixture.delete();
        let waiting = fixture.reconcile().unwrap().message.unwrap();
        assert!(waiting.contains("\"t\" has ended"), "{waiting}");
        // The run ends while the agent is down.
        let run = RunId::new("t", 0).unwrap();
        fixture.volumes.data_dir.remove(&run).unwrap();
        for step in &DELETION[..done] {
            step(&fixture.path()).unwrap();
        }
        assert_eq!(fixture.reconcile(), None, "{done}");
        assert!(fixture.volumes.directories().unwrap().is_empty(), "{done}");
    }
}

#[test]
fn data_survives_a_reboot_and_a_restored_cluster() {
    let mut fixture = VolumeFixture::new();
    let pending = fixture.object.clone();
    fixture.reconcile();
    fs::write(fixture.take("first").unwrap().join("rows"), "1").unwrap();
    assert!(fixture.take("second").unwrap_err().contains("not shared"));
    unmount_below(fixture.root.path()).unwrap();
    let first = RunId::new("first", 0).unwrap();
    fixture.volumes.data_dir.remove(&first).unwrap();
    fixture.object = pending;
    fixture.reconcile();
    let rows = fixture.take("second").unwrap().join("rows");
    assert_eq!(fs::read_to_string(rows).unwrap(), "1");
}

#[test]
fn a_lost_volume_is_not_created_again() {
    let mut fixture = VolumeFixture::new();
    fixture.reconcile();
    let elsewhere = fixture.root.path().join("elsewhere");
    fs::rename(fixture.path(), &elsewhere).unwrap();
    assert!(fixture.take("t").unwrap_err().contains("no directory"));
    for _ in 0..2 {
        assert_eq!(fixture.reconcile().unwrap().phase, VolumePhase::Lost);
        assert!(!fixture.path().exists());
    }
    fs::rename(&elsewhere, fixture.path()).unwrap();
    assert_eq!(fixture.reconcile().unwrap().phase, VolumePhase::Ready);
}

#[test]
fn the_size_is_enforced_and_changes_without_losing_data() {
    let mut fixture = VolumeFixture::new();
    fixture.reconcile();
    let data = fixture.take("t").unwrap();
    assert!(fixture.fits(&data, 4 * MIB - 8_192) && !fixture.fits(&data, 5 * MIB));
    fs::write(data.join("rows"), vec![7; 3 * MIB]).unwrap();
    fixture.release("t");

    assert_eq!(fixture.resize("24Mi").size.as_deref(), Some("24Mi"));
    fixture.take("t").unwrap();
    assert!(fixture.fits(&data, 20 * MIB) && !fixture.fits(&data, 22 * MIB));

    let refused = fixture.resize("2Mi");
    assert_eq!(refused.size.as_deref(), Some("24Mi"));
    assert!(refused.message.unwrap().contains("need more than 2Mi"));
    let shrunk = fixture.resize("6Mi");
    assert_eq!(
        (shrunk.size.as_deref(), shrunk.message),
        (Some("6Mi"), None)
    );
    assert!(fixture.fits(&data, 2 * MIB) && !fixture.fits(&data, 4 * MIB));

    // Not every host can grow a volume that is in use. The next run gets the new size in any case.
    fixture.resize("64Mi");
    fixture.release("t");
    fixture.take("t").unwrap();
    assert!(fixture.fits(&data, 30 * MIB));
    assert!(fs::read(data.join("rows")).unwrap() == vec![7; 3 * MIB]);
}

#[test]
#[ignore = "system tier: needs root"]
fn a_grown_and_trimmed_volume_is_writable_on_a_full_disk() {
    with_disk(|mut fixture, _| {
        fixture.reconcile();
        assert!(fixture.is_allocated());
        let refused = fixture.resize("100Mi").message.unwrap();
        assert!(refused.contains("too little free space"), "{refused}");
        assert_eq!(fixture.resize("8Mi").message, None);
        let data = fixture.take("t").unwrap();
        shell(&data, "fstrim ..");
        assert!(fixture.is_allocated());
        fixture.fill_disk();
        assert!(fixture.fits(&data, 7 * MIB));
        assert_eq!(fixture.conditions(), ["Ready"]);
    });
}

#[test]
#[ignore = "system tier: needs root"]
fn a_shrunk_volume_frees_its_space_and_still_owns_the_rest() {
    with_disk(|mut fixture, _| {
        let image = fixture.path().join("image");
        let taken_mib = || allocation::allocated_bytes(&image).unwrap() >> 20;
        fixture.resize("32Mi");
        let data = fixture.take("t").unwrap();
        fs::write(data.join("rows"), vec![7; 3 * MIB]).unwrap();
        assert_eq!(taken_mib(), 42);
        assert_eq!(fixture.resize("8Mi").message, None);
        assert_eq!(taken_mib(), 18);

        // The migration frees the space again.
        fixture.release("t");
        assert!(shell(&fixture.path(), "fallocate -l 42M image"));
        migrations::release_kept_space(&fixture.path()).unwrap();
        assert_eq!(taken_mib(), 18);

        fixture.take("t").unwrap();
        assert!(shell(fixture.root.path(), "sync -f ."));
        fixture.fill_disk();
        assert!(fixture.fits(&data, 4 * MIB));
        assert_eq!(fixture.conditions(), ["Ready"]);
        let refused = fixture.resize("24Mi");
        assert_eq!(refused.size.as_deref(), Some("8Mi"));
        assert!(refused.message.unwrap().contains("too little free space"));

        fixture.free_disk();
        assert_eq!(fixture.resize("24Mi").message, None);
        assert_eq!(taken_mib(), 34);
        fixture.fill_disk();
        assert!(fixture.fits(&data, 20 * MIB));
        assert!(fs::read(data.join("rows")).unwrap() == vec![7; 3 * MIB]);
    });
}

#[test]
#[ignore = "system tier: needs root"]
fn new_and_sparse_volumes_are_allocated_once_the_disk_has_space() {
    with_disk(|mut fixture, _| {
        fixture.fill_disk();
        let waiting = fixture.reconcile().unwrap();
        assert_eq!(waiting.phase, VolumePhase::Pending);
        assert!(waiting.message.unwrap().contains("too little free space"));
        fixture.free_disk();
        assert_eq!(fixture.conditions(), ["Ready"]);

        let script = "cp --sparse=always image sparse && mv sparse image && sync -f .";
        assert!(shell(&fixture.path(), script));
        fixture.take("t").unwrap();
        fixture.fill_disk();
        assert_eq!(fixture.conditions(), ["Ready", "SpaceNotReserved"]);
        fixture.free_disk();
        assert_eq!(fixture.conditions(), ["Ready"]);
        assert!(fixture.is_allocated());
    });
}

#[test]
#[ignore = "system tier: needs root"]
fn a_failed_file_system_is_reported_and_then_repaired() {
    with_disk(|mut fixture, _| {
        fixture.reconcile();
        let data = fixture.take("t").unwrap();
        assert!(shell(&data, "echo 1 >rows && sync -f ."));
        for fault in [
            "mount -o remount,abort $PWD/root",
            "mount -o remount,ro $PWD/root",
            // `e2fsck -p` does not repair this one.
            "umount root && printf 'unlink reserved\\nssv state 3\\n' | debugfs -w -f - image",
        ] {
            shell(&fixture.path(), fault);
            assert_eq!(fixture.conditions(), ["FileSystemFailed"], "{fault}");
            assert!(fixture.take("t").unwrap_err().contains("has failed"));
            assert_eq!(fixture.conditions(), ["Ready"], "{fault}");
            assert_eq!(fs::read_to_string(data.join("rows")).unwrap(), "1\n");
            assert!(fixture.fits(&data, MIB) && fixture.is_allocated());
        }
    });
}

#[test]
#[ignore = "system tier: needs root"]
fn a_power_cut_during_or_after_creation_loses_no_synced_record() {
    with_disk(|mut fixture, disk| {
        // A copy of the disk lacks what is only in the page cache of its file system.
        let after_power_cut = |name: &str, object: &VolumeObject| {
            assert!(shell(disk.parent().unwrap(), &format!("cp disk {name}")));
            let mut after = VolumeFixture::on_disk(&disk.with_file_name(name));
            after.object = object.clone();
            assert_eq!(after.conditions(), ["Ready"], "{name}");
            fs::read_to_string(after.take("t").unwrap().join("rows")).ok()
        };
        let mut record = initial_record(&fixture.object, 4 << 20);
        for (index, step) in CREATION.iter().enumerate() {
            step(&fixture.path(), &mut record, fixture.volumes.min_free).unwrap();
            assert_eq!(after_power_cut(&index.to_string(), &fixture.object), None);
        }
        fixture.reconcile();
        assert!(shell(
            &fixture.take("t").unwrap(),
            "echo 1 >rows && sync rows ."
        ));
        assert_eq!(after_power_cut("used", &fixture.object).unwrap(), "1\n");
    });
}

#[test]
#[ignore = "system tier: needs root"]
fn other_files_reduce_the_offered_disk_space_and_volumes_do_not() {
    with_disk(|mut fixture, _| {
        let data_dir = Arc::clone(&fixture.volumes.data_dir);
        let offered_mib = || initial_amount(&data_dir).floor() >> 20;
        let empty = offered_mib();
        fixture.reconcile();
        assert!(empty.abs_diff(offered_mib()) <= 1);
        // Half of a small disk is offered.
        assert!(shell(fixture.root.path(), "fallocate -l 18M other"));
        assert!((8..=9).contains(&(empty - offered_mib())));
        fixture.fill_disk();
        assert_eq!(offered_mib(), 11);
    });
}

#[test]
fn an_awaited_import_counts_once_its_files_are_in_place() {
    let mut fixture = VolumeFixture::new();
    let annotation = (AWAITS_IMPORT_ANNOTATION.to_owned(), "true".to_owned());
    fixture.object.metadata.annotations = Some([annotation].into());
    assert!(!fixture.conditions().contains(&"Ready".to_owned()));
    // The agent is killed before the import's rename, and then after it.
    for (name, is_complete) in [("incoming", false), ("data/rows", true)] {
        let path = fixture.path();
        let dir = PersistentDir::lock(&path).unwrap().unwrap();
        dir.mount(&directory::read_record(&path).unwrap()).unwrap();
        fs::create_dir(path.join("root").join(name)).unwrap();
        fs::create_dir(path.with_extension("import")).unwrap();
        drop(dir);
        let conditions = fixture.conditions();
        assert_eq!(conditions.contains(&"Imported".to_owned()), is_complete);
        assert!(fixture.take("t").unwrap_err().contains("awaits an import"));
    }
    fixture.object.metadata.annotations = None;
    assert!(fixture.take("t").unwrap().join("rows").exists());
}

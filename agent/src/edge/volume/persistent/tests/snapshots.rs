//! Snapshots of a volume that is being written.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::time::Duration;

use super::super::directory::PersistentDir;
use super::super::snapshot::{self, SnapshotPause};
use super::{MIB, VolumeFixture, shell};

#[test]
#[ignore = "system tier: needs root"]
fn a_snapshot_has_the_writes_during_its_copy_and_no_deleted_data() {
    let mut fixture = VolumeFixture::new();
    fixture.resize("64Mi");
    let data = fixture.take("t").unwrap();
    let script = "yes | head -c 20M >table; yes | head -c 40M >deleted; sync -f . && rm deleted";
    assert!(shell(&data, script));
    let path = fixture.path();
    let dir = PersistentDir::lock(&path).unwrap().unwrap();
    let steps = Cell::new(0);
    let write_behind_the_copy = |left: u64| -> io::Result<()> {
        assert!(left < 40 * MIB as u64, "{left}");
        if steps.replace(steps.get() + 1) == 1 {
            let table = File::options().write(true).open(data.join("table"))?;
            let modified = table.metadata()?.modified()?;
            for mib in 0..20 {
                table.write_all_at(b"changed", mib << 20)?;
            }
            let direct =
                "dd if=/dev/urandom of=table bs=4k seek=3 count=1 oflag=direct conv=notrunc";
            assert!(shell(&data, &format!("{direct} && echo 1 >new")));
            table.set_modified(modified)?;
        }
        Ok(())
    };
    let pause = SnapshotPause::AtMost(Duration::from_secs(60));
    let (copy, _) = snapshot::take(&path, &dir, pause, &write_behind_the_copy).unwrap();
    for name in ["table", "new"] {
        let copied = fs::read(copy.join("data").join(name)).unwrap();
        assert!(copied == fs::read(data.join(name)).unwrap(), "{name}");
    }
}

#[test]
#[ignore = "system tier: needs root"]
fn a_freeze_ends_at_its_limit_although_the_copy_hangs() {
    let mut fixture = VolumeFixture::new();
    fixture.reconcile();
    let data = fixture.take("t").unwrap();
    let path = fixture.path();
    let dir = PersistentDir::lock(&path).unwrap().unwrap();
    // During a freeze, this returns only after the thaw.
    let write = |_left: u64| fs::write(data.join("row"), "1");
    let pause = SnapshotPause::AtMost(Duration::from_secs(1));
    let error = snapshot::take(&path, &dir, pause, &write).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::TimedOut, "{error}");
    write(0).unwrap();
    assert!(!path.join("snapshot").exists());
}

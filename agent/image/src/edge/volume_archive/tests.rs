//! Round trips, and archives that must be refused.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::{XattrFlags, getxattr, setxattr};
use tar::EntryType;
use tempfile::{TempDir, tempdir};

use super::header::PaxHeader;
use super::*;

fn packed(dir: &Path) -> Vec<u8> {
    let mut archive = Vec::new();
    pack(&File::open(dir).unwrap(), &mut archive, &mut |_, _| {}).unwrap();
    archive
}

fn unpacked(mut archive: &[u8], is_nosuid: bool) -> io::Result<TempDir> {
    let dir = tempdir().unwrap();
    let rules = VolumeUnpackRules {
        bytes_max: 8 << 20,
        is_nosuid,
        owner: &Ok,
    };
    unpack(&mut archive, dir.path(), &rules, &mut |_, _| {}).map(|_| dir)
}

#[test]
fn files_keep_their_content_and_attributes() {
    let source = tempdir().unwrap();
    let at = |name: &str| source.path().join(name);
    let long = format!("dir/{}", "n".repeat(200));
    fs::create_dir(at("dir")).unwrap();
    fs::write(at(&long), "rows").unwrap();
    fs::hard_link(at(&long), at(".wh.link")).unwrap();
    symlink(format!("/{long}"), at("symlink")).unwrap();
    let sparse = File::create(at("sparse")).unwrap();
    sparse.write_all_at(b"x", 1 << 20).unwrap();
    sparse.set_len(16 << 20).unwrap();
    sparse
        .set_modified(UNIX_EPOCH - Duration::from_millis(250))
        .unwrap();
    let xattr = "user.overlay.a=%3D";
    let _unsupported = setxattr(at(&long), xattr, b"\n\0", XattrFlags::empty());
    for (name, mode) in [("", 0o1750), ("dir", 0o500), (&long, 0o4555)] {
        fs::set_permissions(at(name), Permissions::from_mode(mode)).unwrap();
    }
    let describe = |path: &Path| {
        let it = fs::symlink_metadata(path).unwrap();
        let mut value = [0_u8; 2];
        let _absent = getxattr(path, xattr, &mut value[..]);
        let content = (fs::read(path).ok(), fs::read_link(path).ok());
        (
            it.mode(),
            it.nlink(),
            it.modified().unwrap(),
            value,
            content,
        )
    };
    let archive = packed(source.path());
    let copy = unpacked(&archive, true).unwrap();
    for name in ["", "dir", &long, ".wh.link", "symlink", "sparse"] {
        assert!(
            describe(&at(name)) == describe(&copy.path().join(name)),
            "{name}"
        );
    }
    let plain = unpacked(&archive, false).unwrap();
    assert_eq!(describe(&plain.path().join(&long)).0 & 0o7777, 0o555);
    for dir in [source, copy, plain] {
        fs::set_permissions(dir.path().join("dir"), Permissions::from_mode(0o700)).unwrap();
    }
}

#[test]
fn truncation_and_damage_are_detected() {
    let source = tempdir().unwrap();
    fs::write(source.path().join("file"), "rows").unwrap();
    let mut archive = packed(source.path());
    for length in (0..archive.len()).filter(|at| matches!(at % 512, 0..6 | 511)) {
        let error = unpacked(&archive[..length], true).unwrap_err();
        assert!(error.to_string().contains("truncated"), "{length}: {error}");
    }
    assert!(unpacked(&archive.repeat(2), true).is_err());
    let content = archive.windows(4).position(|it| it == b"rows").unwrap();
    archive[content] ^= 1;
    assert!(
        unpacked(&archive, true)
            .unwrap_err()
            .to_string()
            .contains("checksum")
    );
    archive[content..].fill(0);
    assert!(unpacked(&archive, true).is_err());
}

#[test]
fn entries_stay_within_the_volume_and_its_size() {
    let outside = tempdir().unwrap();
    let text = outside.path().to_str().unwrap();
    fs::write(outside.path().join("file"), "kept").unwrap();
    let entry = |path: &str, kind, link: &str, size| {
        let mut header = PaxHeader::new(&outside.path().metadata().unwrap());
        header.set_link(link.as_bytes());
        header.encode(path.as_bytes(), kind, size)
    };
    let link = entry("out", EntryType::Symlink, text, 0);
    let after_link = |next: &[u8]| unpacked(&[&link, next, &[0; 1_024]].concat(), true);
    after_link(&[]).unwrap();
    for refused in [
        entry("out/file", EntryType::Regular, "", 0),
        entry("a/../../file", EntryType::Regular, "", 0),
        entry("link", EntryType::Link, "out/file", 0),
        entry("link", EntryType::Link, &format!("{text}/file"), 0),
        entry(".", EntryType::Symlink, text, 0),
        entry("disk", EntryType::Block, "", 0),
    ] {
        after_link(&refused).unwrap_err();
    }
    let large = after_link(&entry("large", EntryType::Regular, "", u64::MAX));
    assert_eq!(large.unwrap_err().kind(), io::ErrorKind::StorageFull);
    assert_eq!(fs::read(outside.path().join("file")).unwrap(), b"kept");
}

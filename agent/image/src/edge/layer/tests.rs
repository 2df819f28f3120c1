//! Tests that unpack valid and malicious layers. Cases that need root only run as root.

use std::fs;
use std::io::Write;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::process::Command;

use flate2::Compression;
use flate2::write::GzEncoder;
use rustix::fs::getxattr;
use rustix::process::{getegid, geteuid};
use ruzstd::encoding::{CompressionLevel, compress_to_vec};
use stoa_runtime::disk_space::DiskThreshold;
use tar::{Builder, EntryType, Header};

use super::super::layer_dir::inherit_dir_attributes;
use super::*;

/// A temporary directory that contains only a layer, so that any write outside it is detectable.
struct LayerFixture {
    root: tempfile::TempDir,
    max: Option<u64>,
}

impl LayerFixture {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("layer")).unwrap();
        Self { root, max: None }
    }

    fn path(&self, path: &str) -> PathBuf {
        self.root.path().join("layer").join(path)
    }

    /// Unpacks an archive that is expected to have the uncompressed digest `content`.
    fn unpack(&self, bytes: &[u8], content: &Digest) -> Result<BTreeSet<PathBuf>, String> {
        let floor = DiskThreshold {
            bytes: 0,
            inodes: 0,
        };
        let budget = DiskBudget::new(self.max, self.path(""), floor);
        let stop = CancellationToken::new();
        let limits = LayerLimits {
            budget: &budget,
            stop: &stop,
        };
        let unpacked = unpack(bytes, content, &self.path(""), limits);
        unpacked.map_err(|error| stoa_client::error_chain(&error))
    }

    fn unpack_uncompressed(&self, bytes: &[u8]) -> Result<BTreeSet<PathBuf>, String> {
        self.unpack(bytes, &Digest::compute(bytes))
    }
}

/// Returns a UID and GID that this process may chown files to.
fn owner() -> (u32, u32) {
    if geteuid().is_root() {
        (1_000, 1_001)
    } else {
        (geteuid().as_raw(), getegid().as_raw())
    }
}

/// A layer entry: type flag, name, link target, mode and content.
type LayerTestEntry<'a> = (u8, &'a str, &'a str, u32, &'a str);

fn add(archive: &mut Builder<Vec<u8>>, (kind, name, link, mode, content): LayerTestEntry<'_>) {
    let mut header = Header::new_gnu();
    header.set_entry_type(EntryType::new(kind));
    header.set_mode(mode);
    header.set_mtime(1_000_000_000);
    header.set_uid(owner().0.into());
    header.set_gid(owner().1.into());
    header.set_size(content.len() as u64);
    // Writes the name directly, so that malicious names are possible.
    let old = header.as_old_mut();
    old.name[..name.len()].copy_from_slice(name.as_bytes());
    old.linkname[..link.len()].copy_from_slice(link.as_bytes());
    header.set_cksum();
    archive.append(&header, content.as_bytes()).unwrap();
}

fn layer(files: &[LayerTestEntry<'_>]) -> Vec<u8> {
    let mut archive = Builder::new(Vec::new());
    files.iter().for_each(|file| add(&mut archive, *file));
    archive.into_inner().unwrap()
}

const TEXT: LayerTestEntry<'static> = (b'0', "etc/motd", "", 0o644, "hello\n");

#[test]
fn all_compression_formats_unpack_the_same_files() {
    let plain = layer(&[TEXT]);
    let content = Digest::compute(&plain);
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(&plain).unwrap();
    // Some tools omit both the padding and the end-of-archive marker.
    let bare = &plain[..512 + TEXT.4.len()];
    for (bytes, content) in [
        (gzip.finish().unwrap(), &content),
        (
            compress_to_vec(plain.as_slice(), CompressionLevel::Fastest),
            &content,
        ),
        (plain.clone(), &content),
        (bare.to_vec(), &Digest::compute(bare)),
    ] {
        let fixture = LayerFixture::new();
        let implied = fixture.unpack(&bytes, content).unwrap();
        assert_eq!(implied, BTreeSet::from(["", "etc"].map(PathBuf::from)));
        assert_eq!(
            fs::read_to_string(fixture.path("etc/motd")).unwrap(),
            "hello\n"
        );
        let half = &bytes[..bytes.len() / 3];
        let reason = LayerFixture::new().unpack(half, content).unwrap_err();
        assert!(
            reason.contains("cannot be") || reason.contains("digest"),
            "{reason}"
        );
    }
    let reason = LayerFixture::new()
        .unpack(&plain, &Digest::compute(b"other"))
        .unwrap_err();
    assert!(reason.contains("its digest is sha256:"), "{reason}");
}

#[test]
fn file_metadata_is_preserved() {
    let fixture = LayerFixture::new();
    let long = "long/".repeat(60) + "name";
    // The value contains a newline byte (CAP_DAC_OVERRIDE | CAP_FOWNER).
    let capability = [&[1, 0, 0, 2, 10][..], &[0; 15]].concat();
    let mut archive = Builder::new(Vec::new());
    add(&mut archive, (b'5', "./", "", 0o755, ""));
    add(&mut archive, (b'5', "bin/", "", 0o1_777, ""));
    if geteuid().is_root() {
        let extra = [("SCHILY.xattr.security.capability", capability.as_slice())];
        archive.append_pax_extensions(extra).unwrap();
    }
    add(&mut archive, (b'0', "bin/su", "", 0o4_755, "x"));
    add(&mut archive, (b'1', "bin/twin", "/bin/su", 0o644, ""));
    add(&mut archive, (b'2', "sbin", "/bin", 0o777, ""));
    add(&mut archive, (b'6', "pipe", "", 0o620, ""));
    let mut header = Header::new_gnu();
    header.set_size(1);
    header.set_mode(0o600);
    header.set_uid(owner().0.into());
    header.set_gid(owner().1.into());
    archive
        .append_data(&mut header, &long, b"x".as_slice())
        .unwrap();
    // Written through the symlink, which resolves inside the layer.
    add(&mut archive, (b'0', "sbin/init", "", 0o700, "x"));
    let implied = fixture
        .unpack_uncompressed(&archive.into_inner().unwrap())
        .unwrap();
    assert!(implied.contains(Path::new("long")) && !implied.contains(Path::new("bin")));
    for (path, mode, links) in [
        ("", 0o755, None),
        ("bin", 0o1_777, None),
        ("bin/su", 0o4_755, Some(2)),
        ("bin/init", 0o700, Some(1)),
        ("pipe", 0o620, Some(1)),
        (long.as_str(), 0o600, Some(1)),
    ] {
        let found = fs::metadata(fixture.path(path)).unwrap();
        assert_eq!((found.uid(), found.gid()), owner(), "{path}");
        assert_eq!(found.permissions().mode() & 0o7777, mode, "{path}");
        assert!(links.is_none_or(|links| links == found.nlink()), "{path}");
    }
    let dir = fs::metadata(fixture.path("bin")).unwrap();
    assert_eq!(dir.mtime(), 1_000_000_000);
    assert_eq!(
        fs::read_link(fixture.path("sbin")).unwrap(),
        Path::new("/bin")
    );
    if geteuid().is_root() {
        let mut found = [0; 64];
        let su = fixture.path("bin/su");
        let length = getxattr(&su, "security.capability", found.as_mut_slice()).unwrap();
        assert_eq!(found[..length], capability);
    }
}

#[test]
fn later_entry_replaces_earlier_one_at_the_same_path() {
    let fixture = LayerFixture::new();
    let archive = layer(&[
        (b'5', "lib", "", 0o755, ""),
        (b'0', "lib/old", "", 0o644, "x"),
        (b'2', "lib", "usr/lib", 0o777, ""),
        (b'0', "a/b/old", "", 0o644, "x"),
        (b'0', "a", "", 0o644, "new"),
        (b'0', "c", "", 0o644, "x"),
        (b'0', "c/", "", 0o755, ""),
    ]);
    let implied = fixture.unpack_uncompressed(&archive).unwrap();
    inherit_dir_attributes(&fixture.path(""), &implied, &[]).unwrap();
    let lib = fs::read_link(fixture.path("lib")).unwrap();
    assert_eq!(lib, Path::new("usr/lib"));
    assert_eq!(fs::read_to_string(fixture.path("a")).unwrap(), "new");
    assert!(fixture.path("c").is_dir());
}

#[test]
fn whiteouts_are_converted_to_overlayfs_format() {
    let fixture = LayerFixture::new();
    let archive = layer(&[
        (b'5', "a/", "", 0o755, ""),
        (b'0', "a/.wh.old", "", 0o644, ""),
        // Some tools store this as a hard link.
        (b'1', "a/.wh.linked", "a/.wh.old", 0o644, ""),
        (b'0', "a/.wh.new", "", 0o644, ""),
        (b'0', "a/new", "", 0o644, "x"),
        (b'2', "a/replaced", "elsewhere", 0o777, ""),
        (b'0', "a/replaced/.wh.content", "", 0o644, ""),
        (b'0', ".wh..wh.plnk", "", 0o644, "x"),
    ]);
    fixture.unpack_uncompressed(&archive).unwrap();
    for name in ["a/old", "a/linked"] {
        let gone = fs::symlink_metadata(fixture.path(name)).unwrap();
        assert!(
            gone.file_type().is_char_device() && gone.rdev() == 0,
            "{name}"
        );
    }
    assert!(fixture.path("a/new").is_file());
    assert_eq!(fs::read_dir(fixture.path("")).unwrap().count(), 1);
    let fixture = LayerFixture::new();
    let opaque = layer(&[
        (b'0', "a/.wh..wh..opq", "", 0o644, ""),
        (b'0', ".wh.b", "", 0o644, ""),
        (b'5', "b", "", 0o755, ""),
    ]);
    match fixture.unpack_uncompressed(&opaque) {
        Ok(_) => {
            for name in ["a", "b"] {
                let mut found = [0; 1];
                let dir = fixture.path(name);
                getxattr(&dir, "trusted.overlay.opaque", found.as_mut_slice()).unwrap();
                assert_eq!(found, *b"y", "{name}");
            }
        }
        // Only root in the initial user namespace may set this attribute.
        Err(reason) => assert!(reason.contains("write a/.wh..wh..opq"), "{reason}"),
    }
}

#[test]
fn layer_cannot_write_outside_its_directory() {
    let beside = |fixture: &LayerFixture| fixture.root.path().join("beside");
    for case in ["dots", "full", "link", "upward", "hard"] {
        let fixture = LayerFixture::new();
        fs::create_dir(beside(&fixture)).unwrap();
        fs::write(beside(&fixture).join("file"), "old").unwrap();
        let full = beside(&fixture).display().to_string();
        let inside = format!("{full}/new");
        let files = match case {
            "dots" => vec![(b'0', "../beside/new", "", 0o644, "x")],
            "full" => vec![(b'0', inside.as_str(), "", 0o644, "x")],
            "link" => vec![
                (b'2', "out", full.as_str(), 0o777, ""),
                (b'0', "out/new", "", 0o644, "x"),
            ],
            "upward" => vec![
                (b'2', "out", "../beside", 0o777, ""),
                (b'0', "out/new", "", 0o644, "x"),
            ],
            _ => vec![
                (b'2', "out", "../beside", 0o777, ""),
                (b'1', "mine", "out/file", 0o644, ""),
            ],
        };
        // Either rejecting the entry or unpacking it inside the layer is acceptable.
        let unpacked = fixture.unpack_uncompressed(&layer(&files));
        let left = fs::read_dir(beside(&fixture)).unwrap().count();
        assert_eq!(left, 1, "{case}: {unpacked:?}");
        assert!(!fixture.path("mine").exists(), "{case}");
        assert_eq!(unpacked.is_ok(), case == "full", "{case}: {unpacked:?}");
    }
}

#[test]
fn sparse_files_stay_sparse() {
    let work = tempfile::tempdir().unwrap();
    let file = fs::File::create(work.path().join("holes")).unwrap();
    file.write_all_at(b"start", 0).unwrap();
    file.write_all_at(b"middle", 5 << 20).unwrap();
    file.set_len(9 << 20).unwrap();
    for format in ["gnu", "posix"] {
        let mut tar = Command::new("tar");
        tar.args(["--sparse", "--format", format, "-cf", "-", "holes"]);
        let packed = tar.current_dir(work.path()).output().unwrap().stdout;
        assert!(packed.len() < 1 << 20, "{format}");
        let fixture = LayerFixture::new();
        fixture.unpack_uncompressed(&packed).unwrap();
        let same = fs::read(fixture.path("holes")).unwrap();
        assert!(
            same == fs::read(work.path().join("holes")).unwrap(),
            "{format}"
        );
        let found = fs::metadata(fixture.path("holes")).unwrap();
        assert!(found.blocks() * 512 < 1 << 20, "{format}");
    }
}

#[test]
fn implied_directories_inherit_from_lower_layers() {
    let fixture = LayerFixture::new();
    let below = fixture.root.path().join("below");
    fs::create_dir_all(below.join("tmp")).unwrap();
    fs::set_permissions(below.join("tmp"), fs::Permissions::from_mode(0o1_777)).unwrap();
    fs::set_permissions(&below, fs::Permissions::from_mode(0o751)).unwrap();
    let implied = fixture
        .unpack_uncompressed(&layer(&[(b'0', "tmp/a/b", "", 0o644, "x")]))
        .unwrap();
    inherit_dir_attributes(&fixture.path(""), &implied, &[below]).unwrap();
    for (path, expected) in [("", 0o751), ("tmp", 0o1_777), ("tmp/a", 0o755)] {
        let found = fs::metadata(fixture.path(path)).unwrap();
        assert_eq!(found.permissions().mode() & 0o7777, expected, "{path}");
    }
}

#[test]
#[ignore = "system tier: needs ACLs"]
fn acls_are_kept_and_apply_only_to_their_own_files() {
    // user::rwx user:UID:r-x group::r-x mask::r-x other::---, as the kernel encodes it.
    let entries = [
        (1, 7, u32::MAX),
        (2, 5, owner().0),
        (4, 5, u32::MAX),
        (16, 5, u32::MAX),
        (32, 0, u32::MAX),
    ];
    let encode =
        |(tag, permissions, id): (u8, u8, u32)| [[tag, 0, permissions, 0], id.to_le_bytes()];
    let acl = [
        &[2, 0, 0, 0],
        entries.map(encode).as_flattened().as_flattened(),
    ]
    .concat();
    let [access, default] = ["system.posix_acl_access", "system.posix_acl_default"];
    let (lower, upper) = (LayerFixture::new(), LayerFixture::new());
    let mut archive = Builder::new(Vec::new());
    for (name, entry) in [
        (default, (b'5', "data/", "", 0o750, "")),
        (access, (b'0', "data/shared", "", 0o750, "x")),
    ] {
        let key = format!("SCHILY.xattr.{name}");
        archive
            .append_pax_extensions([(key.as_str(), acl.as_slice())])
            .unwrap();
        add(&mut archive, entry);
    }
    add(&mut archive, (b'0', "data/private", "", 0o640, "x"));
    lower
        .unpack_uncompressed(&archive.into_inner().unwrap())
        .unwrap();
    let added = layer(&[(b'0', "data/new", "", 0o644, "x")]);
    let implied = upper.unpack_uncompressed(&added).unwrap();
    inherit_dir_attributes(&upper.path(""), &implied, &[lower.path("")]).unwrap();
    for (path, name, expected) in [
        (lower.path("data/shared"), access, true),
        (lower.path("data/private"), access, false),
        (lower.path("data"), default, true),
        (upper.path("data"), default, true),
    ] {
        let mut found = [0; 64];
        let length = getxattr(&path, name, found.as_mut_slice()).unwrap_or(0);
        assert_eq!(found[..length] == acl, expected, "{}", path.display());
    }
}

#[test]
fn decompression_bomb_is_rejected() {
    let mut fixture = LayerFixture::new();
    fixture.max = Some(2);
    let reason = fixture.unpack_uncompressed(&layer(&[TEXT])).unwrap_err();
    assert!(reason.contains("more than the 2 bytes"), "{reason}");
    let zeros = "\0".repeat(2 << 20);
    let name = layer(&[(b'L', "././@LongLink", "", 0o644, &zeros), TEXT]);
    // Each header is within the limit, but their number is unbounded.
    let half = (b'L', "././@LongLink", "", 0o644, &zeros[..600 << 10]);
    for archive in [name, layer(&[half, half, TEXT])] {
        let reason = LayerFixture::new()
            .unpack_uncompressed(&archive)
            .unwrap_err();
        assert!(reason.contains("exceed 1 MiB"), "{reason}");
    }
}

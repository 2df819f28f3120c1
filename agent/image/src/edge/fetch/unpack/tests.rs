//! Extraction tests with valid and malicious archives.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bzip2::write::BzEncoder;
use flate2::Compression;
use flate2::write::{DeflateEncoder, GzEncoder};
use ruzstd::encoding::{CompressionLevel, compress_to_vec};
use stoa_runtime::disk_space::DiskThreshold;
use tar::{Builder, EntryType, Header};

use super::*;

/// A temporary directory that contains only a sandbox, so that any write outside it is detectable.
struct UnpackFixture {
    root: tempfile::TempDir,
    max: Option<u64>,
}

impl UnpackFixture {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("sandbox")).unwrap();
        Self { root, max: None }
    }

    fn path(&self, path: &str) -> PathBuf {
        self.root.path().join("sandbox").join(path)
    }

    /// Extracts an archive called `name` into `dir`. Returns the error message, if any.
    fn unpack(&self, name: &str, bytes: &[u8], dir: &str) -> Option<String> {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(bytes).unwrap();
        let sandbox = Sandbox::open(&self.path("")).unwrap();
        let dir = SandboxPath::parse(Path::new(dir)).unwrap();
        let floor = DiskThreshold {
            bytes: 0,
            inodes: 0,
        };
        let budget = DiskBudget::new(self.max, self.path(""), floor);
        let stop = CancellationToken::new();
        let target = Extractor::new(&sandbox, &dir, &budget, &stop);
        let unpacked = target.unpack(ArchiveFormat::from_file_name(name).unwrap(), &file, name);
        unpacked.err().map(|error| stoa_client::error_chain(&error))
    }
}

/// A tar entry: type flag, name, link target, mode and content.
type UnpackTestEntry<'a> = (u8, &'a str, &'a str, u32, &'a [u8]);

fn tar(members: &[UnpackTestEntry<'_>]) -> Vec<u8> {
    let mut archive = Builder::new(Vec::new());
    for (kind, name, link, mode, content) in members {
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::new(*kind));
        header.set_mode(*mode);
        header.set_mtime(1_000_000_000);
        header.set_size(content.len() as u64);
        // Writes the name directly, so that malicious names are possible.
        let old = header.as_old_mut();
        old.name[..name.len()].copy_from_slice(name.as_bytes());
        old.linkname[..link.len()].copy_from_slice(link.as_bytes());
        header.set_cksum();
        archive.append(&header, *content).unwrap();
    }
    archive.into_inner().unwrap()
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

const TEXT: UnpackTestEntry<'static> = (b'0', "subdir/file", "", 0o644, b"some text\n");

/// `subdir/file` in a tar archive, compressed as two xz streams with zero padding between them.
const XZ: &str = "/Td6WFoAAATm1rRGAgAhAQwAAACPmEGc4AK7AEZdADmdSGfMFTvVutPzbJ85ueMn2DQnNUzvDMVUFRMB8kSrUJ1WDXlfbcOVGta5nwWilk8aV4cCk/r1p7EUhJ7/TUKUW9jIKgAAAACaCHpiWtrD0QABYrwFAAAAq2+AZLHEZ/sCAAAAAARZWgAAAAAAAAAA/Td6WFoAAATm1rRGAgAhAQwAAACPmEGc4AVDAA1dAABv/f//o7f/RUXgFAAAAAAA4yCA7RWdh+oAASnECgAAAFwu3pCxxGf7AgAAAAAEWVo=";

#[test]
fn all_archive_formats_extract_the_same_files() {
    let plain = tar(&[TEXT]);
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(&plain).unwrap();
    let mut bzip2 = BzEncoder::new(Vec::new(), bzip2::Compression::fast());
    bzip2.write_all(&plain).unwrap();
    let mut zstd = compress_to_vec(&plain[..700], CompressionLevel::Fastest);
    zstd.extend(compress_to_vec(&plain[700..], CompressionLevel::Fastest));
    for (name, bytes) in [
        ("a.tgz", gzip.finish().unwrap()),
        ("a.tar.bz2", bzip2.finish().unwrap()),
        ("a.txz", STANDARD.decode(XZ).unwrap()),
        ("a.tar.zst", zstd),
        ("a.zip", zip(&[("subdir/file", 0o100_644, b"some text\n")])),
        ("a.tar", plain),
    ] {
        for dir in ["", "lib"] {
            let fixture = UnpackFixture::new();
            assert_eq!(fixture.unpack(name, &bytes, dir), None, "{name}");
            let file = fixture.path(dir).join("subdir/file");
            assert_eq!(fs::read_to_string(file).unwrap(), "some text\n", "{name}");
        }
        let (fixture, half) = (UnpackFixture::new(), &bytes[..bytes.len() / 3]);
        let error = fixture.unpack(name, half, "").unwrap();
        assert!(error.contains("cannot be unpacked"), "{name}: {error}");
    }
    let mut alone = GzEncoder::new(Vec::new(), Compression::fast());
    alone.write_all(b"a,b\n").unwrap();
    let fixture = UnpackFixture::new();
    assert_eq!(
        fixture.unpack("a.csv.gz", &alone.finish().unwrap(), ""),
        None
    );
    assert_eq!(fs::read_to_string(fixture.path("a.csv")).unwrap(), "a,b\n");
}

#[test]
fn an_archive_keeps_modes_times_and_links() {
    let fixture = UnpackFixture::new();
    let archive = tar(&[
        (b'g', "pax_global_header", "", 0o644, b""),
        (b'5', "./", "", 0o755, b""),
        (b'5', "closed", "", 0o555, b""),
        (b'0', "closed/run", "", 0o4_750, b"#!/bin/sh\n"),
        (b'2', "link", "closed/run", 0o777, b""),
        (b'2', "java", "/usr/lib/jvm/java", 0o777, b""),
        (b'1', "twin", "closed/run", 0o644, b""),
        (b'0', "old/", "", 0o755, b""),
    ]);
    assert_eq!(fixture.unpack("a.tar", &archive, ""), None);
    let run = fixture.path("closed/run");
    assert_eq!((mode(&run), mode(&fixture.path("closed"))), (0o750, 0o555));
    let found = fs::metadata(&run).unwrap();
    assert_eq!((found.mtime(), found.nlink()), (1_000_000_000, 2));
    assert_eq!(
        fs::read_to_string(fixture.path("link")).unwrap(),
        "#!/bin/sh\n"
    );
    let java = fs::read_link(fixture.path("java")).unwrap();
    assert_eq!(java, Path::new("/usr/lib/jvm/java"));
    assert!(fixture.path("old").is_dir());
    let fixture = UnpackFixture::new();
    let archive = zip(&[
        ("bin/", 0o040_755, b""),
        ("bin/run", 0o100_755, b"#!/bin/sh\n"),
        ("bare", 0, b"x"),
        ("link", 0o120_777, b"bin/run"),
    ]);
    assert_eq!(fixture.unpack("a.zip", &archive, ""), None);
    let modes = [mode(&fixture.path("bin/run")), mode(&fixture.path("bare"))];
    assert_eq!(modes, [0o755, 0o644]);
    assert_eq!(
        fs::read_link(fixture.path("link")).unwrap(),
        Path::new("bin/run")
    );
}

#[test]
fn archive_cannot_write_outside_the_sandbox() {
    let file = |name| (b'0', name, "", 0o644, &b"x"[..]);
    let other = |kind, name, to| (kind, name, to, 0o755, &b""[..]);
    let link = |name, to| other(b'2', name, to);
    for (members, part) in [
        (vec![file("/tmp/x")], "absolute path"),
        (vec![file("../x")], "leads out"),
        (vec![file("a/../../x")], "leads out"),
        (vec![link("a", ".."), file("a/x")], "behind a symlink"),
        (
            vec![link("a", "/tmp"), link("b", "a"), file("b/x")],
            "behind a symlink",
        ),
        (
            vec![link("a", ".."), other(b'5', "a/x", "")],
            "behind a symlink",
        ),
        (vec![other(b'1', "a", "../sandbox")], "leads out"),
        (vec![file("./stdout")], "own output"),
        (vec![link("stderr", "../x")], "own output"),
        (vec![other(b'3', "null", "")], "a device or a FIFO"),
        (vec![other(b'6', "pipe", "")], "a device or a FIFO"),
    ] {
        let fixture = UnpackFixture::new();
        let error = fixture.unpack("a.tar", &tar(&members), "").unwrap();
        assert!(error.contains(part), "{members:?}: {error}");
        let outside = fs::read_dir(fixture.root.path()).unwrap().count();
        assert_eq!(outside, 1, "{members:?}");
    }
    for name in ["/tmp/x", "../x"] {
        let error = UnpackFixture::new().unpack("a.zip", &zip(&[(name, 0, b"x")]), "");
        assert!(error.is_some(), "{name}");
    }
    // A symlink from an earlier archive also affects later ones. A file at the symlink's own path
    // replaces it.
    let fixture = UnpackFixture::new();
    assert_eq!(
        fixture.unpack("a.tar", &tar(&[link("x", "../x")]), ""),
        None
    );
    assert_eq!(fixture.unpack("b.tar", &tar(&[file("x")]), ""), None);
    assert!(fixture.path("x").symlink_metadata().unwrap().is_file());
    assert!(!fixture.root.path().join("x").exists());
}

#[test]
fn decompression_bomb_is_rejected() {
    let zeros = vec![0; 4 << 20];
    let pack = |members: &[UnpackTestEntry<'_>]| {
        let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
        packed.write_all(&tar(members)).unwrap();
        packed.finish().unwrap()
    };
    let mut fixture = UnpackFixture::new();
    fixture.max = Some(1 << 20);
    let large = pack(&[(b'0', "large", "", 0o644, &zeros)]);
    let error = fixture.unpack("a.tgz", &large, "").unwrap();
    assert!(error.contains("spec.resources.disk"), "{error}");
    assert!(fs::metadata(fixture.path("large")).unwrap().len() <= 1 << 20);
    let name = pack(&[(b'L', "././@LongLink", "", 0o644, &zeros), TEXT]);
    let error = fixture.unpack("a.tgz", &name, "").unwrap();
    assert!(error.contains("exceed 1 MiB"), "{error}");
}

/// Builds a zip archive from names, Unix modes and contents. Every second entry is deflated.
fn zip(members: &[(&str, u32, &[u8])]) -> Vec<u8> {
    let (mut archive, mut directory) = (Vec::<u8>::new(), Vec::<u8>::new());
    for (index, (name, mode, content)) in members.iter().enumerate() {
        let mut packed = content.to_vec();
        if index % 2 == 0 {
            let mut deflate = DeflateEncoder::new(Vec::new(), Compression::fast());
            deflate.write_all(content).unwrap();
            packed = deflate.finish().unwrap();
        }
        let method: u16 = if index % 2 == 0 { 8 } else { 0 };
        let mut common = Vec::<u8>::new();
        for word in [20, 0, method, 0, 0x21] {
            common.extend(u16::to_le_bytes(word));
        }
        let sizes = [packed.len() as u32, content.len() as u32, name.len() as u32];
        common.extend(rawzip::crc32(content).to_le_bytes());
        common.extend(sizes.iter().flat_map(|size| size.to_le_bytes()));
        directory.extend(b"PK\x01\x02\x14\x03");
        directory.extend(&common);
        directory.extend([0; 6]);
        directory.extend((mode << 16).to_le_bytes());
        directory.extend((archive.len() as u32).to_le_bytes());
        directory.extend(name.as_bytes());
        archive.extend(b"PK\x03\x04");
        archive.extend(&common);
        archive.extend(name.as_bytes());
        archive.extend(packed);
    }
    let (count, offset) = (members.len() as u16, archive.len() as u32);
    let size = directory.len() as u32;
    archive.extend(directory);
    archive.extend(b"PK\x05\x06\0\0\0\0");
    archive.extend([count, count].iter().flat_map(|count| count.to_le_bytes()));
    archive.extend([size, offset].iter().flat_map(|word| word.to_le_bytes()));
    archive.extend([0, 0]);
    archive
}

//! Packs real directories, and unpacks their chunks.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::os::unix::net::UnixListener;
use std::time::{Duration, UNIX_EPOCH};

use stoa_manifests::kinds::upload::Upload;
use tempfile::tempdir;

use super::*;
use crate::command::upload::send::ChunkSource;

fn write(root: &Path, path: &str, content: impl AsRef<[u8]>) {
    let path = root.join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

fn chunks(path: &Path) -> Vec<Vec<u8>> {
    let archive = SentFiles::list(path).unwrap().archive;
    let all = Vec::from_iter((0..archive.chunk_count()).map(|n| archive.read_chunk(n).unwrap()));
    let sizes = 1..=Upload::CHUNK_BYTES_MAX;
    assert!(all.iter().all(|chunk| sizes.contains(&chunk.len())));
    all
}

fn paths(path: &Path) -> String {
    let tar = chunks(path).concat();
    let mut archive = tar::Archive::new(&tar[..]);
    let entries = archive.entries().unwrap().map(Result::unwrap);
    Vec::from_iter(entries.map(|entry| entry.path().unwrap().display().to_string())).join(" ")
}

/// Returns bytes in which a shift by blocks or chunks shows.
fn pattern(length: usize) -> Vec<u8> {
    let mut bytes = Vec::from_iter(0..251).repeat(length / 251 + 1);
    bytes.truncate(length);
    bytes
}

#[test]
fn an_ignore_file_in_utf16_is_refused() {
    let source = tempdir().unwrap();
    write(source.path(), "a/.gitignore", b"\xff\xfek\0");
    let error = SentFiles::list(source.path()).unwrap_err().text();
    assert!(error.contains("a/.gitignore is not UTF-8"), "{error}");
}

#[test]
fn the_chunks_unpack_to_the_same_files() {
    let source = tempdir().unwrap();
    let root = source.path();
    let long = "ü/".repeat(60) + "a b\n";
    let files = [
        ("empty", 0),
        ("full", Upload::CHUNK_BYTES_MAX - 512),
        ("large", 2 * Upload::CHUNK_BYTES_MAX + 1),
        ("run", 512),
        (long.as_str(), 7),
    ];
    for (path, length) in files {
        write(root, path, pattern(length));
    }
    let program = File::open(root.join("run")).unwrap();
    program
        .set_permissions(Permissions::from_mode(0o750))
        .unwrap();
    program
        .set_modified(UNIX_EPOCH + Duration::from_secs(1_000_000_000))
        .unwrap();
    symlink(&long, root.join("link")).unwrap();
    fs::create_dir(root.join("out")).unwrap();

    let target = tempdir().unwrap();
    let copy = target.path();
    let tar = chunks(root).concat();
    tar::Archive::new(&tar[..]).unpack(copy).unwrap();
    for (path, length) in files {
        assert!(fs::read(copy.join(path)).unwrap() == pattern(length));
    }
    let program = fs::metadata(copy.join("run")).unwrap();
    assert_eq!(program.mode() & 0o777, 0o750);
    assert_eq!(program.mtime(), 1_000_000_000);
    assert_eq!(fs::read_link(copy.join("link")).unwrap(), Path::new(&long));
    assert!(copy.join("out").is_dir());
    assert_eq!(paths(&root.join("run")), "run");
}

#[test]
fn ignore_files_count_and_those_above_only_in_a_repository() {
    let dir = tempdir().unwrap();
    let root = dir.path().join("work");
    write(dir.path(), ".gitignore", "secret\n");
    write(&root, ".gitignore", "*.o\r\ndata/\r\n");
    write(&root, ".ignore", "!main.o\n.*ignore\n");
    for path in [".env", "a.o", "main.o", "data/a", "secret", "lib/.git/HEAD"] {
        write(&root, path, "");
    }
    let _socket = UnixListener::bind(root.join("socket")).unwrap();
    assert_eq!(paths(&root), ".env lib main.o secret");

    fs::create_dir(dir.path().join(".git")).unwrap();
    assert_eq!(paths(&root), ".env lib main.o");

    let mut files = SentFiles::list(&root).unwrap();
    files.check_words(["./a.o", "./main.o", "data/a", "other", ".", "", "/"].into_iter());
    let named = files.warnings.iter().map(|text| text.split(' ').next());
    assert!(named.flatten().eq(["socket", "./a.o", "data/a"]));
}

#[test]
fn a_file_that_grows_or_appears_changes_few_chunks() {
    let dir = tempdir().unwrap();
    let root = dir.path();
    for number in 100..400 {
        write(root, &format!("m{number}"), pattern(40_000));
    }
    write(root, "z", pattern(3 * Upload::CHUNK_BYTES_MAX));
    let before = BTreeSet::from_iter(chunks(root));
    assert!(before.len() > 10);

    write(root, "a", "new");
    write(root, "m399", pattern(50_000));
    let after = BTreeSet::from_iter(chunks(root));
    let changed = after.difference(&before).count();
    assert!((2..=4).contains(&changed), "{changed}");
}

#[test]
fn a_file_that_changes_meanwhile_is_an_error() {
    let dir = tempdir().unwrap();
    let path = dir.path().join("log");
    for new in [Some("longer"), Some(""), None] {
        fs::write(&path, "old").unwrap();
        let files = SentFiles::list(dir.path()).unwrap();
        match new {
            Some(content) => fs::write(&path, content).unwrap(),
            None => fs::remove_file(&path).unwrap(),
        }
        let error = files.archive.read_chunk(0).unwrap_err().text();
        assert!(error.starts_with("log has changed"), "{error}");
    }
}

#[test]
fn nothing_or_too_much_is_refused() {
    let dir = tempdir().unwrap();
    let error = || SentFiles::list(dir.path()).unwrap_err().text();
    assert!(error().contains("no files"));
    let sparse = File::create(dir.path().join("big")).unwrap();
    sparse.set_len(Upload::BYTES_MAX).unwrap();
    assert!(error().contains("with big, the files exceed 4 GiB"));
}

#[test]
fn links_to_what_is_not_sent_are_named() {
    let dir = tempdir().unwrap();
    write(dir.path(), "outside", "");
    write(dir.path(), "sent/inside", "");
    let root = dir.path().join("sent");
    symlink("inside", root.join("a")).unwrap();
    symlink("../outside", root.join("b")).unwrap();
    symlink(root.join("inside"), root.join("c")).unwrap();
    let warnings = SentFiles::list(&root).unwrap().warnings.concat();
    assert!(
        warnings.contains("2 symbolic links, such as b,"),
        "{warnings}"
    );
}

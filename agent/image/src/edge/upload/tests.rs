//! Tests of Uploads in the image store.

use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::join_all;
use futures::stream;
use rustix::process::{getegid, geteuid};
use stoa_manifests::kinds::upload::UploadChunk;
use stoa_runtime::RunSpec;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use tar::{Builder, EntryType, Header};
use tempfile::TempDir;

use super::*;
use crate::image_store::ImageGcPressure;

struct TestStore {
    root: TempDir,
    images: ImageManager,
    run: RunId,
    /// The number of chunks that were taken from the servers.
    fetched: AtomicUsize,
}

impl TestStore {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let data_dir = Arc::new(AgentDataDir::open(root.path()).unwrap());
        let run = RunId::new("u", 0).unwrap();
        data_dir.run(&run).create(&RunSpec::default()).unwrap();
        Self {
            images: ImageManager::open(data_dir).unwrap(),
            fetched: AtomicUsize::new(0),
            root,
            run,
        }
    }

    /// The servers have only the first `available` chunks of 512 bytes.
    async fn provide(&self, namespace: &str, tar: &[u8], available: usize) -> io::Result<PathBuf> {
        let chunks = tar.chunks(512).map(|chunk| UploadChunk {
            sha256: Digest::compute(chunk).hex().to_owned(),
            bytes: 512,
        });
        let spec = UploadSpec {
            chunks: chunks.collect(),
            ..UploadSpec::default()
        };
        let request = UploadRequest {
            namespace,
            spec: &spec,
            owner: own_ids(),
        };
        let chunks = stream::iter(tar.chunks(512).take(available)).map(|chunk| {
            self.fetched.fetch_add(1, Ordering::Relaxed);
            Ok(Bytes::copy_from_slice(chunk))
        });
        self.images.provide_upload(request, &self.run, chunks).await
    }
}

fn own_ids() -> (u32, u32) {
    (geteuid().as_raw(), getegid().as_raw())
}

/// An entry has a path, a type, and its content or its target.
fn archive(entries: &[(&str, EntryType, &str)]) -> Vec<u8> {
    let mut tar = Builder::new(Vec::new());
    for (path, kind, text) in entries {
        let mut header = Header::new_gnu();
        // The builder would refuse a path that leads outside.
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.set_entry_type(*kind);
        header.set_mode(0o4755);
        let content = if kind.is_file() { *text } else { "" };
        if kind.is_symlink() {
            header.set_link_name(text).unwrap();
        }
        header.set_size(content.len() as u64);
        header.set_cksum();
        tar.append(&header, content.as_bytes()).unwrap();
    }
    tar.into_inner().unwrap()
}

#[tokio::test]
async fn runs_share_one_fetch_and_namespaces_none() {
    let store = TestStore::new();
    let tar = archive(&[("a/b", EntryType::Regular, "text")]);
    let copies = join_all((0..4).map(|_| store.provide("lab", &tar, usize::MAX))).await;
    let copy = copies[0].as_ref().unwrap();
    assert!(copies.iter().all(|other| other.as_ref().unwrap() == copy));
    assert_eq!(store.fetched.load(Ordering::Relaxed), tar.len() / 512);
    assert_eq!(fs::read_to_string(copy.join("a/b")).unwrap(), "text");
    assert_eq!(copy.join("a/b").metadata().unwrap().mode() & 0o7777, 0o755);

    assert!(store.provide("other", &tar, 0).await.is_err());
}

#[tokio::test]
async fn another_owner_gets_a_copy_without_a_fetch() {
    let store = TestStore::new();
    let tar = archive(&[("a/b", EntryType::Regular, "text")]);
    let copy = store.provide("lab", &tar, usize::MAX).await.unwrap();
    fs::rename(&copy, copy.with_file_name("7.7")).unwrap();

    assert_eq!(store.provide("lab", &tar, 0).await.unwrap(), copy);
    assert_eq!(fs::read_to_string(copy.join("a/b")).unwrap(), "text");
}

#[tokio::test]
async fn a_fetch_that_stops_between_two_files_leaves_no_copy() {
    let store = TestStore::new();
    let tar = archive(&["a", "b"].map(|name| (name, EntryType::Regular, "text")));
    assert!(store.provide("lab", &tar, 2).await.is_err());

    let copy = store.provide("lab", &tar, usize::MAX).await.unwrap();
    assert!(copy.join("b").exists());
}

#[tokio::test]
async fn nothing_is_written_outside_the_copy() {
    let store = TestStore::new();
    for entry in [("../a", EntryType::Regular, ""), ("a", EntryType::Fifo, "")] {
        let refused = store.provide("lab", &archive(&[entry]), usize::MAX).await;
        assert_eq!(refused.unwrap_err().kind(), ErrorKind::InvalidData);
    }

    let outside = store.root.path().to_str().unwrap();
    let link = ("link", EntryType::Symlink, outside);
    let tar = archive(&[link, ("link/a", EntryType::Regular, "")]);
    let _refused_or_inside = store.provide("lab", &tar, usize::MAX).await;
    assert!(!store.root.path().join("a").exists());
}

#[tokio::test]
async fn a_copy_is_collected_once_no_run_uses_it() {
    let store = TestStore::new();
    let tar = archive(&[("a", EntryType::Regular, "")]);
    let copy = store.provide("lab", &tar, usize::MAX).await.unwrap();
    store.images.collect_garbage(ImageGcPressure::Disk);
    assert!(copy.exists());

    store.images.release(&store.run);
    store.images.collect_garbage(ImageGcPressure::None);
    assert!(copy.exists());
    store.images.collect_garbage(ImageGcPressure::Disk);
    assert!(!copy.exists());
}

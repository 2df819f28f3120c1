//! The workers that reconcile the volumes.

use std::sync::Arc;
use std::time::Duration;
use std::{fs, future, io};

use kube::client::Body;
use stoa_runtime::disk_space::DiskThreshold;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::super::directory::{PersistentDir, read_record};
use super::super::{PersistentVolumes, workers};
use super::VolumeFixture;

#[tokio::test]
async fn a_volume_is_created_while_others_are_locked() {
    let fixture = VolumeFixture::new();
    // Exports hold these locks during their copies.
    let mut locks = Vec::new();
    for index in 0..=workers::RECONCILIATIONS_MAX {
        let path = fixture.path().with_file_name(format!("exported-{index}"));
        fs::create_dir_all(&path).unwrap();
        locks.push(PersistentDir::lock(&path).unwrap());
    }
    let data_dir = Arc::clone(&fixture.volumes.data_dir);
    let volumes = PersistentVolumes::new(data_dir, DiskThreshold::from_bytes(0), None);
    let key = ("d".to_owned(), "v".to_owned());
    let objects = [(key, Arc::new(fixture.object.clone()))].into();
    volumes.objects.send_modify(|all| _ = all.replace(objects));

    let (sender, mut requests) = mpsc::unbounded_channel();
    let server = tower::service_fn(move |request: http::Request<Body>| {
        _ = sender.send(request.uri().path().to_owned());
        future::pending::<io::Result<http::Response<Body>>>()
    });
    let client = kube::Client::new(server, "d");
    let running = tokio::spawn(workers::run(Arc::new(volumes), client));
    let written = timeout(Duration::from_secs(60), requests.recv()).await;
    assert!(written.unwrap().unwrap().ends_with("/volumes/v/status"));
    assert_eq!(read_record(&fixture.path()).unwrap().bytes, 4 << 20);
    running.abort();
    drop(locks);
}

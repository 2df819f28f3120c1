//! Snapshots of a running server, intact or corrupt, and restoring a new cluster from one.

use std::path::Path;
use std::time::Duration;

use http_body_util::BodyExt;
use serde_json::json;
use stoa_apiserver::SnapshotSchedule;
use stoa_apiserver::backup::{self, KeyDirs, RestoreTarget, SnapshotError, SnapshotKeySource};
use stoa_apiserver::pki::{CertAndKey, CertSubject, ClusterCa};

use crate::joins::join;
use crate::rig::{TestApiServer, framework, now_s, raw, wait_until};
use crate::watches::WatchLineReader;

const FRAMEWORKS: &str = "/apis/stoa.dev/v1/namespaces/default/frameworks";

pub(crate) async fn download(client: &kube::Client) -> (u64, Vec<u8>) {
    let request = http::Request::get(backup::PATH).body(kube::client::Body::empty());
    let response = client.send(request.unwrap()).await.unwrap();
    assert_eq!(response.status(), 200);
    let revision = response.headers()["stoa-revision"]
        .to_str()
        .unwrap()
        .parse();
    let bytes = response.into_body().collect().await.unwrap().to_bytes();
    (revision.unwrap(), bytes.to_vec())
}

pub(crate) fn restore_target(dir: &Path) -> RestoreTarget {
    let name = "s1".to_owned();
    RestoreTarget {
        data_dir: dir.join("data"),
        key_dirs: KeyDirs::new(&dir.join("data"), None),
        key_file: None,
        initial: vec![(name.clone(), "127.0.0.1:1".to_owned())],
        name,
        token: "test".to_owned(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_becomes_a_new_cluster() {
    let server = TestApiServer::start().await;
    let client = server.admin().await;
    let created = framework().to_string();
    let json = [("content-type", "application/json")];
    let (code, created) = raw(&client, "POST", FRAMEWORKS, &json, created).await;
    assert_eq!(code, 201, "{created}");
    let old = created["metadata"]["resourceVersion"]
        .as_str()
        .unwrap()
        .to_owned();
    let (revision, bytes) = download(&client).await;
    server.stop().await;

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), &bytes).unwrap();
    let (whole, _) = backup::verify(file.path(), None).unwrap();
    assert_eq!(
        (whole.revision, whole.bytes),
        (revision, bytes.len() as u64)
    );
    assert!(whole.items > 1);

    let dir = tempfile::tempdir().unwrap();
    assert_corruption_detected(&bytes, dir.path());
    let restored = backup::restore(file.path(), &restore_target(dir.path())).unwrap();
    assert_eq!(restored.items, whole.items);
    assert_eq!(restored.revision, revision);
    backup::restore(file.path(), &restore_target(dir.path())).unwrap_err();

    let server = TestApiServer::in_dir(dir).await;
    let client = server.admin().await;
    let (code, found) = raw(&client, "GET", &format!("{FRAMEWORKS}/f"), &[], "").await;
    assert_eq!((code, &found["spec"]["pool"]), (200, &json!("default")));
    let path = format!("{FRAMEWORKS}?watch=true&resourceVersion={old}");
    let event = WatchLineReader::open(&client, &path)
        .await
        .next()
        .await
        .unwrap();
    assert_eq!(event["object"]["code"], 410, "{event}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scheduled_copy_and_the_key_restore_secrets_and_agents() {
    const SECRETS: &str = "/api/v1/namespaces/default/secrets";
    let remote = tempfile::tempdir().unwrap();
    let file = remote.path().join("copy");
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let secret = json!({"metadata": {"name": "s"}, "data": {"k": "dg=="}});
    assert_eq!(
        raw(&admin, "POST", SECRETS, &[], secret.to_string())
            .await
            .0,
        201
    );
    let csr = ClusterCa::throwaway_request().unwrap();
    assert_eq!(join(&server, &admin, &csr).await.0, 200);
    let ca = server.ca();
    let lost = copy_on_schedule(server.stop().await, &file).await;
    let issue = |subject, at_s| ca.issue(&subject, &[], at_s).unwrap();
    let agents = [
        issue(CertSubject::Agent("a1".into()), now_s() - 3600),
        issue(CertSubject::Agent("a1".into()), now_s()),
        issue(CertSubject::Agent("a1".into()), now_s()),
        issue(CertSubject::ProvisionedAgent("g1".into()), now_s()),
    ];

    let key_file = lost.path().join("data/pki/backup.key");
    let export = |keys| backup::export(&file, "default", &["secret".to_owned()], keys).unwrap();
    let keys = SnapshotKeySource::KeyFile(key_file.clone());
    assert_eq!(
        export(Some(&keys)).objects[0].manifest()["data"],
        secret["data"]
    );
    assert!(export(None).omitted.into_keys().eq(["secrets/s"]));
    let other = remote.path().join("other.key");
    std::fs::write(&other, format!("1 {}=", "A".repeat(43))).unwrap();
    assert!(matches!(
        backup::verify(&file, Some(&other)),
        Err(SnapshotError::WrongKey)
    ));

    let dir = tempfile::tempdir().unwrap();
    let target = RestoreTarget {
        key_file: Some(key_file),
        ..restore_target(dir.path())
    };
    backup::restore(&file, &target).unwrap();
    let server = TestApiServer::in_dir(dir).await;
    let (_, found) = raw(&server.admin().await, "GET", SECRETS, &[], "").await;
    assert_eq!(found["items"][0]["data"], secret["data"]);
    assert_names_settle(&server, &agents).await;
    server.stop().await;
}

/// Runs the server until it has copied one snapshot, and the copy of a later one has failed.
async fn copy_on_schedule(dir: tempfile::TempDir, to: &Path) -> tempfile::TempDir {
    let schedule = SnapshotSchedule {
        interval: Duration::from_secs(1),
        dir: dir.path().join("snapshots"),
        retain: 1,
        bytes_max: 1 << 30,
        copy_command: Some(format!(r#"ln "$1" '{}'"#, to.display())),
        copy_timeout: Duration::from_secs(30),
    };
    let server = TestApiServer::with_options(dir, |it| it.snapshots = Some(schedule)).await;
    wait_until(&server.admin().await, "/metrics", |text| {
        text.as_str()
            .unwrap()
            .contains("\nstoa_snapshot_copy_failing 1")
    })
    .await;
    server.stop().await
}

async fn assert_names_settle(server: &TestApiServer, agents: &[CertAndKey; 4]) {
    const GROUP_AGENT: &str = "/apis/stoa.dev/v1/agents/g1";
    let [replaced, reinstalled, second, provisioned] = agents;
    let status = async |pair| {
        raw(&server.with_pair(pair).await, "GET", "/api", &[], "")
            .await
            .0
    };
    assert_eq!(
        status(replaced).await,
        401,
        "it lost the name before the snapshot"
    );
    assert_eq!(status(reinstalled).await, 200);
    assert_eq!(status(second).await, 401, "the name is settled");
    assert_eq!(status(provisioned).await, 200);
    let admin = server.admin().await;
    let (_, agent) = raw(&admin, "GET", GROUP_AGENT, &[], "").await;
    assert_eq!(agent["spec"]["unschedulable"], true);
    assert_eq!(raw(&admin, "DELETE", GROUP_AGENT, &[], "").await.0, 200);
    // A provisioner does this once it has stopped the host.
    let merge = [("content-type", "application/merge-patch+json")];
    let release = json!({"metadata": {"finalizers": null}}).to_string();
    let (code, body) = raw(&admin, "PATCH", GROUP_AGENT, &merge, release).await;
    assert_eq!(code, 200, "{body}");
    assert_eq!(status(provisioned).await, 401, "a deletion is final");
}

/// Checks that any corruption is detected and located, and that nothing is restored from the file.
fn assert_corruption_detected(bytes: &[u8], dir: &Path) {
    let file = tempfile::NamedTempFile::new().unwrap();
    let flipped = |at: usize| {
        let mut bytes = bytes.to_vec();
        bytes[at] ^= 1;
        bytes
    };
    let short = bytes[..bytes.len() - 1].to_vec();
    let places = [0, bytes.len() / 3, bytes.len() / 2, bytes.len() - 1];
    for damaged in places.map(flipped).into_iter().chain([short, Vec::new()]) {
        std::fs::write(file.path(), &damaged).unwrap();
        let error = backup::verify(file.path(), None).unwrap_err().to_string();
        assert!(
            error.contains(|c: char| c.is_ascii_digit()),
            "no place: {error}"
        );
        backup::restore(file.path(), &restore_target(dir)).unwrap_err();
        assert!(!dir.join("data/store/identity").exists());
    }
}

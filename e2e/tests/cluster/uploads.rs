//! Uploads on several servers.

use std::time::Duration;

use kube::Client;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use stoa_harness::cluster::{ClusterConfig, TestCluster};
use stoa_harness::{TestResult, connect, error, host, wait};
use stoa_manifests::kinds::upload::{Upload, UploadChunk, UploadResponse};

const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn chunk_of(text: &str) -> UploadChunk {
    let pairs = Sha256::digest(text).into_iter();
    UploadChunk {
        sha256: Vec::from_iter(pairs.map(|byte| format!("{byte:02x}"))).concat(),
        bytes: text.len().try_into().unwrap(),
    }
}

pub(crate) fn request_body(content: &str, texts: &[&str]) -> Value {
    let chunks = Vec::from_iter(texts.iter().map(|text| chunk_of(text)));
    json!({"content": content, "chunks": chunks})
}

async fn request(client: &Client, namespace: &str, body: &Value) -> TestResult<UploadResponse> {
    let path = Upload::request_path(namespace);
    let body = body.to_string();
    let response = connect::send_body(client, "POST", &path, "application/json", body).await?;
    error::ensure(response.status == 200, || response.text())?;
    Ok(serde_json::from_value(response.json())?)
}

async fn post(client: &Client, path: &str, text: &str) -> TestResult<u16> {
    let media = "application/octet-stream";
    let response = connect::send_body(client, "POST", path, media, text.to_owned()).await?;
    Ok(response.status.as_u16())
}

/// Sends an Upload with one chunk for each text, and returns its name.
pub(crate) async fn send(
    client: &Client,
    namespace: &str,
    content: &str,
    texts: &[&str],
) -> TestResult<String> {
    let body = request_body(content, texts);
    let name = request(client, namespace, &body).await?.name;
    for text in texts {
        let path = Upload::chunk_path(namespace, &name, &chunk_of(text));
        assert_eq!(post(client, &path, text).await?, 204);
    }
    assert!(request(client, namespace, &body).await?.missing.is_empty());
    Ok(name)
}

async fn wait_for_chunks(
    cluster: &TestCluster,
    servers: &[String],
    count: usize,
) -> TestResult<()> {
    wait::until("the chunks of each server", TIMEOUT, async || {
        for server in servers {
            let archives = std::fs::read_dir(cluster.data_dir(server).join("uploads"))?.flatten();
            let dirs = archives.flat_map(|archive| std::fs::read_dir(archive.path()));
            let found = dirs.flatten().count();
            error::ensure(found == count, || format!("{server} has {found}"))?;
        }
        Ok(())
    })
    .await
}

#[test]
fn an_upload_survives_the_server_that_took_it() {
    host::run_test(async || {
        let mut cluster = TestCluster::start(ClusterConfig::new(3, 0)).await?;
        let first = cluster.leader().await?;
        let mut others = cluster.server_names();
        others.retain(|server| *server != first);
        let client = cluster.client(&first).await?;
        let large = "item\0".repeat(Upload::CHUNK_BYTES_MAX / 5);
        let name = send(&client, "default", "Items", &[&large, "last\0"]).await?;
        cluster.kill(&first).await?;

        let path = Upload::chunk_path("default", &name, &chunk_of(&large));
        for server in &others {
            let client = cluster.client(server).await?;
            let read = async || connect::get_text(&client, &path).await;
            assert!(wait::until("the chunk", TIMEOUT, read).await? == large);
        }
        wait_for_chunks(&cluster, &others, 2).await?;

        // The remaining majority takes new content, and needs only its new chunk.
        let client = cluster.client(&others[0]).await?;
        let texts = ["last\0", "new\0"];
        let response = request(&client, "default", &request_body("Items", &texts)).await?;
        assert_eq!(response.missing, [chunk_of("new\0").sha256]);
        let path = Upload::chunk_path("default", &response.name, &chunk_of("new\0"));
        assert_eq!(post(&client, &path, "bad\0").await?, 400);
        let second = send(&client, "default", "Items", &texts).await?;
        let upload = connect::get_json(&client, &Upload::path("default", &second)).await?;
        assert_eq!(upload["status"]["items"], 2);

        // The first server catches up, and every server keeps the chunk that both Uploads have.
        let path = Upload::path("default", &name);
        connect::send_body(
            &client,
            "DELETE",
            &path,
            "application/json",
            "{}".to_owned(),
        )
        .await?;
        cluster.restart(&first)?;
        wait_for_chunks(&cluster, &cluster.server_names(), 2).await?;
        let path = Upload::chunk_path("default", &second, &chunk_of("new\0")) + "&local=true";
        let read = async || connect::get_text(&cluster.client(&first).await?, &path).await;
        assert_eq!(wait::until("the copy", TIMEOUT, read).await?, "new\0");
        cluster.finish();
        Ok(())
    });
}

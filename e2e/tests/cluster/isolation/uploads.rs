//! Sent files and items. B knows their names and hashes, and gets neither A's nor a colleague's files.

use serde_json::json;
use stoa_harness::{TestResult, error};
use stoa_manifests::kinds::upload::Upload;

use super::tenant::create;
use super::transport::{IsolationClient, IsolationRequest};
use super::{A, B, MARKER, MARKER_OF_B, check_no_marker};
use crate::uploads::{chunk_of, request_body, send};

pub(super) async fn check(admin: &kube::Client, b: &IsolationClient) -> TestResult<()> {
    let expect = async |request: IsolationRequest, expected: u16| {
        let (code, response) = b.send(&request).await?;
        check_no_marker(&request, &response)?;
        error::ensure(code == expected, || {
            format!("{request:?}: {code} {response}")
        })?;
        TestResult::Ok(response)
    };
    let read = |namespace: &str, name: &str, text: &str| {
        IsolationRequest::get(Upload::chunk_path(namespace, name, &chunk_of(text)))
    };
    let tasks = format!("/apis/stoa.dev/v1/namespaces/{B}/tasks");
    let task = |files: &str| {
        let spec = json!({"framework": "x", "command": ["true"], "submission": {"files": files}});
        json!({"metadata": {"name": "sent"}, "spec": spec})
    };
    let secret = format!("{MARKER}\0");

    for (namespace, content) in [(A, "Files"), (A, "Items"), (B, "Files")] {
        let name = send(admin, namespace, content, &[&secret]).await?;
        expect(read(namespace, &name, &secret), 403).await?;
        let naming = IsolationRequest::new("POST", tasks.clone(), &task(&name));
        expect(naming, 403).await?;
    }

    // The hash alone gives B nothing, and does not show that the servers have the chunk.
    let body = request_body("Items", &[&secret]);
    let response = expect(
        IsolationRequest::new("POST", Upload::request_path(B), &body),
        200,
    )
    .await?;
    let hash = chunk_of(&secret).sha256;
    error::ensure(response.contains(&hash), || response.clone())?;
    let start = response.find("items-").unwrap();
    let own = response[start..].split('"').next().unwrap();
    expect(read(B, own, &secret), 409).await?;

    // A colleague's items are readable, but they do not lead to her files.
    let item = format!("{MARKER_OF_B}\0");
    let items = send(admin, B, "Items", &[&item]).await?;
    let response = expect(read(B, &items, &item), 200).await?;
    error::ensure(response.contains(MARKER_OF_B), || response.clone())?;
    expect(read(B, &items, &secret), 400).await?;

    // Nor does her task.
    let files = send(admin, B, "Files", &[&secret]).await?;
    create(admin, &tasks, &task(&files)).await?;
    let change = json!({"spec": {"command": ["cat"]}});
    let change = IsolationRequest::new("PATCH", format!("{tasks}/sent"), &change);
    expect(change, 403).await.map(drop)
}

//! A list that is produced in chunks has the same content as its objects have one by one.

use std::io::Read;

use http_body_util::BodyExt;
use serde_json::{Value, json};

use crate::rig::{TestApiServer, raw};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";

/// Returns a list, and whether it came compressed.
async fn get(client: &kube::Client, query: &str, accept: &str) -> (Value, bool) {
    let request = http::Request::get(format!("{SECRETS}?{query}"))
        .header("accept", accept)
        .header("accept-encoding", "gzip");
    let request = request.body(kube::client::Body::empty()).unwrap();
    let (head, body) = client.send(request).await.unwrap().into_parts();
    let mut bytes = body.collect().await.unwrap().to_bytes().to_vec();
    let is_compressed = head.headers.contains_key("content-encoding");
    if is_compressed {
        let compressed = std::mem::take(&mut bytes);
        flate2::read::GzDecoder::new(&compressed[..])
            .read_to_end(&mut bytes)
            .unwrap();
    }
    let list = match accept {
        "application/yaml" => serde_saphyr::from_slice(&bytes).unwrap(),
        _ => serde_json::from_slice(&bytes).unwrap(),
    };
    (list, is_compressed)
}

/// Returns the elements of all pages.
async fn elements(client: &kube::Client, query: &str, accept: &str) -> Vec<Value> {
    let mut all = Vec::new();
    let mut token = Some(String::new());
    while let Some(next) = token {
        let (page, _) = get(client, &format!("{query}&continue={next}"), accept).await;
        let found = page
            .get("rows")
            .unwrap_or(&page["items"])
            .as_array()
            .unwrap();
        all.extend(
            found
                .iter()
                .map(|it| it.get("object").unwrap_or(it).clone()),
        );
        token = page["metadata"]["continue"].as_str().map(str::to_owned);
    }
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn chunks_concatenate_to_the_whole_list() {
    const JSON: &str = "application/json";
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let mut stored = Vec::new();
    for number in 10..30 {
        let metadata = json!({
            "name": format!("s{number}"),
            "labels": {"n": number.to_string(), "third": (number % 3).to_string()},
            "annotations": {"text": "- two: [lines\n  \"}\n"},
        });
        let secret = json!({"metadata": metadata, "data": {"a": "abcd".repeat(6_000)}});
        stored.push(
            raw(&admin, "POST", SECRETS, &[], secret.to_string())
                .await
                .1,
        );
    }
    let thirds: Vec<_> = stored.iter().skip(2).step_by(3).cloned().collect();
    let ends = vec![stored[0].clone(), stored[19].clone()];
    for (selector, expected) in [
        ("n", &stored),
        ("third=0", &thirds),
        ("n+in+(10,29)", &ends),
    ] {
        for limit in [0, 1, 13, 20] {
            let query = format!("labelSelector={selector}&limit={limit}");
            assert!(elements(&admin, &query, JSON).await == *expected, "{query}");
        }
    }
    for (query, accept) in [
        ("limit=13", JSON),
        ("pretty=true", JSON),
        ("", "application/yaml"),
        (
            "includeObject=Object",
            "application/json;as=Table;g=meta.k8s.io;v=v1",
        ),
    ] {
        assert!(
            elements(&admin, query, accept).await == stored,
            "{query} {accept}"
        );
    }
    let partial = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
    let metadata = |all: &[Value]| {
        all.iter()
            .map(|it| it["metadata"].clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(
        metadata(&elements(&admin, "", partial).await),
        metadata(&stored)
    );
    assert!(get(&admin, "", JSON).await.1);
    assert!(!get(&admin, "labelSelector=n=29", JSON).await.1);
    let (_, deleted) = raw(
        &admin,
        "DELETE",
        &format!("{SECRETS}?labelSelector=third!=0"),
        &[],
        "",
    )
    .await;
    assert_eq!(deleted["kind"], "SecretList");
    assert_eq!(
        deleted["items"].as_array().unwrap().len(),
        stored.len() - thirds.len()
    );
    assert!(elements(&admin, "", JSON).await == thirds);
    server.stop().await;
}

//! What the console's terminal, search, schedule, file browser and list of images request, with
//! B's session.

use serde_json::{Value, json};
use stoa_harness::{TestResult, connect, error};

use super::transport::{IsolationClient, IsolationRequest, IsolationTransport};
use super::{A, B, MARKER_OF_B, check_no_marker};

pub(super) async fn check(admin: &kube::Client, b: &IsolationClient) -> TestResult<()> {
    check_search(b).await?;
    check_schedule(b).await?;
    check_files(admin, b).await?;
    check_terminal(b).await?;
    let images = IsolationRequest::get("/apis/stoa.dev/v1/agents/a1/images".to_owned());
    expect(b, images, (403, "cannot get")).await.map(drop)
}

/// The Task and the Pod of a namespace.
fn runs(namespace: &str) -> [String; 2] {
    [
        format!("/apis/stoa.dev/v1/namespaces/{namespace}/tasks/x"),
        format!("/api/v1/namespaces/{namespace}/pods/p"),
    ]
}

/// Returns the response if it has this code and this text, and not A's marker.
async fn expect(
    b: &IsolationClient,
    request: IsolationRequest,
    (code, text): (u16, &str),
) -> TestResult<String> {
    let (found, response) = b.send(&request).await?;
    check_no_marker(&request, &response)?;
    error::ensure(found == code && response.contains(text), || {
        format!("{request:?}: {found} {response}")
    })?;
    Ok(response)
}

async fn check_search(b: &IsolationClient) -> TestResult<()> {
    let nothing = (200, r#""kinds":[]"#);
    for (query, expected) in [
        ("name=MARKER".to_owned(), (200, MARKER_OF_B)),
        ("name=x".to_owned(), (200, r#""kind":"Secret""#)),
        (format!("name={B}/"), (200, r#""kind":"Pod""#)),
        (format!("name={A}/"), nothing),
        (format!("name={B}/../{A}/"), nothing),
        // Namespaces, pools and agents.
        (format!("name={A}"), nothing),
        ("name=-/a1".to_owned(), nothing),
        ("name=".to_owned(), (400, "search takes only")),
        (
            "name=x&labelSelector=a".to_owned(),
            (400, "search takes only"),
        ),
    ] {
        let request = IsolationRequest::get(format!("/apis/stoa.dev/v1/search?{query}"));
        let response = expect(b, request, expected).await?;
        error::ensure(!response.contains(A), || format!("{query}: {response}"))?;
    }
    Ok(())
}

/// B sees that A's work occupies their agent, and no more than its amounts and times.
async fn check_schedule(b: &IsolationClient) -> TestResult<()> {
    let request = IsolationRequest::get("/apis/stoa.dev/v1/queue?timeline=true".to_owned());
    let response = expect(b, request, (200, MARKER_OF_B)).await?;
    error::ensure(!response.contains(A), || response.clone())?;
    let (_headers, body) = response.split_once('}').unwrap();
    let queue: Value = serde_json::from_str(body)?;
    let others = queue["timeline"]["agents"][0]["others"].as_array().unwrap();
    let has_only_amounts = |sum: &Value| {
        let mut keys = sum.as_object().unwrap().keys().map(String::as_str);
        keys.all(|key| matches!(key, "type" | "inReservation" | "start" | "end" | "request"))
    };
    let is_running = |sum: &Value| sum["type"] == "Running" && sum["request"] != json!({});
    let is_right = others.iter().all(has_only_amounts) && others.iter().any(is_running);
    error::ensure(is_right, || response.clone())
}

async fn check_files(admin: &kube::Client, b: &IsolationClient) -> TestResult<()> {
    let get = |run: &str, rest: &str| IsolationRequest::get(format!("{run}/files/{rest}"));
    let task_of_a = connect::get_json(admin, &runs(A)[0]).await?;
    let uid = task_of_a["metadata"]["uid"].as_str().unwrap();
    for own in &runs(B) {
        for (rest, expected) in [
            ("browse".to_owned(), (200, "/stdout")),
            ("read?path=stdout&offset=0".to_owned(), (200, MARKER_OF_B)),
            ("download?path=/stdout".to_owned(), (200, MARKER_OF_B)),
            ("archive?path=stdout".to_owned(), (200, MARKER_OF_B)),
            ("archive?path=..".to_owned(), (403, "leads out")),
            (format!("archive?path=../{uid}.0"), (403, "leads out")),
            ("browse?path=..".to_owned(), (403, "leads out")),
            (
                format!("download?path=../{uid}.0/stdout"),
                (403, "leads out"),
            ),
            ("download?path=/etc/passwd".to_owned(), (404, "/etc/passwd")),
            ("read?path=%00".to_owned(), (400, "")),
            ("read?path=x&offset=x".to_owned(), (400, "not a number")),
        ] {
            expect(b, get(own, &rest), expected).await?;
        }
    }
    for foreign in runs(A) {
        for page in ["browse", "read", "download", "archive"] {
            expect(b, get(&foreign, page), (403, "/exec")).await?;
        }
    }
    Ok(())
}

async fn check_terminal(b: &IsolationClient) -> TestResult<()> {
    for (namespace, expected) in [(B, (101, "v5.channel.k8s.io")), (A, (403, "cannot create"))] {
        for run in runs(namespace) {
            for session in ["exec?command=true&stdout=true", "attach?pipe=true"] {
                let mut request = IsolationRequest::get(format!("{run}/{session}"));
                request.transport = IsolationTransport::Channels;
                expect(b, request, expected).await?;
            }
        }
    }
    Ok(())
}

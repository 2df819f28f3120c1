//! `POST /apis/stoa.dev/v1/manifestreviews`: decodes and checks a file of manifests as `stoa apply`
//! does, for a client that has no YAML parser. It reads and stores no object.

use axum::extract::Request;
use axum::response::Response;
use manifests::decode;
use objects::status::StatusError;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::edge::context::ApiContext;
use crate::edge::transport::response;

/// A decoded file takes many times its size, so only two are decoded at once.
static DECODERS: Semaphore = Semaphore::const_new(2);

pub(super) async fn handle(
    context: &ApiContext,
    request: Request,
) -> Result<Response, StatusError> {
    if request.uri().query().is_some_and(|query| !query.is_empty()) {
        return Err(StatusError::bad_request(
            "manifestreviews take no parameters",
        ));
    }
    let limit = context.limits.body_bytes;
    let file = context.body_reader.read(request.into_body(), limit).await?;
    let permit = DECODERS.acquire().await.map_err(StatusError::internal)?;
    let review = tokio::task::spawn_blocking(move || {
        let _held = permit;
        response::value(200, &review(&file))
    })
    .await;
    // The file may contain Secrets.
    review
        .map(response::confidential)
        .map_err(StatusError::internal)
}

fn review(file: &[u8]) -> Value {
    let mut decoded = decode::decode(file);
    let problems = &mut decoded.problems;
    problems.extend(decoded.documents.iter().flat_map(decode::check));
    problems.sort();
    let problems = problems.iter().map(|one| {
        json!({"line": one.line, "path": one.path, "message": one.message, "warning": one.warning})
    });
    let documents = decoded.documents.iter();
    let documents = documents.map(|one| json!({"line": one.line, "object": one.object}));
    json!({"documents": Value::from_iter(documents), "problems": Value::from_iter(problems)})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_and_problems_have_their_lines() {
        let file = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n---\n\
                    apiVersion: stoa.dev/v1\nkind: ResourcePool\nmetadata: {name: b}\nspec: {wieght: 1}\n";
        let found = review(file.as_bytes());
        assert_eq!(found["documents"][0]["object"]["metadata"]["name"], "a");
        assert_eq!(found["documents"][1]["line"], 5);
        assert_eq!(found["problems"][0]["line"], 8);
        let broken = review(b"a: [\xff");
        assert_eq!(broken["documents"], json!([]));
        assert_eq!(broken["problems"][0]["warning"], false);
    }
}

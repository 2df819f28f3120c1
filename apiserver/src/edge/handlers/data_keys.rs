//! `POST /apis/stoa.dev/v1/datakeys`: encrypts all Secrets with a new key.

use axum::extract::State;
use axum::response::Response;
use serde_json::json;
use stoa_objects::status::StatusError;

use crate::ambient;
use crate::edge::auth::cert_rotation;
use crate::edge::extract::ApiState;
use crate::edge::transport::response;

pub(crate) async fn rotate(State(context): ApiState) -> Result<Response, StatusError> {
    let rotated = context
        .engine
        .rotate_data_key(ambient::now(), ambient::seed())
        .await?;
    // The old root key may be removed next, and every later CA rotation reads this record.
    if let Some(stored) = cert_rotation::read_rotation(&context.authenticator)
        && let Ok(rotation) = &stored.content
    {
        cert_rotation::write_rotation(&context.authenticator, rotation, Some(stored.revision))
            .await?;
    }
    let status = json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success",
        "message": format!("data key {} encrypts {} objects", rotated.key, rotated.objects),
        "details": {"group": "stoa.dev", "kind": "datakeys", "name": rotated.key.to_string()},
    });
    Ok(response::value(201, &status))
}

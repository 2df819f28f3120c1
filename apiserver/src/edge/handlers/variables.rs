//! `POST …/sealedvariables` encrypts the caller's variables for her own work. It stores nothing, and
//! nothing decrypts them but an agent's request for the configuration of that work.

use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use stoa_manifests::codec;
use stoa_manifests::wire::SealRequest;
use stoa_objects::status::StatusError;

use crate::edge::extract::{ApiState, RequestInfo};
use crate::edge::transport::response;
use crate::{ambient, sealed_variables};

pub(crate) async fn seal(
    State(context): ApiState,
    info: RequestInfo,
    body: Body,
) -> Result<Response, StatusError> {
    let limit = context.limits.body_bytes;
    let body = context.body_reader.read(body, limit).await?;
    // The parser's error could quote a value, and the audit log records errors.
    let body: SealRequest = codec::from_slice(&body).map_err(|_quotes_values| {
        StatusError::bad_request(r#"expected {"namespace": NAME, "variables": {NAME: VALUE}}"#)
    })?;
    let key = context
        .engine
        .primary_data_key(ambient::now(), ambient::seed())
        .await?;
    let sealed = sealed_variables::seal(&key, &body, &info.user.name, ambient::seed())?;
    response::object(201, &sealed)
}

//! `POST …/sealedvariables` encrypts the caller's variables for her own work. It stores nothing, and
//! nothing decrypts them but an agent's request for the configuration of that work.

use axum::extract::Request;
use axum::response::Response;
use stoa_manifests::codec;
use stoa_manifests::wire::SealRequest;
use stoa_objects::status::StatusError;
use stoa_objects::user::User;

use crate::edge::context::ApiContext;
use crate::edge::transport::response;
use crate::{ambient, sealed_variables};

pub(super) async fn seal(
    context: &ApiContext,
    user: &User,
    request: Request,
) -> Result<Response, StatusError> {
    let limit = context.limits.body_bytes;
    let body = context.body_reader.read(request.into_body(), limit).await?;
    // The parser's error could quote a value, and the audit log records errors.
    let body: SealRequest = codec::from_slice(&body).map_err(|_quotes_values| {
        StatusError::bad_request(r#"expected {"namespace": NAME, "variables": {NAME: VALUE}}"#)
    })?;
    let key = context
        .engine
        .primary_data_key(ambient::now(), ambient::seed())
        .await?;
    let sealed = sealed_variables::seal(&key, &body, &user.name, ambient::seed())?;
    response::object(201, &sealed)
}

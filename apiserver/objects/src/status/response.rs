//! A failure as an HTTP response, so that handlers and layers can return it.

use axum_core::response::{IntoResponse, Response};
use http::{StatusCode, header};

use super::StatusError;
use crate::order;

impl IntoResponse for StatusError {
    fn into_response(self) -> Response {
        let code = StatusCode::from_u16(self.code()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let media = [(header::CONTENT_TYPE, "application/json")];
        let mut response = (code, media, order::to_json_line(&self.to_status())).into_response();
        if self.retry_after_seconds() > 0 {
            let seconds = self.retry_after_seconds().into();
            response.headers_mut().insert(header::RETRY_AFTER, seconds);
        }
        response
    }
}

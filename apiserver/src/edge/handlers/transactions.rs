//! `POST /apis/stoa.dev/v1/transactions`: many writes, all or none of which take effect.

use axum::extract::{Request, State};
use axum::response::Response;
use http::header;
use stoa_objects::body::RawBody;
use stoa_objects::managed::field_manager;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::StatusError;

use crate::ambient;
use crate::call::TransactionCall;
use crate::edge::audit::AuditRecord;
use crate::edge::extract::{ApiState, RequestInfo};
use crate::edge::transport::in_process_client::InProcessRequest;
use crate::edge::transport::negotiate::{self, ResponseKind, header_text};
use crate::edge::transport::response::{self, ResponseFormat};

pub(crate) async fn handle(
    State(context): ApiState,
    info: RequestInfo,
    request: Request,
) -> Result<Response, StatusError> {
    let accept = header_text(request.headers(), header::ACCEPT);
    let (encoding, representation) = negotiate::accept(accept, ResponseKind::Plain)?;
    let media = negotiate::body_media(header_text(request.headers(), header::CONTENT_TYPE))?;
    let mut params = info.params.clone();
    let agent = header_text(request.headers(), header::USER_AGENT);
    params.client_name = field_manager::program_name(agent.unwrap_or_default());
    let limit = context.limits.transaction_bytes;
    let is_in_process = request.extensions().get::<InProcessRequest>().is_some();
    let record = info.audit;
    let bytes = context.body_reader.read(request.into_body(), limit).await?;
    let annotations = record.as_ref().map(AuditRecord::annotations);
    let body = RawBody { bytes, media };
    let call = TransactionCall {
        is_in_process,
        user: info.user.clone(),
        body,
        params,
        now: ambient::now(),
        seed: ambient::seed(),
        runs_admission: true,
        annotations: annotations.unwrap_or_default(),
    };
    let late = || StatusError::timeout("the transaction took too long; its outcome is unknown");
    if let Some(record) = &record {
        record.omit_bodies();
    }
    let run = context
        .engine
        .audited_transaction(call, |bundle, registry| {
            if let Some(record) = &record {
                record.record_transaction(bundle, registry);
            }
        });
    let reply = tokio::time::timeout(context.limits.request_timeout, run)
        .await
        .map_err(|_elapsed| late())??;
    if let Some(record) = &record {
        record.record_results(&reply);
    }
    let resource = ResourceDescriptor::default();
    response::reply(
        reply,
        ResponseFormat {
            resource: &resource,
            params: &info.params,
            encoding,
            representation,
        },
    )
}

//! The agent's side of `stoa image`: loads, lists and removes uploaded images.
//!
//! A load uses the protocol of exec. The client sends the archive as standard input, and closes that
//! channel. Each message on standard error reports progress, and each on standard output names one
//! loaded image.

use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::{Query, Request, State};
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::get;
use axum::{Json, Router};
use serde::Deserialize;
use stoa_client::channel::{ChannelFrame, ExecResult, PROTOCOLS, STDERR, STDIN, STDOUT};
use stoa_client::edge::socket::{self, WebSocketReader};
use stoa_image::edge::load::ImageUpload;
use stoa_image::loaded::{LoadedImageList, full_name};
use tokio::sync::watch;
use tokio::time::timeout;

use super::{HANDSHAKE_TIMEOUT, StreamRejection, StreamingClient, accept_websocket, idle_error};
use crate::edge::sync::loaded_images::LoadedImageSync;

#[derive(Debug, Deserialize)]
struct ImageQuery {
    name: Option<String>,
    /// The id under which the client also sends the archive to the servers.
    archive: Option<String>,
}

/// Returns the router for the image endpoints.
pub(crate) fn router(sync: Arc<LoadedImageSync>) -> Router {
    Router::new()
        .route("/v1/images", get(list).delete(remove))
        .route("/v1/images/load", get(load))
        .with_state(sync)
}

async fn list(
    State(sync): State<Arc<LoadedImageSync>>,
) -> Result<Json<LoadedImageList>, StreamRejection> {
    let items = sync
        .images
        .loaded()
        .await
        .map_err(|error| store_failure(&error))?;
    Ok(Json(LoadedImageList { items }))
}

/// Returns the list of the removed image, which is empty if the agent had none of that name.
async fn remove(
    State(sync): State<Arc<LoadedImageSync>>,
    Query(query): Query<ImageQuery>,
) -> Result<Json<LoadedImageList>, StreamRejection> {
    let name = query
        .name
        .ok_or_else(|| "the parameter name is missing".to_owned());
    let name = name.and_then(|name| full_name(&name));
    let name = name.map_err(|text| (StatusCode::BAD_REQUEST, text))?;
    let removed = sync
        .images
        .unload(name)
        .await
        .map_err(|error| store_failure(&error))?;
    let items = Vec::from_iter(removed);
    Ok(Json(LoadedImageList { items }))
}

fn store_failure(error: &std::io::Error) -> StreamRejection {
    let text = format!("cannot use the image store: {error}");
    (StatusCode::INTERNAL_SERVER_ERROR, text)
}

async fn load(
    State(sync): State<Arc<LoadedImageSync>>,
    Query(query): Query<ImageQuery>,
    request: Request,
) -> Result<Response, StreamRejection> {
    let upload = sync.images.start_upload(query.name.as_deref()).await;
    let upload = upload.map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
    let upload = upload.with_origin(query.archive, sync.listing_before_upload().await);
    // Older subprotocols cannot signal the end of the archive.
    accept_websocket(
        request,
        &PROTOCOLS[..1],
        move |_protocol, writer, mut reader| {
            Box::pin(async move {
                let client = StreamingClient::new(writer);
                let received = tokio::select! {
                    received = receive(upload, &client, &mut reader) => received,
                    () = client.wait_for_idle_timeout() => Err(idle_error()),
                    () = client.keep_alive() => return,
                };
                let result = match received {
                    Ok(upload) => unpack(&sync, upload, &client).await,
                    Err(failure) => failure,
                };
                // The client may have disconnected or stopped reading.
                let _sent = timeout(HANDSHAKE_TIMEOUT, client.send_frame(&result.to_frame())).await;
                socket::close_gracefully(
                    client.ws_writer.into_inner(),
                    reader,
                    super::HANDSHAKE_TIMEOUT,
                )
                .await;
            })
        },
    )
}

async fn receive(
    mut upload: ImageUpload,
    client: &StreamingClient,
    reader: &mut WebSocketReader,
) -> Result<ImageUpload, ExecResult> {
    loop {
        client.touch();
        match reader.recv_frame().await {
            Some(ChannelFrame::Data(STDIN, bytes)) => {
                let written = upload.append(&bytes).await;
                written.map_err(|error| ExecResult::Failed(error.to_string()))?;
            }
            Some(ChannelFrame::End(STDIN)) => return Ok(upload),
            Some(ChannelFrame::Data(..) | ChannelFrame::End(_)) => {}
            None => return Err(ExecResult::Failed("the upload was interrupted".to_owned())),
        }
    }
}

/// Loads the archive. A client that has left or reads slowly does not hold that up.
async fn unpack(
    sync: &LoadedImageSync,
    upload: ImageUpload,
    client: &StreamingClient,
) -> ExecResult {
    let (progress, reported) = watch::channel("reading the archive".to_owned());
    let on_progress = |text| drop(progress.send_replace(text));
    let loaded = tokio::select! {
        loaded = Box::pin(sync.images.load(upload, &on_progress)) => loaded,
        Some(never) = forward_progress(reported, client) => match never {},
    };
    sync.on_loaded();
    let loaded = match loaded {
        Ok(loaded) => loaded,
        Err(error) => return ExecResult::Failed(error.to_string()),
    };
    for image in loaded {
        let frame = ChannelFrame::Data(STDOUT, image.name.into());
        if !matches!(
            timeout(HANDSHAKE_TIMEOUT, client.send_frame(&frame)).await,
            Ok(Some(()))
        ) {
            break;
        }
    }
    ExecResult::Exit(0)
}

/// Sends the newest progress, until the client disconnects.
async fn forward_progress(
    mut progress: watch::Receiver<String>,
    client: &StreamingClient,
) -> Option<Infallible> {
    loop {
        let frame = ChannelFrame::Data(STDERR, progress.borrow_and_update().clone().into());
        client.send_frame(&frame).await?;
        progress.changed().await.ok()?;
    }
}

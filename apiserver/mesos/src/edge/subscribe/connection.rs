//! A Framework's `status.connection`, through which one server hands the framework over to another.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::{GetParams, Patch, PatchParams, PostParams};
use serde_json::json;
use stoa_client::Api;
use stoa_manifests::kinds::{Connection, Framework};
use tokio_util::sync::CancellationToken;

use super::ATTEMPTS_MAX;
use crate::context::MasterContext;
use crate::edge::framework_stream::FrameworkStream;

/// Interval between API retries.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// How long a new stream waits for the server of the previous one. It is short because that server
/// has often crashed, and offers wait too.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Interval at which the new server reads its own copy of the Framework meanwhile.
const HANDOVER_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Records the framework's new stream. Returns the revision that earlier streams have recorded, which they cannot change
/// after this write.
pub(super) async fn record_connection(
    context: &MasterContext,
    namespace: &str,
    framework: &str,
    stream: &str,
) -> kube::Result<u64> {
    let frameworks: Api<Framework> = Api::namespaced(context.client.clone(), namespace);
    let patch = Patch::Merge(json!({"status": {"connection": {
        "stream": stream, "server": context.server, "connected": true,
        "since": MicroTime(Timestamp::now()),
        "region": context.domain.as_ref().map(|domain| &domain.region),
    }}}));
    let params = PatchParams::default();
    let written = frameworks.patch_status(framework, &params, &patch).await?;
    Ok(written
        .status
        .and_then(|it| it.acknowledged_revision)
        .unwrap_or_default())
}

/// Waits until another server has stored the acknowledgements of the `previous` stream, so that
/// this one does not resend their updates. After the timeout it may, which Mesos allows.
pub(super) async fn wait_for_handover(
    context: &MasterContext,
    stream: &FrameworkStream,
    previous: &Connection,
) {
    if !previous.connected || previous.server == context.server {
        return;
    }
    let frameworks: Api<Framework> = Api::namespaced(context.client.clone(), &stream.namespace);
    let flushed_stream = async || {
        let found = frameworks
            .get_with(&stream.framework, &GetParams::any())
            .await;
        found.ok()?.status?.connection?.flushed_stream
    };
    let flushed = async {
        while flushed_stream().await.as_ref() != Some(&previous.stream) {
            tokio::time::sleep(HANDOVER_POLL_INTERVAL).await;
        }
    };
    _ = tokio::time::timeout(HANDOVER_TIMEOUT, flushed).await;
}

/// Records that a stream has ended and that its acknowledgements are stored. Marks the framework as
/// disconnected, unless another stream has replaced this one.
///
/// Retries until the write succeeds, because nothing else detects the disconnect while this server
/// is running. Without the write, the tasks of a framework that never reconnects would run forever.
pub(super) async fn record_disconnect(
    context: &MasterContext,
    stream: &FrameworkStream,
    stop: &CancellationToken,
) {
    let frameworks: Api<Framework> = Api::namespaced(context.client.clone(), &stream.namespace);
    for tries in 1.. {
        match try_record_disconnect(&frameworks, stream).await {
            Ok(()) => return,
            // It is safe to give up at shutdown: the controllers detect from the expired Lease that
            // this server has stopped. See `lease.rs`.
            Err(_) if stop.is_cancelled() && tries >= ATTEMPTS_MAX => return,
            Err(error) => tracing::debug!(%error, "cannot mark a framework as disconnected yet"),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn try_record_disconnect(
    frameworks: &Api<Framework>,
    stream: &FrameworkStream,
) -> kube::Result<()> {
    let Some(mut known) = frameworks.get_opt(&stream.framework).await? else {
        return Ok(());
    };
    let status = known.status.as_mut();
    let Some(connection) = status.and_then(|status| status.connection.as_mut()) else {
        return Ok(());
    };
    match (connection.stream == stream.stream, connection.connected) {
        (true, true) => {
            connection.connected = false;
            // The leader sets it. With a wrong clock, this server would use up the failover timeout.
            connection.since = None;
        }
        (false, true) => {}
        // No stream waits, and a change would restart the failover timeout.
        (_, false) => return Ok(()),
    }
    connection.flushed_stream = Some(stream.stream.clone());
    let params = PostParams::default();
    frameworks
        .replace_status(&stream.framework, &params, &known)
        .await
        .map(drop)
}

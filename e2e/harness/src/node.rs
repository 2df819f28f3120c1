//! A bare store replica as its own process, and a client for it. The store's fault tests kill it,
//! freeze it and cut its power.
//!
//! It adds only a listener to the store, which exposes the store's public API as frames over TCP.

mod connection;
mod frame;
mod serve;

pub mod client;
pub mod options;
pub(crate) mod pki;
pub mod wire;

use rustix::process::{Signal, set_parent_process_death_signal};
use stoa_store::ReplicatedStore;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::{TestError, TestResult, grpc};

pub(crate) use client::StoreNodeWatch;
pub use client::{CallError, StoreNodeClient};
pub use options::Options;

/// Worker threads in addition to the store's own. Three nodes and their clients share the host's
/// CPUs.
const THREADS: usize = 2;

/// Runs a node until SIGTERM, then shuts down gracefully.
///
/// # Errors
/// Fails if the node cannot start or the store stops unexpectedly.
pub fn run(options: &Options) -> TestResult<()> {
    // Exit with the parent, so that a killed test leaves no nodes behind.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(THREADS)
        .thread_stack_size(stoa_manifests::decode::STACK_BYTES_MIN)
        .enable_all()
        .build()?;
    runtime.block_on(Box::pin(run_replica(options)))
}

async fn run_replica(options: &Options) -> TestResult<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let for_store = options.store_options().await?;
    let faults = for_store.faults.clone();
    let (store, service) = tokio::select! {
        started = Box::pin(ReplicatedStore::start(for_store)) => started?,
        _ = terminate.recv() => return Ok(()),
    };
    // Listen only after start-up, so that a refused connection proves that nothing was sent.
    let listener = listen(&options.client_addr).await?;
    if let Some(addr) = &options.grpc_addr {
        let grpc_server = grpc::serve(listen(addr).await?, store.clone(), std::future::pending());
        tokio::spawn(grpc_server);
    }
    tokio::spawn(serve::run(
        listener,
        serve::NodeRequestHandler { store, faults },
    ));
    let stop = CancellationToken::new();
    let running = tokio::spawn(service.run(stop.clone()));
    tokio::spawn(async move {
        terminate.recv().await;
        stop.cancel();
    });
    Ok(running.await??)
}

async fn listen(addr: &str) -> TestResult<TcpListener> {
    TcpListener::bind(addr)
        .await
        .map_err(|e| TestError::new(format!("cannot listen on {addr}: {e}")))
}

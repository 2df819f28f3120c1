//! The standby process. It starts no runtime until it has to serve.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use k8s_openapi::api::core::v1::ObjectReference;
use stoa_client::SharedServerList;
use stoa_network::edge::recorded_addresses;
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::edge::files::running_runs::RunningRuns;
use stoa_services::ServicesHandle;
use tokio::io::AsyncReadExt;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::standby::SOCKET_NAME;
use super::standby::channel::{self, DISMISS, SERVE, StandbyConfig, TrafficSockets};
use crate::edge::service_network::listeners::{ListenerSettings, START_DELAY_MAX};
use crate::edge::sync::tls::AgentTlsConfigs;
use crate::edge::sync::{identity, saved_servers};

/// The first argument of `stoa` for this process.
pub const STANDBY_VERB: &str = "agent-standby";

/// How long it serves without an agent. By then the servers have replaced the agent's Pods.
const SERVING_MAX: Duration = Duration::from_secs(600);

/// How long the last requests may take.
const DRAIN_MAX: Duration = Duration::from_secs(240);

/// How often it checks that its socket file still exists. Deleting that file ends it.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the standby of the agent that is at the other end of standard input.
pub fn standby() -> ExitCode {
    run().map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn run() -> io::Result<()> {
    let mut agent = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let (config, sockets, listener) = channel::receive::<StandbyConfig>(&agent)?;
    let listener = UnixListener::from(listener.ok_or(io::ErrorKind::InvalidData)?);
    // The byte stays 0 if the agent dies.
    let mut order = [0];
    let _has_died = agent.read(&mut order);
    let running = || RunningRuns::default().list(&config.data_dir);
    if order == [DISMISS] || !sockets.has_ingress() && running()?.is_empty() {
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    let served = runtime.block_on(Box::pin(serve(config, sockets, (agent, listener))));
    runtime.shutdown_background();
    served
}

async fn serve(
    config: StandbyConfig,
    sockets: TrafficSockets,
    (mut agent, listener): (UnixStream, UnixListener),
) -> io::Result<()> {
    let identity = identity::load(&config.pki_dir)?.ok_or(io::ErrorKind::NotFound)?;
    let tls = AgentTlsConfigs::new(&identity).map_err(io::Error::other)?;
    let servers = SharedServerList::new(&config.name, &config.servers);
    saved_servers::load(&config.data_dir, &servers);
    let client = stoa_client::connect_with(tls.client_config(), servers);
    let routes = ServicesHandle::new(&config.name);
    let mut parts = JoinSet::new();
    routes.delay_listeners(START_DELAY_MAX, sockets.has_ingress());
    let settings = ListenerSettings {
        dir: config.data_dir,
        ingress: config.ingress,
        dns: config.dns,
    };
    let tasks = tasks_by_address(&settings.dir);
    settings.spawn(
        (&routes, &client),
        &sockets,
        move |address| tasks.get(&address).cloned(),
        &mut parts,
    )?;
    let serving = routes.clone();
    parts.spawn(async move {
        serving.listening().await;
        let _has_died = agent.write_all(&[SERVE]);
    });
    let successor = wait_for_successor(&settings.dir.join(SOCKET_NAME), listener, &sockets).await;
    drop(sockets);
    routes.close_listeners();
    drop(successor);
    let _cut_off = timeout(DRAIN_MAX, routes.requests_ended()).await;
    Ok(())
}

/// Returns the namespace of each client of DNS. No task starts while there is no agent.
fn tasks_by_address(data_dir: &Path) -> BTreeMap<Ipv4Addr, ObjectReference> {
    let addresses = recorded_addresses(&data_dir.join("networks")).into_iter();
    let tasks = addresses.filter_map(|(address, id)| {
        let spec = RunDir::new(data_dir.join("tasks").join(id.to_string()))
            .spec()
            .ok()??;
        Some((
            address,
            ObjectReference {
                namespace: Some(spec.namespace),
                ..ObjectReference::default()
            },
        ))
    });
    tasks.collect()
}

/// Gives the sockets to each agent that connects. Returns the connection of the one that dismisses this
/// process, or `None` if none is going to.
async fn wait_for_successor(
    path: &Path,
    listener: UnixListener,
    sockets: &TrafficSockets,
) -> Option<tokio::net::UnixStream> {
    listener.set_nonblocking(true).ok()?;
    let listener = tokio::net::UnixListener::from_std(listener).ok()?;
    let mut deadline = Instant::now() + SERVING_MAX;
    let mut agents = JoinSet::new();
    while path.exists() && (Instant::now() < deadline || !agents.is_empty()) {
        tokio::select! {
            Ok((stream, _)) = listener.accept() => {
                let Ok(stream) = stream.into_std() else { continue };
                let _has_exited = channel::send(&stream, &(), sockets, None);
                agents.spawn(async move {
                    let mut stream = tokio::net::UnixStream::from_std(stream).ok()?;
                    (stream.read_u8().await.ok()? == DISMISS).then_some(stream)
                });
            }
            Some(ended) = agents.join_next() => match ended {
                Ok(Some(stream)) => return Some(stream),
                Ok(None) | Err(_) => deadline = Instant::now() + SERVING_MAX,
            },
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
    }
    None
}

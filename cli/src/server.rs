//! `stoa server`: runs one replica, with its API server and controllers. The controllers run only
//! while this replica is the leader, and the leadership epoch fences their writes.

mod audit;
mod checks;
mod explanations;
mod flags;
mod leader;
mod mesos;
mod readiness;
mod serving_order;
mod snapshots;
mod startup;

mod issuer;
mod oidc;

use std::collections::BTreeSet;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;

use stoa_apiserver::ServerBootstrap;
use stoa_client::rate_limit::TokenRate;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::pod_network::PodNetworkSpec;
use stoa_manifests::resources::canonical;
use tokio_util::task::AbortOnDropHandle;

pub(crate) use self::flags::Args;
use crate::exit::{CliError, CliResult};
use crate::initial_cluster::parse_initial_cluster;
use crate::{heap, runtime, systemd};

/// Runs the replica until it receives a shutdown signal.
pub(crate) async fn run(args: Args) -> CliResult {
    args.logging.start()?;
    crate::build_info::warn_if_unoptimised();
    let shutdown = runtime::shutdown_token(args.exit_with_parent)?;
    let _heap_releaser = AbortOnDropHandle::new(tokio::spawn(heap::release_periodically()));
    let _heap_policy = AbortOnDropHandle::new(tokio::spawn(heap::follow_load()));
    runtime::raise_nofile_limit();
    stoa_agent::protect_from_oom_killer();
    tokio::spawn(systemd::report_start_and_stop(shutdown.clone()));
    let Some((service, handle)) = startup::start(&args, &shutdown).await? else {
        tracing::info!("stopped before the start was complete");
        return Ok(());
    };
    tracing::info!(
        name = args.name,
        url = handle.url(),
        pid = std::process::id(),
        "serving"
    );
    let _reviews = mesos::review_agent_clients(&args, &handle);
    let frameworks = match &args.mesos_listen {
        Some(address) => Some(mesos::serve(address, &args, &handle, &shutdown).await?),
        None => None,
    };
    let _readiness =
        AbortOnDropHandle::new(tokio::spawn(readiness::report_changes(handle.clone())));
    let controllers = stoa_controllers::Options {
        agent_timeout_ms: args.agent_timeout.ms(),
        offer_timeout_ms: args.offer_timeout.ms(),
        unshared: unshared(&args),
        ..stoa_controllers::Options::new(handle.client(), 0)
    };
    let controllers = tokio::spawn(leader::run_controllers(
        handle,
        controllers,
        shutdown.clone(),
    ));
    let outcome = service
        .run(shutdown.clone())
        .await
        .map_err(|e| startup::cannot_run(&args, e.has_left()).with_cause(e));
    shutdown.cancel();
    if let Some(frameworks) = frameworks
        && let Err(error) = frameworks.await
    {
        tracing::error!(%error, "the Mesos API task panicked");
    }
    if let Err(error) = controllers.await {
        tracing::error!(%error, "the controller task panicked");
    }
    tracing::info!("stopped");
    outcome
}

fn options(args: &Args) -> CliResult<stoa_apiserver::Options> {
    let console_listen = args.console_listen.as_ref();
    let console_listen = console_listen.map(|text| resolve_address("--console-listen", text));
    let mut options = stoa_apiserver::Options {
        name: args.name.clone(),
        data_dir: args.data_dir.clone(),
        pki_dir: args.pki_dir.clone(),
        listen: resolve_address("--listen", &args.listen)?,
        peer_listen: resolve_address("--peer-listen", &args.peer_listen)?,
        advertise: args.advertise.clone(),
        load_balancer: args.load_balancer.clone(),
        bootstrap: bootstrap(args)?,
        learner: args.learner,
        pod_network: PodNetworkSpec {
            cidr: args.pod_cidr.clone(),
            block_prefix: args.pod_block_prefix,
        },
        extra_sans: args.sans.clone(),
        cert_paths: Option::zip(
            args.tls_cert_file.clone(),
            args.tls_private_key_file.clone(),
        )
        .map(|(certificate, key)| stoa_apiserver::pki::CertPaths { certificate, key }),
        token_auth_file: args.token_auth_file.clone(),
        oidc: args.oidc.clone().options()?,
        encrypted_kinds: args.sealed.clone(),
        service_account_issuer: args.issuer.url(),
        issuer_options: args.issuer.options()?,
        service_flags: stoa_apiserver::ServiceRangeFlags {
            cidr: args.service_cidr,
            replaces_cidr: args.replace_service_cidr,
            node_ports: args.service_node_port_range,
        },
        console: stoa_apiserver::ConsoleOptions {
            files: Some(stoa_console::file_response),
            listen: console_listen.transpose()?,
            cluster_name: args.cluster_name.clone(),
        },
        usage_history_bytes: Some(args.usage_history_bytes).filter(|bytes| *bytes > 0),
        audit: args.audit.options(&args.data_dir)?,
        snapshots: args.snapshots.schedule(&args.data_dir)?,
        explanations: Some(Arc::new(explanations::ServerExplanations {
            unshared: unshared(args),
        })),
        ..stoa_apiserver::Options::default()
    };
    options.limits.rate = args
        .max_requests_per_second
        .map(|per_second| TokenRate::per_second(per_second, per_second.saturating_mul(2)));
    let unauthenticated = args.max_connections_per_address;
    options.limits.unauthenticated = unauthenticated.unwrap_or(options.limits.unauthenticated);
    let limits = &mut options.store_limits;
    limits.heartbeat_ms = args.heartbeat.map_or(limits.heartbeat_ms, Span::ms);
    limits.history_age_ms = args.history_age.map_or(limits.history_age_ms, Span::ms);
    limits.history_bytes = args.history_bytes.unwrap_or(limits.history_bytes);
    limits.resident_bytes = args.resident_bytes.unwrap_or(limits.resident_bytes);
    limits.release_memory = heap::release_if_due;
    limits.idle_poll = args.idle_poll && !args.no_idle_poll;
    if let Some(shortest) = args.election.map(Span::ms) {
        // Randomize the timeout, so that two candidates do not request votes at the same time.
        limits.election_ms = (shortest, shortest + shortest / 2);
    }
    Ok(options)
}

fn unshared(args: &Args) -> BTreeSet<String> {
    let names = args.unshared.iter();
    names.map(|name| canonical(name).to_owned()).collect()
}

fn bootstrap(args: &Args) -> CliResult<ServerBootstrap> {
    if let Some(url) = &args.join
        && let Some(token) = &args.token
    {
        return Ok(ServerBootstrap::Join {
            url: url.clone(),
            token: token.clone(),
        });
    }
    if args.initial_cluster.is_empty() {
        return Ok(ServerBootstrap::Standalone);
    }
    parse_initial_cluster(&args.initial_cluster, &args.name).map(ServerBootstrap::Initial)
}

/// Parses a listen address, resolving host names.
pub(crate) fn resolve_address(flag: &str, text: &str) -> CliResult<SocketAddr> {
    let found = text.to_socket_addrs().map_err(|e| {
        CliError::usage(format!("{flag} {text:?} is not a valid HOST:PORT")).with_cause(e)
    })?;
    found
        .into_iter()
        .next()
        .ok_or_else(|| CliError::usage(format!("{flag} {text:?} does not resolve to an address")))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Cli, CliCommand};

    #[test]
    fn idle_polling_is_opt_in() {
        for (line, expected) in [
            ("stoa server", false),
            ("stoa server --no-idle-poll", false),
            ("stoa server --idle-poll", true),
            ("stoa server --idle-poll --no-idle-poll", false),
        ] {
            let cli = Cli::try_parse_from(line.split(' ')).unwrap();
            let CliCommand::Server(args) = cli.command else {
                panic!("{line}");
            };
            let limits = options(&args).unwrap().store_limits;
            assert_eq!(limits.idle_poll, expected, "{line}");
        }
    }
}

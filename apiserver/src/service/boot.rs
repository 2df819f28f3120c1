//! The steps of server startup: certificates, the kubeconfig and token files, cluster
//! membership, and the store.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use stoa_manifests::codec;
use stoa_manifests::data_version::DataVersion;
use stoa_manifests::token::JoinRole;
use stoa_manifests::wire::JoinRequest;
use stoa_registry::service_ranges::API_SERVICE;
use stoa_registry::vault::roots::RootKeys;
use stoa_registry::vault::{self, Vault};
use stoa_store::{PeerTls, ReplicatedStore};

use super::listeners::{BoundListeners, dialable_host, hostname};
use super::{AuditOptions, Options, ServerBootstrap, ServerStartError, promotion};
use crate::ambient;
use crate::authn::issuer::Issuer;
use crate::authn::jws::Signer;
use crate::backup::KeyDirs;
use crate::clock_record::{ClockBehind, ClockRecord};
use crate::edge::audit::Audit;
use crate::edge::auth::authenticator::Authenticator;
use crate::edge::auth::cert_rotation::signers;
use crate::edge::auth::oidc::OidcVerifier;
use crate::edge::auth::token_file::TokenFile;
use crate::edge::context::ApiContext;
use crate::edge::snapshot_status::SnapshotState;
use crate::edge::transport::join_client;
use crate::engine::ApiEngine;
use crate::pki::{
    self, CaSet, CertAndKey, CertFiles, ClusterCa, CredentialFiles, PkiError, ROOT_KEYS_FILE,
    ReloadableTls, TrustState, token_lifetime_s,
};

/// The server's trusted CAs and certificate, and how its store bootstraps.
pub(super) struct ServerIdentity {
    pub(super) trust: TrustState,
    pub(super) files: CredentialFiles,
    /// The server's certificate, unless a full disk or a wrong clock kept it from writing the
    /// credential files.
    pub(super) saved: Option<CertAndKey>,
    pub(super) clock: ClockRecord,
    /// When the credential files were issued, in Unix seconds.
    started_s: u64,
    /// The certificate and trusted CAs behind all of the server's TLS configurations.
    pub(super) tls: ReloadableTls,
    bootstrap: stoa_store::StoreBootstrap,
}

/// The result of a join. It is persisted so that a crash before the store's first write does not
/// cause a second join.
#[derive(Debug, Serialize, Deserialize)]
struct JoinRecord {
    node_id: u64,
    cluster_id: String,
    peers: Vec<String>,
}

pub(super) async fn identity(
    options: &Options,
    bound: &BoundListeners,
) -> Result<ServerIdentity, ServerStartError> {
    let (ca, bootstrap) = ca_and_bootstrap(options, bound).await?;
    let now_s = ambient::now_s();
    if let Some(problem) = ca.clock_problem(now_s) {
        tracing::warn!("{problem}");
    }
    let mut files = CredentialFiles {
        name: options.name.clone(),
        data_dir: options.data_dir.clone(),
        keys_dir: pki_dir(options),
        sans: sans(options, bound),
        url: format!("https://{}", bound.api_address),
        load_balancer: None,
    };
    files.load_balancer = bound.load_balancer.applied_to(files.saved_load_balancer()?);
    let trust = files.trust(ca)?;
    let mut clock = files
        .saved_clock_record()
        .unwrap_or(ClockRecord::new(now_s));
    clock.observe(now_s, 0);
    let (server, is_saved) = server_cert(&files, &trust, &clock, now_s)?;
    Ok(ServerIdentity {
        tls: ReloadableTls::new(&trust, &server)?,
        trust,
        files,
        saved: is_saved.then_some(server),
        clock,
        started_s: now_s,
        bootstrap,
    })
}

/// Returns the certificate to start with, and whether the credential files are new.
fn server_cert(
    files: &CredentialFiles,
    trust: &TrustState,
    clock: &ClockRecord,
    now_s: u64,
) -> Result<(CertAndKey, bool), PkiError> {
    if let Err(behind) = clock.check(now_s)
        && let Some(saved) = files.saved_server_cert()
    {
        tracing::warn!("{behind}; {}", ClockBehind::ADVICE);
        return Ok((saved, false));
    }
    match write_credentials(files, trust, now_s) {
        Ok(server) => Ok((server, true)),
        // The files of the last start still work, and an operator needs the API to free space.
        Err(error) if error.is_disk_full() => {
            tracing::warn!(%error, "the kubeconfig and join tokens will be renewed once the disk has space");
            Ok((files.issue_server_cert(trust, now_s)?, false))
        }
        Err(error) => Err(error),
    }
}

/// Writes new certificates, a kubeconfig and join tokens. Returns the server's certificate.
fn write_credentials(
    files: &CredentialFiles,
    trust: &TrustState,
    now_s: u64,
) -> Result<CertAndKey, PkiError> {
    let server = files.renew(trust, now_s)?;
    let cas = CaSet::from(trust.clone());
    for role in [JoinRole::Agent, JoinRole::Server] {
        files.write_join_token(role, &issue_join_token(&cas, role, now_s))?;
    }
    Ok(server)
}

/// The store's subdirectory of the data directory.
pub(super) const STORE_DIR: &str = "store";

/// Where the shared keys are.
fn pki_dir(options: &Options) -> PathBuf {
    let own = || options.data_dir.join("pki");
    options.pki_dir.clone().unwrap_or_else(own)
}

/// Creates the vault that encrypts Secrets, and checks that it can decrypt what is stored.
pub(super) fn vault(
    options: &Options,
    ca: &ClusterCa,
    store: &ReplicatedStore,
) -> Result<Vault, ServerStartError> {
    let unknown = options
        .encrypted_kinds
        .iter()
        .find(|plural| !vault::KINDS.contains(&plural.as_str()));
    if let Some(plural) = unknown {
        let known = vault::KINDS.join(", ");
        return Err(ServerStartError::Invalid(format!(
            "--seal {plural:?}: must be one of {known}"
        )));
    }
    let dir = pki_dir(options);
    let path = dir.join(ROOT_KEYS_FILE);
    let file = match std::fs::read_to_string(&path) {
        Ok(text) => Some(text),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        Err(source) => return Err(ServerStartError::Io { path, source }),
    };
    let wrong = |line| {
        let path = path.display();
        ServerStartError::Invalid(format!("{path}, line {line}: must be 32 bytes in base64"))
    };
    let roots = RootKeys::new(file.as_deref(), &ca.key_der()?).map_err(wrong)?;
    // A program may log the Secrets that it was given.
    let vault = Vault::new(store.clone(), roots, &options.encrypted_kinds)
        .with_prefix(crate::log_tails::PREFIX);
    let missing = vault
        .check(&store.view())
        .map_err(|missing| ServerStartError::MissingKeys {
            dir,
            problem: missing.to_string(),
        });
    missing.map(|()| vault)
}

pub(super) fn authenticator(
    options: &Options,
    identity: &ServerIdentity,
    engine: &ApiEngine,
) -> Result<Authenticator, ServerStartError> {
    let trust = &identity.trust;
    let file = options.token_auth_file.clone().map(|path| {
        let unusable = |error| {
            ServerStartError::Invalid(format!("--token-auth-file {}: {error}", path.display()))
        };
        TokenFile::open(path.clone()).map_err(unusable)
    });
    let url = options.service_account_issuer.clone();
    let issuer = Issuer::new(url, Signer::from_pkcs8(&trust.issuing.key_der()?))
        .with_options(options.issuer_options.clone());
    issuer.replace_keys(signers(trust)?, trust.retired.clone());
    let mut authenticator = Authenticator::new(
        engine.clone(),
        trust.clone().into(),
        issuer,
        file.transpose()?,
        identity.started_s,
    );
    *authenticator.cas.clock.lock() = identity.clock;
    authenticator.refusals = identity.tls.refusals.clone();
    authenticator.oidc = options.oidc.clone().map(OidcVerifier::new).map(Arc::new);
    Ok(authenticator)
}

pub(super) fn audit(options: AuditOptions) -> Result<Arc<Audit>, ServerStartError> {
    let path = options.path.clone();
    Audit::start(options).map_err(|source| ServerStartError::Io { path, source })
}

pub(super) fn snapshot_state(options: &Options) -> SnapshotState {
    let key_dirs = KeyDirs::new(&options.data_dir, options.pki_dir.as_deref());
    SnapshotState::new(options.name.clone(), key_dirs, options.snapshots.clone())
}

pub(super) fn issue_join_token(cas: &CaSet, role: JoinRole, now_s: u64) -> String {
    cas.issue_token(
        role,
        (now_s, now_s + token_lifetime_s(role)),
        ambient::random_u32(),
    )
}

async fn ca_and_bootstrap(
    options: &Options,
    bound: &BoundListeners,
) -> Result<(ClusterCa, stoa_store::StoreBootstrap), ServerStartError> {
    let dir = &pki_dir(options);
    pki::move_shared_keys(&options.data_dir.join("pki"), dir)?;
    // This must happen before anything checks whether this server has a store.
    let store = options.data_dir.join(STORE_DIR);
    stoa_store::backup::complete_interrupted(&store).map_err(|source| ServerStartError::Io {
        path: store,
        source,
    })?;
    match &options.bootstrap {
        ServerBootstrap::Standalone => {
            let initial = vec![(options.name.clone(), bound.peer_address.clone())];
            let ca = ClusterCa::load_or_create(dir, ambient::now_s())?;
            Ok((ca, stoa_store::StoreBootstrap::Static { initial }))
        }
        ServerBootstrap::Initial(members) => {
            let found = match members.len() {
                0 | 1 => Some(ClusterCa::load_or_create(dir, ambient::now_s())?),
                _ => ClusterCa::load(dir)?,
            };
            let ca = found.ok_or_else(|| ServerStartError::NoCa(dir.clone()))?;
            Ok((
                ca,
                stoa_store::StoreBootstrap::Static {
                    initial: members.clone(),
                },
            ))
        }
        ServerBootstrap::Join { url, token } => join(options, bound, dir, url, token).await,
    }
}

/// The file that holds the result of a join until the store's first start. It must be removed then,
/// even if the start failed: a store that is wiped later must join again, not come back under its
/// old id.
const JOIN_RECORD_FILE: &str = "join.json";

/// Determines this replica's membership: the existing one, the one from a recorded join, or a new
/// one from joining now.
async fn join(
    options: &Options,
    bound: &BoundListeners,
    dir: &Path,
    url: &str,
    token: &str,
) -> Result<(ClusterCa, stoa_store::StoreBootstrap), ServerStartError> {
    let record = options.data_dir.join(JOIN_RECORD_FILE);
    if let Some(ca) = ClusterCa::load(dir)? {
        // The store writes this file last when it becomes a member, and from then on ignores the
        // bootstrap options.
        let path = options.data_dir.join(STORE_DIR).join("identity");
        let is_member = path.try_exists();
        if is_member.map_err(|source| ServerStartError::Io { path, source })? {
            let nobody = stoa_store::StoreBootstrap::Join {
                node_id: 0,
                cluster_id: 0,
                peers: Vec::new(),
            };
            return Ok((ca, nobody));
        }
        if let Some(joined) = read_join_record(&record)? {
            return Ok((ca, join_bootstrap(joined)?));
        }
    }
    let request = JoinRequest {
        role: JoinRole::Server.as_str().to_owned(),
        name: options.name.clone(),
        csr: ClusterCa::throwaway_request()?,
        address: bound.api_address.clone(),
        peer_address: bound.peer_address.clone(),
        data_version: Some(DataVersion::CURRENT),
    };
    let response = join_client::join_cluster(url, token, &request).await?;
    let ca = ClusterCa::from_pem(&response.ca, &response.ca_key)?;
    ca.save(dir)?;
    if !response.encryption_keys.is_empty() {
        pki::write_secret(&dir.join(ROOT_KEYS_FILE), &response.encryption_keys)?;
    }
    let joined = JoinRecord {
        node_id: response.node_id,
        cluster_id: response.cluster_id,
        peers: response.peers,
    };
    promotion::set_wanted(&options.data_dir, !options.learner)?;
    let text = serde_json::to_string(&joined)
        .map_err(|error| ServerStartError::Invalid(format!("join.json: {error}")))?;
    pki::write_secret(&record, &text)?;
    Ok((ca, join_bootstrap(joined)?))
}

fn read_join_record(path: &Path) -> Result<Option<JoinRecord>, ServerStartError> {
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(source) => {
            return Err(ServerStartError::Io {
                path: path.to_path_buf(),
                source,
            });
        }
    };
    let damaged =
        |error| ServerStartError::Invalid(format!("{} is damaged: {error}", path.display()));
    codec::from_str(&text).map(Some).map_err(damaged)
}

fn join_bootstrap(joined: JoinRecord) -> Result<stoa_store::StoreBootstrap, ServerStartError> {
    let cluster_id = joined.cluster_id.parse().map_err(|_digits| {
        ServerStartError::Invalid(format!(
            "cluster id {:?} is not a number",
            joined.cluster_id
        ))
    })?;
    Ok(stoa_store::StoreBootstrap::Join {
        node_id: joined.node_id,
        cluster_id,
        peers: joined.peers,
    })
}

/// Returns the subject alternative names: every name under which a client may dial this server.
fn sans(options: &Options, bound: &BoundListeners) -> Vec<String> {
    let fixed = [
        "localhost",
        "127.0.0.1",
        "::1",
        stoa_store::PEER_SERVER_NAME,
        "stoa-server",
    ];
    let mut sans: Vec<String> = fixed.map(String::from).into();
    // Pods reach the API under these names. `CertRotator` adds the address if the cluster's differs.
    let domains = ["", ".default", ".default.svc", ".default.svc.cluster.local"];
    sans.extend(domains.map(|domain| format!("kubernetes{domain}")));
    let range = options.service_flags.cidr.unwrap_or_default();
    sans.extend(range.system_address(API_SERVICE).map(|own| own.to_string()));
    sans.push(bound.host.clone());
    sans.push(dialable_host(options.listen.ip()));
    sans.extend(hostname());
    sans.extend(options.extra_sans.iter().cloned());
    sans.sort();
    sans.dedup();
    sans
}

pub(super) async fn store(
    options: &Options,
    bound: &mut BoundListeners,
    identity: &ServerIdentity,
) -> Result<(ReplicatedStore, stoa_store::Service), ServerStartError> {
    let tls = PeerTls {
        server: Arc::new(identity.tls.peer_server()?),
        client: Arc::new(identity.tls.client()?),
    };
    let peer_listener = bound.peer.take();
    let peer_listener = peer_listener
        .ok_or_else(|| ServerStartError::Invalid("the store was started twice".to_owned()))?;
    let record = options.data_dir.join(JOIN_RECORD_FILE);
    let options = stoa_store::Options {
        name: options.name.clone(),
        data_dir: options.data_dir.join(STORE_DIR),
        peer_listener,
        peer_addr: bound.peer_address.clone(),
        api_addr: bound.api_address.clone(),
        bootstrap: identity.bootstrap.clone(),
        tls,
        limits: stoa_store::StoreLimits {
            essential_prefixes: stoa_objects::keys::ESSENTIAL_PREFIXES,
            cold_prefixes: stoa_objects::keys::COLD_PREFIXES,
            ..options.store_limits.clone()
        },
        faults: stoa_store::Faults::default(),
    };
    let member = options.data_dir.join("identity");
    let started = ReplicatedStore::start(options).await;
    if member.exists()
        && let Err(source) = std::fs::remove_file(&record)
        && source.kind() != std::io::ErrorKind::NotFound
    {
        let path = record;
        return Err(ServerStartError::Io { path, source });
    }
    Ok(started?)
}

/// Returns the TLS configuration of the API's listener.
pub(super) fn api_tls(
    options: &Options,
    tls: &ReloadableTls,
    context: &ApiContext,
) -> Result<rustls::ServerConfig, ServerStartError> {
    let mut config = tls.api_server()?;
    if let Some(paths) = options.cert_paths.clone() {
        let files = CertFiles::open(paths, tls.clone()).map_err(ServerStartError::Invalid)?;
        let files = Arc::new(files);
        context.authenticator.expiries.set_files(Arc::clone(&files));
        config.cert_resolver = files;
    }
    Ok(config)
}

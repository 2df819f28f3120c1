//! `CertFiles`: a certificate from another CA than the cluster's, for the names that browsers use.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::ServerName;
use stoa_client::clock::Validity;
use tokio::time::Instant;

use super::tls::provider;
use super::{CertAndKey, ReloadableTls};

/// The files are read at most this often.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// The PEM files of a certificate chain and of its key.
#[derive(Clone, Debug)]
pub struct CertPaths {
    /// The server's certificate, followed by those of intermediate CAs.
    pub certificate: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

/// Chooses between that certificate and the cluster's, by the name that a client asks for.
#[derive(Debug)]
pub(crate) struct CertFiles {
    paths: CertPaths,
    cluster: ReloadableTls,
    loaded: Mutex<LoadedCert>,
}

#[derive(Debug)]
struct LoadedCert {
    key: Arc<CertifiedKey>,
    read_at: Instant,
    /// Why the files cannot replace it.
    problem: Option<String>,
}

impl CertFiles {
    /// # Errors
    /// The files cannot be used; the message says why.
    pub(crate) fn open(paths: CertPaths, cluster: ReloadableTls) -> Result<Self, String> {
        let loaded = LoadedCert {
            key: load(&paths)?,
            read_at: Instant::now(),
            problem: None,
        };
        Ok(Self {
            paths,
            cluster,
            loaded: Mutex::new(loaded),
        })
    }

    pub(crate) fn validity(&self) -> Option<Validity> {
        Validity::from_certificate(self.current().end_entity_cert().ok()?)
    }

    /// Says why the files cannot replace the certificate that is in use.
    pub(crate) fn problem(&self) -> Option<String> {
        self.lock_fresh().problem.clone()
    }

    fn current(&self) -> Arc<CertifiedKey> {
        Arc::clone(&self.lock_fresh().key)
    }

    fn lock_fresh(&self) -> MutexGuard<'_, LoadedCert> {
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if loaded.read_at.elapsed() >= READ_INTERVAL {
            loaded.read_at = Instant::now();
            match load(&self.paths) {
                Ok(key) => (loaded.key, loaded.problem) = (key, None),
                // A renewal may have written one file so far.
                Err(problem) if loaded.problem.as_ref() != Some(&problem) => {
                    tracing::warn!("{problem}; the previous certificate stays in use");
                    loaded.problem = Some(problem);
                }
                Err(_known) => {}
            }
        }
        loaded
    }
}

impl ResolvesServerCert for CertFiles {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().map(str::to_owned);
        let own = ResolvesServerCert::resolve(&self.cluster, hello)?;
        // Agents, Pods and kubeconfigs trust only the cluster's CA, so its names keep its certificate.
        let Some(name) = name.filter(|name| !has_name(&own, name)) else {
            return Some(own);
        };
        let other = self.current();
        Some(if has_name(&other, &name) { other } else { own })
    }
}

fn has_name(key: &CertifiedKey, name: &str) -> bool {
    let parsed = key.end_entity_cert().and_then(ParsedCertificate::try_from);
    match (parsed, ServerName::try_from(name)) {
        (Ok(parsed), Ok(name)) => rustls::client::verify_server_name(&parsed, &name).is_ok(),
        _ => false,
    }
}

fn load(paths: &CertPaths) -> Result<Arc<CertifiedKey>, String> {
    let (certificate, key) = (paths.certificate.display(), paths.key.display());
    let pem = CertAndKey {
        certificate: read_text(&paths.certificate)?,
        key: read_text(&paths.key)?,
    };
    let chain = pem.chain().ok().filter(|chain| !chain.is_empty());
    let chain = chain.ok_or_else(|| format!("{certificate} has no certificate in PEM"))?;
    let private = pem.private_key();
    let private = private.map_err(|_pem| format!("{key} has no unencrypted private key in PEM"))?;
    let pair = CertifiedKey::from_der(chain, private, &provider());
    pair.map(Arc::new).map_err(|error| {
        format!("{key} is not the key of the first certificate in {certificate}: {error}")
    })
}

fn read_text(path: &Path) -> Result<String, String> {
    let bytes =
        fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let text = stoa_manifests::text::decode_credentials(&bytes);
    // `cat` joins files that lack the last line ending.
    Ok(text.replace("-----BEGIN", "\n-----BEGIN"))
}

//! Certificate rotation on a running server. Renews certificates, the kubeconfig and join tokens
//! before they expire, keeps the kubeconfig's server list current, and takes this server through
//! the stages of a CA rotation.

mod names;
mod record;

use std::sync::Arc;
use std::time::Duration;

use stoa_client::clock::Validity;
use stoa_log_throttle::LogThrottle;
use stoa_manifests::token::{JoinRole, JoinToken};
use stoa_objects::keys;
use stoa_objects::status::StatusError;
use stoa_store::TxnOp;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::authenticator::Authenticator;
use crate::authn::jws::Signer;
use crate::clock_record::{ClockBehind, ClockRecord};
use crate::edge::store_txn::txn;
use crate::load_balancer::LoadBalancerFlag;
use crate::pki::{
    CaRotation, CaRotationProgress, CaRotationStage, CertAndKey, ClusterCa, CredentialFiles,
    PkiError, ReloadableTls, TrustState, lagging_servers, token_lifetime_s,
};
use crate::{ambient, authn};
use names::ServerNames;
pub(crate) use record::{StoredRotation, read_rotation, server_progress, write_rotation};

/// The polling interval. One pass reads a few keys from memory. After a join token is used, its
/// file holds a new one within this time.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Every this many passes, the leader checks the progress of a CA rotation and removes expired
/// token records.
const LEADER_PASSES: u32 = 8;

/// Backoff after a failed renewal. The files are current this soon after a full disk
/// has space again.
const RETRY_BACKOFF: Duration = Duration::from_secs(5);

/// How many names of users with old certificates a server reports.
const LATE_USERS_MAX: usize = 20;

/// Maximum number of used-token records removed in one transaction.
const TOKEN_DELETES_MAX: usize = 1_000;

/// Keeps the credentials of a running server up to date.
#[derive(Debug)]
pub(crate) struct CertRotator {
    authenticator: Arc<Authenticator>,
    files: CredentialFiles,
    names: ServerNames,
    tls: ReloadableTls,
    /// The validity period of the server's certificate.
    validity: Option<Validity>,
    /// When the kubeconfig was issued, in Unix seconds.
    issued_s: u64,
    /// The API addresses of all servers.
    servers: watch::Receiver<Vec<String>>,
    /// The join tokens in the data directory.
    tokens: Vec<JoinToken>,
    /// The CA rotation progress that this server last reported.
    reported: CaRotationProgress,
    /// The revision of the CA rotation record that was last processed.
    seen_revision: u64,
    /// No renewal is tried before this.
    retry_at: Instant,
    /// When the clock's record was last advanced.
    clock_read_at: Instant,
    /// That record as it is on disk.
    saved_clock: ClockRecord,
    failure_log: LogThrottle,
    passes: u32,
}

impl CertRotator {
    /// Takes over the credentials that the server started with. Without a `saved` certificate, they
    /// are due for renewal.
    pub(crate) fn new(
        authenticator: Arc<Authenticator>,
        files: CredentialFiles,
        tls: ReloadableTls,
        saved: Option<&CertAndKey>,
        load_balancer: LoadBalancerFlag,
    ) -> Self {
        let mut servers = authenticator.store().servers();
        // The servers that are already known are not in the kubeconfig yet.
        servers.mark_changed();
        let mut rotator = Self {
            servers,
            names: ServerNames::new(authenticator.store(), load_balancer),
            issued_s: authenticator.started_s,
            authenticator,
            files,
            tls,
            validity: None,
            tokens: Vec::new(),
            reported: CaRotationProgress::default(),
            seen_revision: 0,
            retry_at: Instant::now(),
            clock_read_at: Instant::now(),
            saved_clock: ClockRecord::default(),
            failure_log: LogThrottle::new(),
            passes: 0,
        };
        if let Some(own) = saved {
            rotator.record_expiry(own);
        }
        rotator
    }

    /// Runs the rotation loop forever.
    pub(crate) async fn run(mut self) {
        loop {
            let now_s = ambient::now_s();
            self.observe_clock(now_s);
            self.sync_rotation(now_s).await;
            if Instant::now() >= self.retry_at {
                let listed = self.update_kubeconfig().await;
                let recorded = self.save_clock().await;
                let renewed = self.renew(now_s).await.and(listed).and(recorded);
                self.record_renewal(&renewed);
            }
            self.passes = self.passes.wrapping_add(1);
            if self.passes.is_multiple_of(LEADER_PASSES) {
                self.run_leader_pass(now_s).await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn observe_clock(&mut self, now_s: u64) {
        let elapsed_s = self.clock_read_at.elapsed().as_secs();
        self.clock_read_at += Duration::from_secs(elapsed_s);
        self.authenticator
            .cas
            .clock
            .lock()
            .observe(now_s, elapsed_s);
    }

    async fn save_clock(&mut self) -> Result<(), PkiError> {
        let record = *self.authenticator.cas.clock.lock();
        if record.is_worth_saving(&self.saved_clock) {
            let files = self.files.clone();
            blocking(move || files.save_clock_record(&record)).await?;
            self.saved_clock = record;
        }
        Ok(())
    }

    fn check_clock(&self, now_s: u64) -> Result<u64, PkiError> {
        let checked = self.authenticator.cas.clock.issue_time(now_s);
        checked
            .map_err(|behind| PkiError::ClockBehind(format!("{behind}; {}", ClockBehind::ADVICE)))
    }

    /// Backs off after a failed renewal, and logs a persistent failure at a throttled rate.
    fn record_renewal(&mut self, renewed: &Result<(), PkiError>) {
        let now = Instant::now().into_std();
        match renewed {
            Ok(()) => {
                if let Some(lasted) = self.failure_log.clear(now) {
                    let lasted_s = lasted.as_secs();
                    tracing::info!(
                        lasted_s,
                        "renewal of this server's credentials succeeded after earlier failures"
                    );
                }
            }
            Err(error) => {
                self.retry_at = Instant::now() + RETRY_BACKOFF;
                if let Some(lasts) = self.failure_log.observe((), now) {
                    tracing::warn!(
                        error = error as &dyn std::error::Error,
                        lasts_s = lasts.as_secs(),
                        "cannot renew this server's credentials"
                    );
                }
            }
        }
    }

    /// Updates the kubeconfig's server list when it has changed. Nothing else writes this file
    /// concurrently.
    async fn update_kubeconfig(&mut self) -> Result<(), PkiError> {
        if !self.servers.has_changed().unwrap_or(false) {
            return Ok(());
        }
        let urls: Vec<String> = {
            let addresses = self.servers.borrow_and_update();
            addresses
                .iter()
                .map(|one| format!("https://{one}"))
                .collect()
        };
        if urls.is_empty() {
            return Ok(());
        }
        let files = self.files.clone();
        let written = blocking(move || files.set_kubeconfig_servers(&urls)).await;
        written.inspect_err(|_| self.servers.mark_changed())
    }

    /// Records the validity of the server's certificate. The kubeconfig's was issued with it.
    fn record_expiry(&mut self, own: &CertAndKey) {
        self.validity = Validity::from_pem(own.certificate.as_bytes());
        self.authenticator.expiries.set_own(self.validity);
    }

    /// Renews the credentials that expire soon, or lack one of the cluster's addresses.
    async fn renew(&mut self, now_s: u64) -> Result<(), PkiError> {
        self.check_clock(now_s)?;
        let trust = self.authenticator.cas.current();
        // A restored cluster forms after its first server has started. The others refuse what is older.
        let restored_s =
            super::restored::restored_s(&self.authenticator).filter(|&at_s| at_s <= now_s);
        let is_before_restore = |issued_s: u64| restored_s.is_some_and(|at_s| issued_s < at_s);
        if self.names.update(&mut self.files) || is_before_restore(self.issued_s) {
            self.validity = None;
        }
        if (self.validity).is_none_or(|own| own.is_renewal_due(now_s.cast_signed())) {
            self.reissue((*trust).clone(), now_s).await?;
            tracing::info!("renewed this server's certificate and kubeconfig");
        }
        let view = self.authenticator.store().view();
        for role in [JoinRole::Agent, JoinRole::Server] {
            let present = self.tokens.iter().find(|token| token.role == role);
            let is_good = present.is_some_and(|token| {
                let is_used = view.revision_of(&keys::used_token(&token.nonce)).is_some();
                let is_young = token.expires_s > now_s + token_lifetime_s(role) / 2;
                let is_valid = authn::join_token_problem(token, now_s).is_none()
                    && !token.issued_s().is_some_and(is_before_restore);
                is_young && is_valid && !is_used && token.ca_hash == trust.serving.hash()
            });
            if is_good {
                continue;
            }
            let period = (now_s, now_s + token_lifetime_s(role));
            let text = trust
                .serving
                .issue_token(role, period, ambient::random_u32());
            let files = self.files.clone();
            let written = text.clone();
            blocking(move || files.write_join_token(role, &written)).await?;
            self.tokens.retain(|token| token.role != role);
            self.tokens.extend(JoinToken::parse(&text));
        }
        Ok(())
    }

    /// Issues new certificates, and switches TLS to the serving CA and trusted CAs in `trust`.
    async fn reissue(&mut self, trust: TrustState, now_s: u64) -> Result<(), PkiError> {
        let files = self.files.clone();
        let signing = trust.clone();
        let own = blocking(move || files.renew(&signing, now_s)).await?;
        self.tls.replace(&trust, &own)?;
        self.issued_s = now_s;
        self.record_expiry(&own);
        Ok(())
    }

    /// Applies the current stage of a CA rotation, and reports this server's progress.
    async fn sync_rotation(&mut self, now_s: u64) {
        let Some(change) = read_rotation(&self.authenticator) else {
            return;
        };
        let is_new = change.revision != self.seen_revision;
        // The number of users with old certificates changes slowly, so it is not reported on every
        // pass.
        if !is_new && !self.passes.is_multiple_of(LEADER_PASSES) {
            return;
        }
        let trust = self.authenticator.cas.current();
        let reached = match change.content.map(|content| content.not_behind(&trust)) {
            Ok(content)
                if self.reported.to == content.to && self.reported.stage >= Some(content.stage) =>
            {
                Ok(content)
            }
            Ok(content) => match self.enter_stage(&content, now_s).await {
                Ok(()) => Ok(content),
                Err(problem) => Err((content.to, problem)),
            },
            Err(problem) => Err((String::new(), problem)),
        };
        let (late, late_count) = self.authenticator.cas.late_users(LATE_USERS_MAX, now_s);
        let progress = match reached {
            Ok(content) => CaRotationProgress {
                to: content.to,
                stage: Some(content.stage),
                problem: String::new(),
                late,
                late_count,
            },
            Err((to, problem)) => CaRotationProgress {
                stage: if self.reported.to == to {
                    self.reported.stage
                } else {
                    None
                },
                to,
                problem,
                late,
                late_count,
            },
        };
        if progress.problem != self.reported.problem && !progress.problem.is_empty() {
            tracing::warn!(
                "cannot apply the CA rotation on this server: {}",
                progress.problem
            );
        }
        let is_reported = progress == self.reported || self.report(&progress).await;
        if is_reported {
            // A failed stage is retried in the next leader round.
            self.seen_revision = change.revision;
            self.reported = progress;
        }
    }

    /// Moves this server to a stage of the rotation, after persisting what it needs to restart at
    /// that stage.
    async fn enter_stage(&mut self, change: &CaRotation, now_s: u64) -> Result<(), String> {
        let own = self.authenticator.cas.current().serving.clone();
        if !change.involves(&own) && change.stage == CaRotationStage::Done {
            // That rotation finished before this cluster got its current CA.
            return Ok(());
        }
        if !change.involves(&own) {
            let keys = self.files.keys_dir.display();
            return Err(format!(
                "{keys} contains a different CA from the one being rotated"
            ));
        }
        let taken = self.apply_stage(change, &own, now_s).await;
        taken.map_err(|error| stoa_client::error_chain(&error))
    }

    async fn apply_stage(
        &mut self,
        change: &CaRotation,
        own: &ClusterCa,
        now_s: u64,
    ) -> Result<(), PkiError> {
        self.check_clock(now_s)?;
        let trust = change.trust(own)?;
        let files = self.files.clone();
        let kept = change.clone();
        let shown = trust.serving.clone();
        let roots = self.authenticator.engine.vault().roots().text().to_owned();
        blocking(move || files.save_rotation(&kept, &shown, &roots)).await?;
        self.reissue(trust.clone(), now_s).await?;
        let retired = trust.retired.clone();
        self.authenticator
            .issuer
            .replace_keys(signers(&trust)?, retired);
        self.authenticator.cas.replace(trust);
        self.authenticator.clear_cache();
        // A server that starts after a rotation applies the last stage again, to load the old CA
        // certificates. That is not worth logging.
        let is_over = change.stage == CaRotationStage::Done && own.hash() == change.to;
        if !is_over || self.reported.stage.is_some() {
            tracing::info!(
                stage = change.stage.as_str(),
                "applied a stage of the CA rotation"
            );
        }
        Ok(())
    }

    async fn report(&self, progress: &CaRotationProgress) -> bool {
        let value = serde_json::to_vec(progress).unwrap_or_default();
        let put = TxnOp::Put {
            key: keys::ca_rotation_server(&self.files.name),
            value: value.into(),
        };
        // Without a quorum, the report is retried later.
        self.authenticator.store().txn(txn(vec![put])).await.is_ok()
    }

    /// Leader only: starts the next stage once all servers have reached the current one, and
    /// removes the records of used tokens that have expired.
    async fn run_leader_pass(&self, now_s: u64) {
        let store = self.authenticator.store();
        if !store.leadership().borrow().is_local {
            return;
        }
        let view = store.view();
        let used = view.prefix(keys::USED_TOKENS);
        // If the clock is ahead, a token would work again after its correction.
        let certain_s = self.authenticator.cas.clock.certain_time(now_s);
        let ended = used.filter(|item| super::join_tokens::is_expired(&item.value, certain_s));
        let ops: Vec<TxnOp> = ended
            .take(TOKEN_DELETES_MAX)
            .map(|item| TxnOp::Delete { key: item.key })
            .collect();
        if !ops.is_empty()
            && let Err(error) = store.txn(txn(ops)).await
        {
            tracing::debug!(%error, "cannot remove the records of used join tokens; will retry");
        }
        if let Some(change) = read_rotation(&self.authenticator)
            && let Err(failure) = self.advance(change).await
        {
            tracing::debug!(%failure, "cannot advance the CA rotation; will retry");
        }
    }

    async fn advance(&self, change: StoredRotation) -> Result<(), StatusError> {
        let Ok(content) = change.content else {
            return Ok(());
        };
        let trust = self.authenticator.cas.current();
        let is_finished_here = content.clone().not_behind(&trust).stage == CaRotationStage::Done;
        let next = match content.stage.next() {
            Some(stage) => content.clone().with_stage(stage),
            // A snapshot from the middle of a finished rotation was restored.
            None if content.stage == CaRotationStage::Issue && is_finished_here => {
                content.clone().with_stage(CaRotationStage::Show)
            }
            None if content.stage == CaRotationStage::Done && content.has_keys() => {
                content.clone().without_keys()
            }
            None => return Ok(()),
        };
        let members = self.authenticator.store().members().await?;
        let members: Vec<String> = members.into_iter().map(|member| member.name).collect();
        if lagging_servers(&content, &members, &server_progress(&self.authenticator)).is_empty() {
            write_rotation(&self.authenticator, &next, Some(change.revision)).await?;
        }
        Ok(())
    }
}

/// Returns the service account token signers. The first one signs; tokens from any of them are
/// accepted.
pub(crate) fn signers(trust: &TrustState) -> Result<Vec<Signer>, PkiError> {
    let others = trust.trusted.iter();
    let others = others.filter(|one| one.hash() != trust.issuing.hash());
    let all = std::iter::once(&trust.issuing).chain(others);
    all.map(|one| Ok(Signer::from_pkcs8(&one.key_der()?)))
        .collect()
}

/// Runs file I/O on a blocking thread, because fsync can be slow.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, PkiError> + Send + 'static,
) -> Result<T, PkiError> {
    let done = spawn_blocking(work).await;
    done.unwrap_or_else(|broken| Err(PkiError::Request(broken.to_string())))
}

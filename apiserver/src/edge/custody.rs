//! Looks after the server's credentials while it runs. It renews certificates, kubeconfig and join tokens
//! before they end, keeps the servers of the cluster in the kubeconfig, and follows the cluster from one authority
//! to the next.

mod change;

use std::sync::Arc;
use std::time::Duration;

use client::clock::Validity;
use lasting::Lasting;
use manifests::token::{JoinRole, JoinToken};
use objects::keys;
use objects::status::Failure;
use store::{Op, Txn};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

pub(crate) use change::{Change, read, standings, write};

use super::context::Context;
use crate::ambient;
use crate::authn::jws::Signer;
use crate::pki::{
    Authority, Live, Pair, Papers, PkiError, Stage, Standing, Succession, Trust, lasts_s, missing,
};

/// Pause between two looks. A look reads a few keys from memory. Whoever has used a join token finds another
/// one in the file after that time.
const LOOK: Duration = Duration::from_millis(250);

/// Every so many looks, the leader counts who follows a change, and removes old notes.
const ROUND: u32 = 8;

/// Pause after a failure, in seconds.
const RETRY_S: u64 = 30;

/// Names of users with old certificates that a server passes on.
const LATE_SHOWN: usize = 20;

/// Notes of used tokens that are removed at once.
const CLEARED: usize = 1_000;

/// The credentials of a running server.
#[derive(Debug)]
pub(crate) struct Custody {
    context: Arc<Context>,
    papers: Papers,
    live: Live,
    /// When the server's certificate holds.
    validity: Option<Validity>,
    /// The API addresses of all servers.
    servers: watch::Receiver<Vec<String>>,
    /// The join tokens in the data directory.
    tokens: Vec<JoinToken>,
    /// What the server has told others about the change that it follows.
    told: Standing,
    /// The revision of the change that was looked at last.
    seen: u64,
    /// No renewal is tried before this second.
    pause_s: u64,
    fails: Lasting,
    looks: u32,
}

impl Custody {
    /// Takes over what the server began with.
    pub(crate) fn new(context: Arc<Context>, papers: Papers, live: Live, own: &Pair) -> Self {
        let mut servers = context.store().servers();
        // Those that are known by now are not in the kubeconfig yet.
        servers.mark_changed();
        let mut custody = Self {
            servers,
            context,
            papers,
            live,
            validity: None,
            tokens: Vec::new(),
            told: Standing::default(),
            seen: 0,
            pause_s: 0,
            fails: Lasting::new(),
            looks: 0,
        };
        custody.date(own);
        custody
    }

    /// Looks for ever.
    pub(crate) async fn run(mut self) {
        loop {
            let now_s = ambient::now_s();
            self.name_servers().await;
            self.follow(now_s).await;
            if now_s >= self.pause_s {
                let renewed = self.renew(now_s).await;
                self.judge(&renewed, now_s);
            }
            self.looks = self.looks.wrapping_add(1);
            if self.looks.is_multiple_of(ROUND) {
                self.lead(now_s).await;
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Puts off the next attempt after a failure, and tells of one that lasts now and then.
    fn judge(&mut self, renewed: &Result<(), PkiError>, now_s: u64) {
        let now = Instant::now().into_std();
        match renewed {
            Ok(()) => {
                if let Some(lasted) = self.fails.ends(now) {
                    let lasted_s = lasted.as_secs();
                    tracing::info!(lasted_s, "this server's credentials can be renewed again");
                }
            }
            Err(error) => {
                self.pause_s = now_s + RETRY_S;
                if let Some(lasts) = self.fails.holds((), now) {
                    tracing::warn!(
                        error = error as &dyn std::error::Error,
                        lasts_s = lasts.as_secs(),
                        "cannot renew this server's credentials"
                    );
                }
            }
        }
    }

    /// Writes the servers into the kubeconfig when they have changed. Nobody else writes this file meanwhile.
    async fn name_servers(&mut self) {
        if !self.servers.has_changed().unwrap_or(false) {
            return;
        }
        let urls: Vec<String> = {
            let addresses = self.servers.borrow_and_update();
            addresses
                .iter()
                .map(|one| format!("https://{one}"))
                .collect()
        };
        if urls.is_empty() {
            return;
        }
        let papers = self.papers.clone();
        if let Err(error) = blocking(move || papers.name_servers(&urls)).await {
            tracing::warn!(%error, "the kubeconfig does not name all servers");
        }
    }

    /// Notes the dates of the certificates that this server shows and hands out.
    fn date(&mut self, own: &Pair) {
        let certificate = own.chain().ok().and_then(|chain| chain.into_iter().next());
        self.validity = certificate.as_ref().and_then(Validity::of);
        let ends_s = self.validity.map(|validity| validity.ends_s);
        let ends_s = ends_s.and_then(|ends_s| u64::try_from(ends_s).ok());
        if let Some(ends_s) = ends_s {
            let authorities = &self.context.authority;
            authorities.date(&format!("server {}", self.papers.name), ends_s);
            // Made in the same second.
            authorities.date("kubeconfig", ends_s);
        }
    }

    /// Renews what ends soon.
    async fn renew(&mut self, now_s: u64) -> Result<(), PkiError> {
        let trust = self.context.authority.now();
        if is_due(self.validity, now_s) {
            self.show((*trust).clone(), now_s).await?;
            tracing::info!("this server's certificate and its kubeconfig are renewed");
        }
        let view = self.context.store().view();
        for role in [JoinRole::Agent, JoinRole::Server] {
            let present = self.tokens.iter().find(|token| token.role == role);
            let is_good = present.is_some_and(|token| {
                let is_used = view.revision_of(&keys::used_token(&token.nonce)).is_some();
                let is_young = token.expires_s > now_s + lasts_s(role) / 2;
                is_young && !is_used && token.ca_hash == trust.shown.hash()
            });
            if is_good {
                continue;
            }
            let period = (now_s, now_s + lasts_s(role));
            let text = trust.shown.mint(role, period, ambient::dice());
            let papers = self.papers.clone();
            let written = text.clone();
            blocking(move || papers.hand_out(role, &written)).await?;
            self.tokens.retain(|token| token.role != role);
            self.tokens.extend(JoinToken::parse(&text));
        }
        Ok(())
    }

    /// Makes new certificates, and shows and trusts from now on what `trust` says.
    async fn show(&mut self, trust: Trust, now_s: u64) -> Result<(), PkiError> {
        let (papers, signing) = (self.papers.clone(), trust.clone());
        let own = blocking(move || papers.renew(&signing, now_s)).await?;
        self.live.replace(&trust, &own)?;
        self.date(&own);
        Ok(())
    }

    /// Follows the change of the authority, and notes how far.
    async fn follow(&mut self, now_s: u64) {
        let Some(change) = read(&self.context) else {
            return;
        };
        let is_new = change.revision != self.seen;
        // The number of users with old certificates goes down slowly.
        if !is_new && !self.looks.is_multiple_of(ROUND) {
            return;
        }
        let trust = self.context.authority.now();
        let reached = match change.content.map(|content| content.not_behind(&trust)) {
            Ok(content) if self.told.to == content.to && self.told.stage >= Some(content.stage) => {
                Ok(content)
            }
            Ok(content) => match self.reach(&content, now_s).await {
                Ok(()) => Ok(content),
                Err(problem) => Err((content.to, problem)),
            },
            Err(problem) => Err((String::new(), problem)),
        };
        let (late, late_count) = self.context.authority.late_users(LATE_SHOWN);
        let standing = match reached {
            Ok(content) => Standing {
                to: content.to,
                stage: Some(content.stage),
                problem: String::new(),
                late,
                late_count,
            },
            Err((to, problem)) => Standing {
                stage: self.told.stage.filter(|_| self.told.to == to),
                to,
                problem,
                late,
                late_count,
            },
        };
        if standing.problem != self.told.problem && !standing.problem.is_empty() {
            tracing::warn!(
                "cannot follow the cluster to its new CA: {}",
                standing.problem
            );
        }
        let is_told = standing == self.told || self.tell(&standing).await;
        if is_told {
            // A failed stage is tried again at the next round.
            self.seen = change.revision;
            self.told = standing;
        }
    }

    /// Brings this server to a stage of the change. First it keeps what it needs to start there again.
    async fn reach(&mut self, change: &Succession, now_s: u64) -> Result<(), String> {
        let own = self.context.authority.now().shown.clone();
        if !change.concerns(&own) && change.stage == Stage::Done {
            // It was over before this cluster got the authority that it has.
            return Ok(());
        }
        if !change.concerns(&own) {
            let keys = self.papers.keys.display();
            return Err(format!(
                "{keys} holds another CA than the one that is being replaced"
            ));
        }
        let taken = self.take(change, &own, now_s).await;
        taken.map_err(|error| client::chain(&error))
    }

    async fn take(
        &mut self,
        change: &Succession,
        own: &Authority,
        now_s: u64,
    ) -> Result<(), PkiError> {
        let trust = change.trust(own)?;
        let (papers, kept) = (self.papers.clone(), change.clone());
        let shown = trust.shown.clone();
        let roots = self.context.engine.vault().roots().text().to_owned();
        blocking(move || papers.keep(&kept, &shown, &roots)).await?;
        self.show(trust.clone(), now_s).await?;
        let identities = &self.context.identities;
        let retired = trust.retired.clone();
        identities.issuer.replace(signers(&trust)?, retired);
        self.context.authority.replace(trust);
        identities.forget();
        // A server that starts after a change takes its last stage once more, for the old certificates that it
        // has to know. That is no news.
        let is_over = change.stage == Stage::Done && own.hash() == change.to;
        if !is_over || self.told.stage.is_some() {
            tracing::info!(
                stage = change.stage.as_str(),
                "following the cluster to its new CA"
            );
        }
        Ok(())
    }

    async fn tell(&self, standing: &Standing) -> bool {
        let value = serde_json::to_vec(standing).unwrap_or_default();
        let put = Op::Put {
            key: keys::follower(&self.papers.name),
            value: value.into(),
        };
        // Without a majority it is told later.
        self.context.store().txn(txn(vec![put])).await.is_ok()
    }

    /// What only the leader does: it begins the next stage when all servers have reached the present one, and
    /// removes notes of used tokens that have ended.
    async fn lead(&self, now_s: u64) {
        let store = self.context.store();
        if !store.leadership().borrow().is_local {
            return;
        }
        let view = store.view();
        let used = view.prefix(keys::USED_TOKENS);
        let ended = used.filter(|item| super::joiners::ended(&item.value, now_s));
        let ops: Vec<Op> = ended
            .take(CLEARED)
            .map(|item| Op::Delete { key: item.key })
            .collect();
        if !ops.is_empty()
            && let Err(error) = store.txn(txn(ops)).await
        {
            tracing::debug!(%error, "notes of used join tokens stay for now");
        }
        if let Some(change) = read(&self.context)
            && let Err(failure) = self.advance(change).await
        {
            tracing::debug!(%failure, "the change of the CA does not advance for now");
        }
    }

    async fn advance(&self, change: Change) -> Result<(), Failure> {
        let Ok(content) = change.content else {
            return Ok(());
        };
        let trust = self.context.authority.now();
        let is_finished_here = content.clone().not_behind(&trust).stage == Stage::Done;
        let next = match content.stage.next() {
            Some(stage) => content.clone().at(stage),
            // A snapshot from the middle of a finished rotation was restored.
            None if content.stage == Stage::Issue && is_finished_here => {
                content.clone().at(Stage::Show)
            }
            None if content.stage == Stage::Done && content.has_keys() => {
                content.clone().without_keys()
            }
            None => return Ok(()),
        };
        let members = self.context.store().members().await?;
        let members: Vec<String> = members.into_iter().map(|member| member.name).collect();
        if missing(&content, &members, &standings(&self.context)).is_empty() {
            write(&self.context, &next, Some(change.revision)).await?;
        }
        Ok(())
    }
}

/// The signers of service accounts' tokens: the first signs, and the tokens of all count.
pub(crate) fn signers(trust: &Trust) -> Result<Vec<Signer>, PkiError> {
    let others = trust.trusted.iter();
    let others = others.filter(|one| one.hash() != trust.issuing.hash());
    let all = std::iter::once(&trust.issuing).chain(others);
    all.map(|one| Ok(Signer::of(&one.key_der()?))).collect()
}

/// True in the last third of a certificate's life, and for one that does not parse.
fn is_due(validity: Option<Validity>, now_s: u64) -> bool {
    let now_s = i64::try_from(now_s).unwrap_or(i64::MAX);
    validity.is_none_or(|own| own.ends_s - now_s < (own.ends_s - own.begins_s) / 3)
}

/// A transaction without guards.
pub(super) fn txn(ops: Vec<Op>) -> Txn {
    Txn {
        request_id: ambient::seed(),
        stamp_ms: ambient::now_s() * 1000,
        guards: Vec::new(),
        ops,
    }
}

/// Writes files on a thread of its own: a sync of the disk may take long.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, PkiError> + Send + 'static,
) -> Result<T, PkiError> {
    let done = spawn_blocking(work).await;
    done.unwrap_or_else(|broken| Err(PkiError::Request(broken.to_string())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_renewed_in_the_last_third() {
        let validity = Validity {
            begins_s: 1_000,
            ends_s: 1_300,
        };
        for (now_s, due) in [(1_000, false), (1_200, false), (1_201, true), (1_400, true)] {
            assert_eq!(is_due(Some(validity), now_s), due, "{now_s}");
        }
        assert!(is_due(None, 0));
    }
}

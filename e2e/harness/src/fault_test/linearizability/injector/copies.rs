//! Moves, clones and rolls back one node. During and after each fault, it kills as many voters as
//! `stoa member list` says may fail, and expects a write to succeed.

use std::time::Duration;

use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};
use stoa_apiserver::VoterCount;
use stoa_store::{Txn, TxnOp};

use super::{FAULT_MS, FaultInjector};
use crate::node::wire::NodeMember;
use crate::{TestError, TestResult, error, wait};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The age of the copy that a node goes back to.
const ROLLBACK_MS: std::ops::Range<u64> = 1_000..3_000;

impl FaultInjector<'_> {
    pub(super) async fn move_or_copy(&mut self) -> TestResult<()> {
        let victim = self.random_victim().await?;
        match self.random.random_range(0..3) {
            0 => self.move_node(&victim).await?,
            1 => self.clone_node(&victim).await?,
            _ => self.roll_back(&victim).await?,
        }
        self.wait_until_whole().await?;
        self.kill_tolerated(&victim).await?;
        self.wait_until_whole().await?;
        self.cluster.ensure_alive()
    }

    async fn move_node(&mut self, victim: &str) -> TestResult<()> {
        self.record_fault(&format!("`{victim}` moves to another address"));
        self.cluster.kill(victim).await?;
        self.recorder.new_incarnation(victim)?;
        self.cluster.start_moved(victim)?;
        self.sleep_random(FAULT_MS).await;
        self.kill_tolerated(victim).await
    }

    async fn clone_node(&mut self, victim: &str) -> TestResult<()> {
        self.copy_data(victim).await?;
        self.record_fault(&format!("a clone of `{victim}` starts"));
        let failpoints = self.startup_failpoints();
        let mut clone = self.cluster.start_clone(victim, &failpoints)?;
        self.kill_tolerated(victim).await?;
        let reason = wait::until("the clone to stop", TIMEOUT, async || {
            let exit = self.cluster.take_clone_exit(&mut clone);
            exit.ok_or_else(|| TestError::new("it runs"))
        })
        .await?;
        let is_explained = reason.contains("it is a copy") || reason.contains("its disk went back");
        error::ensure(is_explained, || reason.clone())
    }

    async fn roll_back(&mut self, victim: &str) -> TestResult<()> {
        self.copy_data(victim).await?;
        self.sleep_random(ROLLBACK_MS).await;
        self.record_fault(&format!("the disk of `{victim}` goes back"));
        self.cluster.kill(victim).await?;
        self.recorder.new_incarnation(victim)?;
        let failpoints = self.startup_failpoints();
        self.cluster.start_rolled_back(victim, &failpoints)?;
        self.sleep_random(0..2_000).await;
        self.kill_tolerated(victim).await?;
        let exit = wait::until("it to stop or catch up", TIMEOUT, async || {
            self.exit_or_write(victim).await
        });
        let Some(reason) = exit.await? else {
            return Ok(());
        };
        error::ensure(reason.contains("its disk went back"), || reason.clone())?;
        self.record_fault(&format!("`{victim}` has stopped, and is rebuilt"));
        self.cluster.wait_ready().await?;
        self.cluster.wipe(victim)?;
        self.recorder.new_incarnation(victim)?;
        self.cluster.rejoin(victim).await?;
        self.cluster.wait_voter(victim).await
    }

    /// A node that started unchecked catches up, if a later leader reaches it first.
    async fn exit_or_write(&mut self, name: &str) -> TestResult<Option<String>> {
        match self.cluster.take_exit(name)? {
            Some(reason) => Ok(Some(reason)),
            None => self.write_through(name).await.map(|()| None),
        }
    }

    /// Copies the node's data, and restarts it. Half of the time it then leads.
    async fn copy_data(&mut self, victim: &str) -> TestResult<()> {
        self.cluster.kill(victim).await?;
        self.cluster.copy_data(victim)?;
        self.restart(victim)?;
        self.wait_until_whole().await?;
        if self.random.random_bool(0.5) {
            self.transfer(victim).await?;
        }
        Ok(())
    }

    /// Half of the time, a node's first connections fail, so that it starts unchecked.
    fn startup_failpoints(&mut self) -> String {
        if self.random.random_bool(0.5) {
            format!("peer-connect=fail*{}", 5 * self.cluster.names().len())
        } else {
            String::new()
        }
    }

    /// Spares the victim, so that the write depends on it if it was counted.
    async fn kill_tolerated(&mut self, victim: &str) -> TestResult<()> {
        let mut others = self.cluster.names();
        others.retain(|name| name != victim);
        let queried = others.choose(&mut self.random);
        let queried = queried.ok_or_else(|| TestError::new("there is no other node"))?;
        let voters = count_voters(self.cluster.client(queried)?.members().await?);
        others.shuffle(&mut self.random);
        let (killed, survivors) = others.split_at(voters.tolerated());
        self.record_fault(&format!("{}: {killed:?} are killed", voters.summary()));
        for name in killed {
            self.cluster.kill(name).await?;
        }
        wait::until("a write", TIMEOUT, async || {
            self.write_through(&survivors[0]).await
        })
        .await?;
        killed.iter().try_for_each(|name| self.restart(name))
    }

    /// Commits an entry that changes nothing, and so need not be in the history.
    async fn write_through(&self, name: &str) -> TestResult<()> {
        let txn = Txn {
            request_id: 0,
            stamp_ms: 0,
            guards: Vec::new(),
            ops: vec![TxnOp::Delete {
                key: "absent".into(),
            }],
        };
        Ok(self.cluster.client(name)?.txn(txn).await.map(drop)?)
    }

    async fn wait_until_whole(&mut self) -> TestResult<()> {
        self.cluster.wait_ready().await?;
        let clients = self.cluster.clients();
        wait::until("all voters to work", TIMEOUT, async || {
            let voters = count_voters(clients[0].members().await?);
            error::ensure(voters.tolerated() == (clients.len() - 1) / 2, || {
                voters.summary()
            })
        })
        .await
    }
}

fn count_voters(members: Vec<NodeMember>) -> VoterCount {
    VoterCount::of(&Vec::from_iter(members.into_iter().map(|it| it.vote)))
}

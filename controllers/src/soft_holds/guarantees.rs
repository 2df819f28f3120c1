//! `GuaranteeHolds`: keeps the unused part of a guarantee on as few agents as possible.
//!
//! `Shares` withholds the total. By itself that would leave a little free on every agent, and no
//! large task of the guaranteed pool would fit.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use stoa_manifests::duration::Span;
use stoa_manifests::resources::{Milli, Ratio, Resources};

use crate::fairness::Shares;
use crate::ledger::{Ledger, SoftHold, SoftHoldOwner, is_within, self_and_ancestors};
use crate::model::{ObjectName, sum_scalars};
use crate::object_cache::ObjectCache;
use crate::time::UnixMillis;

/// Maximum number of agents that hold capacity for one pool. The rest of a larger guarantee is
/// withheld only as a total.
const PIECES_MAX: usize = 16;

/// Maximum number of pools with holds, which bounds the cost of a round. The guarantees of further
/// pools are withheld only as a total.
const POOLS_MAX: usize = 64;

/// Number of agents with capacity left that are considered, least loaded first.
const AGENTS_MAX: usize = 64;

/// Minimum interval between attempts to complete holds, or to move them to fewer agents.
const REVIEW_INTERVAL: Span = Span::from_secs(1);

/// The holds of all pools that do not lend.
#[derive(Clone, Debug, Default)]
pub(crate) struct GuaranteeHolds {
    pools: BTreeMap<ObjectName, HeldGuarantee>,
    next_review: UnixMillis,
    /// The cluster total at the last update.
    total: Resources,
}

/// The holds of one pool.
#[derive(Clone, Debug, Default)]
struct HeldGuarantee {
    wanted: Resources,
    pieces: BTreeMap<ObjectName, Resources>,
    /// Whether the agents had capacity for all pieces.
    is_complete: bool,
}

impl HeldGuarantee {
    /// Whether all pieces are still free.
    fn is_intact(&self, ledger: &Ledger) -> bool {
        self.pieces.iter().all(|(agent, piece)| {
            let account = ledger.account(agent);
            account.is_open() && account.free(&None).contains(piece)
        })
    }

    fn set_piece(
        &mut self,
        ledger: &mut Ledger,
        pool: &ObjectName,
        agent: &ObjectName,
        piece: Option<Resources>,
    ) {
        let owner = SoftHoldOwner::Guarantee(pool.clone());
        let hold = piece
            .clone()
            .map(|resources| SoftHold::new(owner.clone(), pool.clone(), resources));
        ledger.set_soft_hold(agent, &owner, hold);
        match piece {
            Some(piece) => self.pieces.insert(agent.clone(), piece),
            None => self.pieces.remove(agent),
        };
    }

    fn set_pieces(
        &mut self,
        ledger: &mut Ledger,
        pool: &ObjectName,
        pieces: &BTreeMap<ObjectName, Resources>,
    ) {
        let agents: Vec<ObjectName> = self.pieces.keys().chain(pieces.keys()).cloned().collect();
        for agent in &agents {
            self.set_piece(ledger, pool, agent, pieces.get(agent).cloned());
        }
    }
}

impl GuaranteeHolds {
    /// Whether no capacity is held.
    pub(crate) fn is_empty(&self) -> bool {
        self.pools.is_empty()
    }

    /// Makes the holds match what the pools withhold now.
    pub(crate) fn update(
        &mut self,
        cache: &ObjectCache,
        shares: &Shares,
        ledger: &mut Ledger,
        now: UnixMillis,
    ) {
        let wanted = shares.withheld_by_pool().filter_map(|(pool, missing)| {
            let usable = usable_part(missing, &cache.pools.get(pool)?.guarantees);
            (!usable.is_zero()).then_some((pool, usable))
        });
        let wanted: BTreeMap<&ObjectName, Resources> = wanted.take(POOLS_MAX).collect();
        for (pool, mut held) in self
            .pools
            .extract_if(.., |pool, _| !wanted.contains_key(pool))
        {
            held.set_pieces(ledger, &pool, &BTreeMap::new());
        }
        let review = now >= self.next_review || self.total != *ledger.total();
        if review {
            self.next_review = now + REVIEW_INTERVAL;
            self.total.clone_from(ledger.total());
        }
        let others = self.piece_count();
        for (pool, amount) in wanted {
            let held = self.pools.entry(pool.clone()).or_default();
            if review && (held.pieces.len() > 1 || !held.is_complete)
                || held.wanted != amount
                || !held.is_intact(ledger)
            {
                held.wanted = amount;
                let pieces;
                (pieces, held.is_complete) =
                    choose_pieces(cache, ledger, pool, held, AGENTS_MAX + others);
                held.set_pieces(ledger, pool, &pieces);
            }
        }
    }

    /// Shrinks the holds of the pool and its ancestors after the pool has taken some of its
    /// guarantee. Pieces that are no longer free shrink first, and then the smallest.
    pub(crate) fn shrink(
        &mut self,
        cache: &ObjectCache,
        shares: &Shares,
        ledger: &mut Ledger,
        pool: &str,
    ) {
        for level in self_and_ancestors(pool) {
            let Some((held, level)) = self.pools.get_mut(level).zip(cache.pools.get(level)) else {
                continue;
            };
            held.wanted = usable_part(shares.withheld_for(&level.name), &level.guarantees);
            let mut surplus = sum_scalars(held.pieces.values()).saturating_sub(&held.wanted);
            let mut pieces: Vec<(ObjectName, Resources)> =
                held.pieces.clone().into_iter().collect();
            pieces.sort_by_cached_key(|(agent, piece)| {
                (
                    ledger.account(agent).free(&None).contains(piece),
                    shares.share_of(piece),
                )
            });
            for (agent, piece) in pieces {
                let left = piece.saturating_sub(&surplus);
                surplus = surplus.saturating_sub(&piece);
                held.set_piece(
                    ledger,
                    &level.name,
                    &agent,
                    Some(left).filter(|left| !left.is_zero()),
                );
            }
        }
    }

    /// Moves holds that no longer fit on these agents to other agents, each in one piece. Returns
    /// false if one cannot be moved.
    pub(crate) fn relocate(
        &mut self,
        cache: &ObjectCache,
        ledger: &mut Ledger,
        payer: &str,
        agents: &[ObjectName],
    ) -> bool {
        let count = AGENTS_MAX + self.piece_count();
        let others = self
            .pools
            .iter_mut()
            .filter(|(pool, _)| !is_within(payer, pool));
        for (pool, held) in others {
            for agent in agents {
                let Some(piece) = held.pieces.get(agent).cloned() else {
                    continue;
                };
                if available(cache, ledger, pool, agent).contains(&piece) {
                    continue;
                }
                let found = ledger.by_load().take(count).find_map(|(_, other)| {
                    let both = sum_scalars(held.pieces.get(other).into_iter().chain([&piece]));
                    let fits =
                        other != agent && available(cache, ledger, pool, other).contains(&both);
                    fits.then(|| (other.clone(), both))
                });
                let Some((other, both)) = found else {
                    return false;
                };
                held.set_piece(ledger, pool, agent, None);
                held.set_piece(ledger, pool, &other, Some(both));
            }
        }
        true
    }

    fn piece_count(&self) -> usize {
        self.pools.values().map(|held| held.pieces.len()).sum()
    }
}

/// Drops CPUs and memory from `amount` if `listed` has both and `amount` only one. The pool could
/// not use one without the other, and holding it would make an agent useless to all.
fn usable_part(mut amount: Resources, listed: &Resources) -> Resources {
    let is_exhausted = |name| !listed.get(name).is_zero() && amount.get(name).is_zero();
    if is_exhausted("cpus") || is_exhausted("mem") {
        amount.set("cpus", Milli::default());
        amount.set("mem", Milli::default());
    }
    amount
}

/// Returns what the agent could hold for the pool: its free scalars that no other guarantee holds.
/// An agent that most tasks may not use holds nothing.
fn available(
    cache: &ObjectCache,
    ledger: &Ledger,
    pool: &ObjectName,
    agent: &ObjectName,
) -> Resources {
    let account = ledger.account(agent);
    let is_plain = cache
        .agents
        .get(agent)
        .is_some_and(|agent| agent.taints.is_empty());
    if !is_plain || !account.is_open() || account.excluding_reservation(pool).is_some() {
        return Resources::default();
    }
    let holds = account.soft_holds().iter();
    let others = holds
        .filter(|hold| matches!(&hold.owner, SoftHoldOwner::Guarantee(other) if other != pool));
    others.fold(account.free(&None).without_ports(), |left, hold| {
        left.saturating_sub(&hold.resources)
    })
}

/// Divides the wanted amount into few pieces: each goes to the agent that can hold the most of what
/// is left. Among equals the smallest agent is taken, so that large ones stay open for large tasks,
/// and then the last by name, since placement prefers the first. Also returns whether no piece is
/// missing.
fn choose_pieces(
    cache: &ObjectCache,
    ledger: &Ledger,
    pool: &ObjectName,
    held: &HeldGuarantee,
    count: usize,
) -> (BTreeMap<ObjectName, Resources>, bool) {
    let full = Ratio::new(1, 1);
    let least_loaded = ledger.by_load().take_while(|(load, _)| Some(*load) < full);
    let least_loaded = least_loaded.map(|(_, agent)| agent).take(count);
    let agents = held.pieces.keys().chain(least_loaded);
    let agents = agents.map(|agent| (agent, available(cache, ledger, pool, agent)));
    let mut agents: BTreeMap<&ObjectName, Resources> = agents
        .filter(|(_, free)| !Resources::min(&held.wanted, free).is_zero())
        .take(AGENTS_MAX + held.pieces.len())
        .collect();
    let mut pieces = BTreeMap::new();
    let mut left = held.wanted.clone();
    while !left.is_zero() && pieces.len() < PIECES_MAX {
        let best = agents.iter().min_by_key(|(agent, free)| {
            let piece = Resources::min(&left, free);
            let share = |amount: &Resources| amount.dominant_share(&left).map(|(_, share)| share);
            let lacks = share(&left.saturating_sub(&piece)).unwrap_or(Ratio::ZERO);
            let is_new = !held.pieces.contains_key(**agent);
            (
                lacks,
                Reverse(share(&piece)),
                share(ledger.account(agent).total()),
                is_new,
                Reverse(**agent),
            )
        });
        let best = best.map(|(agent, free)| (*agent, Resources::min(&left, free)));
        let Some((agent, piece)) = best.filter(|(_, piece)| !piece.is_zero()) else {
            break;
        };
        agents.remove(agent);
        left = left.saturating_sub(&piece);
        if !piece.get("cpus").is_zero() && left.get("cpus").is_zero() {
            left = usable_part(left, &held.wanted);
        }
        pieces.insert(agent.clone(), piece);
    }
    let is_complete = left.is_zero() || pieces.len() == PIECES_MAX;
    (pieces, is_complete)
}

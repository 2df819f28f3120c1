//! Property test: compares `Shares` with a naive reference implementation, over random pool trees
//! and changes.

use proptest::option::of as maybe;
use proptest::prelude::*;

use super::*;
use crate::ledger::is_within;

const POOLS: [&str; 8] = ["a", "a.x", "a.x.p", "a.y", "b", "b.z", "c", "d.e"];
const FRAMEWORKS: [&str; 4] = ["f", "g", "h", "i"];
const RESOURCES: [&str; 2] = ["cpus", "mem"];

type CpuAndMem = [u32; 2];

fn resources(amounts: CpuAndMem) -> Resources {
    let scalars = RESOURCES.into_iter().zip(amounts);
    Resources::new(scalars.map(|(name, n)| (name, sum::to_milli(n.into()))))
}

fn amounts(max: u32) -> impl Strategy<Value = CpuAndMem> {
    [0..=max, 0..=max]
}

/// A random change, with pool and framework indexes.
#[derive(Clone, Debug)]
enum ShareOp {
    SetPool(usize, Option<TestQuota>),
    SetDefaultPool(usize, Option<usize>),
    Charge(usize, Option<usize>, CpuAndMem),
    /// Releases one of the existing charges.
    Release(usize),
    Activate(usize, usize),
    Deactivate(usize, usize),
    Resize(CpuAndMem),
}

#[derive(Clone, Debug)]
struct TestQuota {
    weight: u64,
    priority: i32,
    guarantees: CpuAndMem,
    limits: CpuAndMem,
    lends: bool,
}

fn share_op() -> impl Strategy<Value = ShareOp> {
    let pool = 0..POOLS.len();
    let framework = 0..FRAMEWORKS.len();
    let quota = (1..4_u64, 0..2_i32, amounts(6), amounts(12), any::<bool>());
    let quota = quota.prop_map(|(weight, priority, guarantees, limits, lends)| TestQuota {
        weight,
        priority,
        guarantees,
        limits,
        lends,
    });
    let charge = (framework.clone(), maybe(pool.clone()), amounts(3));
    prop_oneof![
        4 => (pool.clone(), maybe(quota)).prop_map(|(p, q)| ShareOp::SetPool(p, q)),
        3 => (framework.clone(), maybe(pool.clone())).prop_map(|(f, p)| ShareOp::SetDefaultPool(f, p)),
        8 => charge.prop_map(|(f, p, amount)| ShareOp::Charge(f, p, amount)),
        4 => any::<usize>().prop_map(ShareOp::Release),
        6 => (framework.clone(), pool.clone()).prop_map(|(f, p)| ShareOp::Activate(f, p)),
        2 => (framework, pool).prop_map(|(f, p)| ShareOp::Deactivate(f, p)),
        2 => amounts(40).prop_map(ShareOp::Resize),
    ]
}

/// The reference model: raw inputs only, with no derived state.
#[derive(Default)]
struct NaiveShares {
    pools: BTreeMap<&'static str, TestQuota>,
    homes: BTreeMap<&'static str, &'static str>,
    charges: Vec<(&'static str, Option<&'static str>, CpuAndMem)>,
    active: BTreeSet<(&'static str, &'static str)>,
    total: CpuAndMem,
}

struct NaiveWinner {
    served: (ObjectKey, ObjectName),
    counted: CpuAndMem,
    under_guarantee: bool,
}

fn any_cpus() -> Arc<NextRequest> {
    Shares::offer_request(&resources([1, 0]))
}

fn add(sum: CpuAndMem, more: CpuAndMem) -> CpuAndMem {
    [sum[0] + more[0], sum[1] + more[1]]
}

fn zip_with(a: CpuAndMem, b: CpuAndMem, pick: impl Fn(u32, u32) -> u32) -> CpuAndMem {
    [pick(a[0], b[0]), pick(a[1], b[1])]
}

impl NaiveShares {
    fn charged_pool(
        &self,
        charge: &(&'static str, Option<&'static str>, CpuAndMem),
    ) -> Option<&'static str> {
        charge.1.or_else(|| self.homes.get(charge.0).copied())
    }

    fn sum(&self, counts: impl Fn(&'static str, &'static str) -> bool) -> CpuAndMem {
        let mut sum = [0, 0];
        for charge in &self.charges {
            if self
                .charged_pool(charge)
                .is_some_and(|pool| counts(charge.0, pool))
            {
                sum = add(sum, charge.2);
            }
        }
        sum
    }

    fn subtree(&self, pool: &str) -> CpuAndMem {
        self.sum(|_, owner| self.pools.contains_key(owner) && is_within(owner, pool))
    }

    fn share(&self, has: CpuAndMem) -> Ratio {
        let parts = has.into_iter().zip(self.total);
        let parts = parts.filter_map(|(has, all)| Ratio::new(has.into(), all.into()));
        parts.max().unwrap_or(Ratio::ZERO)
    }

    fn guarantee(&self, pool: &str) -> CpuAndMem {
        self.pools
            .get(pool)
            .map_or([0, 0], |quota| quota.guarantees)
    }

    fn names(&self) -> BTreeSet<String> {
        let active = self.active.iter().map(|(_, pool)| *pool);
        let named = self.pools.keys().copied().chain(active);
        named
            .flat_map(self_and_ancestors)
            .map(str::to_owned)
            .collect()
    }

    fn children(&self, pool: &str) -> Vec<String> {
        let mut names: Vec<String> = self.names().into_iter().collect();
        names.retain(|name| parent_of(name) == Some(pool));
        names
    }

    fn is_under_guarantee(&self, pool: &str) -> bool {
        let promised = self.guarantee(pool);
        let has = self.subtree(pool);
        let mut named = promised.into_iter().zip(has).filter(|(max, _)| *max > 0);
        let less = self.share(has) < self.share(promised);
        promised != [0, 0] && less && named.all(|(max, has)| has < max)
    }

    /// Returns the framework that is next within `pool`, and the allocation that counts against
    /// it there. Every framework contests CPUs only.
    fn next(&self, pool: &str) -> Option<NaiveWinner> {
        let own = self.active.iter().filter(|(_, client)| *client == pool);
        let has = |framework: &str| self.sum(|whose, owner| whose == framework && owner == pool);
        let own = own
            .map(|(framework, _)| (self.share(has(framework)), *framework))
            .min();
        let own = own.map(|(_, framework)| {
            let winner = NaiveWinner {
                served: (ObjectKey::new("default", framework), pool.into()),
                counted: self.sum(|_, owner| owner == pool),
                under_guarantee: false,
            };
            (winner, pool.to_owned(), (1, 0))
        });
        let children = self.children(pool).into_iter().filter_map(|child| {
            let quota = self.pools.get(child.as_str());
            let settings = quota.map_or((1, 0), |quota| (quota.weight, quota.priority));
            Some((self.next(&child)?, child, settings))
        });
        let (mut winner, ..) =
            own.into_iter()
                .chain(children)
                .min_by_key(|(winner, name, (weight, priority))| {
                    let share = self.share(winner.counted).per_weight(weight * 1_000);
                    (!winner.under_guarantee, share, -priority, name.clone())
                })?;
        winner.counted[0] = self.subtree(pool)[0];
        winner.under_guarantee |= self.is_under_guarantee(pool);
        Some(winner)
    }

    fn withheld(&self, pool: &str) -> CpuAndMem {
        let lends = self.pools.get(pool).is_some_and(|quota| quota.lends);
        let missing = zip_with(
            self.guarantee(pool),
            self.subtree(pool),
            u32::saturating_sub,
        );
        let below = self
            .children(pool)
            .iter()
            .fold([0, 0], |sum, child| add(sum, self.withheld(child)));
        zip_with(if lends { [0, 0] } else { missing }, below, u32::max)
    }

    /// Returns the capacity withheld from `pool` by the pools in `level` that are not its ancestors.
    fn withheld_in(&self, level: &str, pool: &str) -> CpuAndMem {
        let parents = self_and_ancestors(pool).chain([""]);
        let parents = parents.filter(|parent| level.is_empty() || is_within(parent, level));
        let others = parents.flat_map(|parent| self.children(parent));
        let others = others.filter(|other| !is_within(pool, other));
        others.fold([0, 0], |sum, other| add(sum, self.withheld(&other)))
    }

    /// Whether other guarantees keep `wanted` from `pool`. A request that fits within a guarantee
    /// yields only to the guarantees inside that pool.
    fn is_withheld(&self, pool: &str, free: CpuAndMem, wanted: CpuAndMem) -> bool {
        let covers = |level: &&str| {
            let used = add(self.subtree(level), self.withheld_in(level, pool));
            let mut pairs = self.guarantee(level).into_iter().zip(add(used, wanted));
            self.guarantee(level) != [0, 0] && pairs.all(|(max, has)| max == 0 || has <= max)
        };
        let level = self_and_ancestors(pool).find(covers).unwrap_or("");
        let kept = self.withheld_in(level, pool);
        (0..2).any(|at| kept[at] > 0 && kept[at] + wanted[at] > free[at])
    }
}

fn pool(name: &str, quota: &TestQuota) -> Arc<CachedPool> {
    let kind = stoa_manifests::kinds::ResourcePool::new(
        name,
        stoa_manifests::kinds::ResourcePoolSpec::default(),
    );
    let mut pool = <CachedPool as crate::model::Cacheable>::parse(kind, UnixMillis::EPOCH);
    pool.weight_milli = quota.weight * 1_000;
    pool.priority = quota.priority;
    pool.guarantees = resources(quota.guarantees);
    pool.lends = quota.lends;
    let limits = RESOURCES.into_iter().zip(quota.limits);
    pool.limits = limits
        .map(|(name, max)| (name.to_owned(), max.into()))
        .collect();
    Arc::new(pool)
}

fn charge_target(framework: &str, pool: Option<&str>) -> ChargeTarget {
    ChargeTarget {
        framework: ObjectKey::new("default", framework),
        pool: pool.map(ObjectName::from),
        agent: "n1".into(),
        source: None,
    }
}

fn apply(op: ShareOp, naive: &mut NaiveShares, shares: &mut Shares) {
    match op {
        ShareOp::SetPool(at, quota) => {
            let name = POOLS[at];
            let made = quota.as_ref().map(|quota| pool(name, quota));
            shares.set_pool(&name.into(), made.as_ref());
            match quota {
                Some(quota) => _ = naive.pools.insert(name, quota),
                None => _ = naive.pools.remove(name),
            }
        }
        ShareOp::SetDefaultPool(at, home) => {
            let framework = FRAMEWORKS[at];
            let home = home.map(|home| POOLS[home]);
            let key = ObjectKey::new("default", framework);
            let existed = naive.homes.contains_key(framework);
            shares.set_default_pool(&key, home.map(ObjectName::from).as_ref());
            match home {
                Some(home) => _ = naive.homes.insert(framework, home),
                None => _ = naive.homes.remove(framework),
            }
            if existed && home.is_none() {
                naive.active.retain(|(whose, _)| *whose != framework);
            }
        }
        ShareOp::Charge(framework, named, amount) => {
            let charge = (FRAMEWORKS[framework], named.map(|pool| POOLS[pool]), amount);
            shares.add(&charge_target(charge.0, charge.1), &resources(amount));
            naive.charges.push(charge);
        }
        ShareOp::Release(at) if !naive.charges.is_empty() => {
            let charge = naive.charges.swap_remove(at % naive.charges.len());
            shares.sub(&charge_target(charge.0, charge.1), &resources(charge.2));
        }
        ShareOp::Release(_) => {}
        ShareOp::Activate(framework, pool) => {
            let framework = FRAMEWORKS[framework];
            let pool = POOLS[pool];
            shares.activate(
                &ObjectKey::new("default", framework),
                &pool.into(),
                any_cpus(),
            );
            naive.active.insert((framework, pool));
        }
        ShareOp::Deactivate(framework, pool) => {
            let framework = FRAMEWORKS[framework];
            let pool = POOLS[pool];
            shares.deactivate(&ObjectKey::new("default", framework), &pool.into());
            naive.active.remove(&(framework, pool));
        }
        ShareOp::Resize(total) => {
            shares.set_total(&resources(total));
            naive.total = total;
        }
    }
}

fn compare(naive: &NaiveShares, shares: &Shares) {
    let free = [9, 9];
    let wanted = [6, 7];
    let mut owes = false;
    for pool in POOLS {
        let has = naive.subtree(pool);
        assert_eq!(shares.subtree_allocation(pool), resources(has), "{pool}");
        let kept = naive.withheld_in("", pool);
        let is_withheld = naive.is_withheld(pool, free, wanted);
        let spare = zip_with(zip_with(free, kept, u32::saturating_sub), wanted, u32::min);
        let free = resources(free);
        let wanted = resources(wanted);
        assert_eq!(
            shares.clamp_to_guarantees(pool, &free, &wanted),
            resources(spare),
            "{pool}"
        );
        let withholder = shares.withholder(pool, &free, &wanted);
        assert_eq!(withholder.is_some(), is_withheld, "{pool}");
        if let Some(withholder) = withholder {
            assert!(
                !is_within(pool, &withholder),
                "{withholder} keeps from {pool}"
            );
            let missing = zip_with(
                naive.guarantee(&withholder),
                naive.subtree(&withholder),
                u32::saturating_sub,
            );
            assert_ne!(missing, [0, 0], "{withholder}");
        }
        let promised = naive.guarantee(pool);
        owes |= promised[0] > has[0] || promised[1] > has[1];
        let within = self_and_ancestors(pool).all(|name| {
            let has = add(naive.subtree(name), [1, 0]);
            naive
                .pools
                .get(name)
                .is_none_or(|quota| has[0] <= quota.limits[0])
        });
        assert_eq!(
            shares.within_limits(pool, &resources([1, 0])).is_ok(),
            within,
            "{pool}"
        );
        let capacity = shares.clamp_to_limits(
            &crate::ledger::Ledger::default(),
            pool,
            None,
            &resources([1, 0]),
        );
        assert_eq!(capacity == resources([1, 0]), within, "{pool}");
    }
    assert_eq!(shares.has_unmet_guarantees(), owes);
}

#[test]
fn a_resource_that_leaves_the_cluster_no_longer_orders_frameworks() {
    let mut naive = NaiveShares::default();
    let mut shares = Shares::default();
    for op in [
        ShareOp::Resize([10, 10]),
        ShareOp::Charge(0, Some(0), [0, 2]),
        ShareOp::Charge(1, Some(0), [0, 1]),
        ShareOp::Activate(0, 0),
        ShareOp::Activate(1, 0),
        ShareOp::Resize([10, 0]),
    ] {
        apply(op, &mut naive, &mut shares);
    }
    // Both shares are zero now, so the name decides.
    assert_eq!(
        shares.next(),
        Some((ObjectKey::new("default", "f"), "a".into()))
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn shares_match_the_naive_model(acts in proptest::collection::vec(share_op(), 1..80)) {
        let mut plain = NaiveShares::default();
        let mut shares = Shares::default();
        for act in acts {
            apply(act, &mut plain, &mut shares);
            prop_assert_eq!(shares.next(), plain.next("").map(|winner| winner.served));
        }
        compare(&plain, &shares);
        // Removed frameworks and pools leave no state behind.
        for framework in 0..FRAMEWORKS.len() {
            apply(ShareOp::SetDefaultPool(framework, Some(0)), &mut plain, &mut shares);
            apply(ShareOp::SetDefaultPool(framework, None), &mut plain, &mut shares);
        }
        while !plain.charges.is_empty() {
            apply(ShareOp::Release(0), &mut plain, &mut shares);
        }
        for pool in 0..POOLS.len() {
            apply(ShareOp::SetPool(pool, None), &mut plain, &mut shares);
        }
        prop_assert!(shares.frameworks.is_empty());
        prop_assert!(shares.pools.iter().all(|(name, _)| name.is_empty()));
    }
}

#[test]
fn pool_is_charged_once_pool_and_framework_exist() {
    let cpus = |count| resources([count, 0]);
    let quota = TestQuota {
        weight: 1,
        priority: 0,
        guarantees: [0, 0],
        limits: [9, 9],
        lends: false,
    };
    let framework = ObjectKey::new("default", "f");
    let [a, b] = ["eng.a", "b"].map(ObjectName::from);
    let mut shares = Shares::default();
    shares.add(&charge_target("f", None), &cpus(1));
    shares.add(&charge_target("f", Some("b")), &cpus(2));
    let has = |shares: &Shares| ["eng", "eng.a", "b"].map(|pool| shares.subtree_allocation(pool));
    assert_eq!(has(&shares), [cpus(0), cpus(0), cpus(0)]);
    shares.set_default_pool(&framework, Some(&a));
    shares.set_pool(&b, Some(&pool("b", &quota)));
    assert_eq!(has(&shares), [cpus(0), cpus(0), cpus(2)]);
    shares.set_pool(&a, Some(&pool("eng.a", &quota)));
    assert_eq!(has(&shares), [cpus(1), cpus(1), cpus(2)]);
    assert_eq!(shares.framework_allocation(&framework), cpus(3));
    assert_eq!(
        [&a, &b].map(|pool| shares.allocation_in(&framework, pool)),
        [cpus(1), cpus(2)]
    );
    shares.sub(&charge_target("f", Some("b")), &cpus(2));
    shares.set_pool(&a, None);
    assert_eq!(has(&shares), [cpus(0), cpus(0), cpus(0)]);
    shares.set_pool(&a, Some(&pool("eng.a", &quota)));
    shares.add(&charge_target("f", Some("b")), &cpus(2));
    shares.set_default_pool(&framework, None);
    assert_eq!(has(&shares), [cpus(0), cpus(0), cpus(2)]);
}

#[test]
fn weight_change_reorders_pools_immediately() {
    let mut shares = Shares::default();
    shares.set_total(&resources([10, 10]));
    let quota = |weight| TestQuota {
        weight,
        priority: 0,
        guarantees: [0, 0],
        limits: [10, 10],
        lends: false,
    };
    for (name, framework) in [("a", "f"), ("b", "g")] {
        shares.set_pool(&name.into(), Some(&pool(name, &quota(1))));
        shares.set_default_pool(&ObjectKey::new("default", framework), Some(&name.into()));
        shares.add(&charge_target(framework, None), &resources([4, 0]));
        shares.activate(
            &ObjectKey::new("default", framework),
            &name.into(),
            any_cpus(),
        );
    }
    shares.set_pool(&"b".into(), Some(&pool("b", &quota(3))));
    assert_eq!(&*shares.next().unwrap().1, "b");
    let [a, b] = [("f", "a"), ("g", "b")].map(|(framework, pool)| Contender {
        framework: ObjectKey::new("default", framework),
        pool: pool.into(),
        next: any_cpus(),
    });
    assert_eq!(shares.precedence(&b, &a), Some(Precedence::Share));
    assert_eq!(shares.precedence(&a, &b), None);
}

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
    Resources::new(scalars.map(|(name, n)| (name, sum::milli(n.into()))))
}

fn amounts(most: u32) -> impl Strategy<Value = CpuAndMem> {
    [0..=most, 0..=most]
}

/// A random change, with pool and framework indexes.
#[derive(Clone, Debug)]
enum ShareOp {
    Establish(usize, Option<TestQuota>),
    Settle(usize, Option<usize>),
    Charge(usize, Option<usize>, CpuAndMem),
    /// Releases one of the existing charges.
    Release(usize),
    Activate(usize, usize),
    Unseat(usize, usize),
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

fn act() -> impl Strategy<Value = ShareOp> {
    let (pool, framework) = (0..POOLS.len(), 0..FRAMEWORKS.len());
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
        4 => (pool.clone(), maybe(quota)).prop_map(|(p, q)| ShareOp::Establish(p, q)),
        3 => (framework.clone(), maybe(pool.clone())).prop_map(|(f, p)| ShareOp::Settle(f, p)),
        8 => charge.prop_map(|(f, p, amount)| ShareOp::Charge(f, p, amount)),
        4 => any::<usize>().prop_map(ShareOp::Release),
        6 => (framework.clone(), pool.clone()).prop_map(|(f, p)| ShareOp::Activate(f, p)),
        2 => (framework, pool).prop_map(|(f, p)| ShareOp::Unseat(f, p)),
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

fn add(sum: CpuAndMem, more: CpuAndMem) -> CpuAndMem {
    [sum[0] + more[0], sum[1] + more[1]]
}

fn each(a: CpuAndMem, b: CpuAndMem, pick: impl Fn(u32, u32) -> u32) -> CpuAndMem {
    [pick(a[0], b[0]), pick(a[1], b[1])]
}

impl NaiveShares {
    fn payer(
        &self,
        charge: &(&'static str, Option<&'static str>, CpuAndMem),
    ) -> Option<&'static str> {
        charge.1.or_else(|| self.homes.get(charge.0).copied())
    }

    fn sum(&self, counts: impl Fn(&'static str, &'static str) -> bool) -> CpuAndMem {
        let mut sum = [0, 0];
        for charge in &self.charges {
            if self
                .payer(charge)
                .is_some_and(|pool| counts(charge.0, pool))
            {
                sum = add(sum, charge.2);
            }
        }
        sum
    }

    fn subtree(&self, pool: &str) -> CpuAndMem {
        self.sum(|_, payer| self.pools.contains_key(payer) && is_within(payer, pool))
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
        named.flat_map(lineage).map(str::to_owned).collect()
    }

    fn children(&self, pool: &str) -> Vec<String> {
        let mut names: Vec<String> = self.names().into_iter().collect();
        names.retain(|name| parent_of(name) == Some(pool));
        names
    }

    fn wants(&self, pool: &str) -> bool {
        self.active
            .iter()
            .any(|(_, client)| is_within(client, pool))
    }

    fn is_short(&self, pool: &str) -> bool {
        let (promised, has) = (self.guarantee(pool), self.subtree(pool));
        let mut named = promised.into_iter().zip(has).filter(|(most, _)| *most > 0);
        let less = self.share(has) < self.share(promised);
        promised != [0, 0] && less && named.all(|(most, has)| has < most)
    }

    fn is_first(&self, pool: &str) -> bool {
        let below = self.names();
        let mut below = below.iter().filter(|name| is_within(name, pool));
        below.any(|name| self.wants(name) && self.is_short(name))
    }

    fn next(&self, pool: &str) -> Option<(ObjectKey, ObjectName)> {
        let rank = |child: &String| {
            let quota = self.pools.get(child.as_str());
            let (weight, priority) = quota.map_or((1, 0), |quota| (quota.weight, quota.priority));
            let share = self.share(self.subtree(child)).per_weight(weight * 1_000);
            (!self.is_first(child), share, -priority, child.clone())
        };
        let children = self.children(pool);
        let children = children.iter().filter(|child| self.wants(child));
        let child = children.map(rank).min();
        let own = self.active.iter().filter(|(_, client)| *client == pool);
        let has = |framework: &str| self.sum(|whose, payer| whose == framework && payer == pool);
        let own = own
            .map(|(framework, _)| (self.share(has(framework)), *framework))
            .min();
        let direct = self.share(self.sum(|_, payer| payer == pool));
        match (own, child) {
            (Some((_, own)), child)
                if child
                    .as_ref()
                    .is_none_or(|child| child.0 && direct <= child.1) =>
            {
                Some((ObjectKey::new("default", own), pool.into()))
            }
            (_, Some(child)) => self.next(&child.3),
            (_, None) => None,
        }
    }

    fn kept(&self, pool: &str) -> CpuAndMem {
        let lends = self.pools.get(pool).is_some_and(|quota| quota.lends);
        let missing = each(
            self.guarantee(pool),
            self.subtree(pool),
            u32::saturating_sub,
        );
        let below = self
            .children(pool)
            .iter()
            .fold([0, 0], |sum, child| add(sum, self.kept(child)));
        each(if lends { [0, 0] } else { missing }, below, u32::max)
    }

    /// Returns the capacity withheld from `pool` by pools that are not its ancestors.
    fn kept_from(&self, pool: &str) -> CpuAndMem {
        let levels = lineage(pool).chain([""]);
        let others = levels.flat_map(|level| self.children(level));
        let others = others.filter(|other| !is_within(pool, other));
        others.fold([0, 0], |sum, other| add(sum, self.kept(&other)))
    }

    fn covered(&self, pool: &str) -> CpuAndMem {
        let own = each(self.guarantee(pool), self.subtree(pool), u32::min);
        let below = self
            .children(pool)
            .iter()
            .fold([0, 0], |sum, child| add(sum, self.covered(child)));
        each(own, below, u32::max)
    }

    fn borrowed(&self, pool: &str) -> CpuAndMem {
        let beyond = |name| each(self.subtree(name), self.covered(name), u32::saturating_sub);
        let levels = lineage(pool).map(beyond);
        levels
            .reduce(|a, b| each(a, b, u32::min))
            .unwrap_or_default()
    }
}

fn pool(name: &str, quota: &TestQuota) -> Arc<CachedPool> {
    let kind =
        manifests::kinds::ResourcePool::new(name, manifests::kinds::ResourcePoolSpec::default());
    let mut pool = <CachedPool as crate::model::Cacheable>::parse(kind, 0);
    pool.weight_milli = quota.weight * 1_000;
    pool.priority = quota.priority;
    pool.guarantees = resources(quota.guarantees);
    pool.lends = quota.lends;
    let limits = RESOURCES.into_iter().zip(quota.limits);
    pool.limits = limits
        .map(|(name, most)| (name.to_owned(), most.into()))
        .collect();
    Arc::new(pool)
}

fn place(framework: &str, pool: Option<&str>) -> ChargeTarget {
    ChargeTarget {
        framework: ObjectKey::new("default", framework),
        pool: pool.map(ObjectName::from),
        agent: "n1".into(),
        source: None,
    }
}

fn apply(act: ShareOp, plain: &mut NaiveShares, shares: &mut Shares) {
    match act {
        ShareOp::Establish(at, quota) => {
            let name = POOLS[at];
            let made = quota.as_ref().map(|quota| pool(name, quota));
            shares.set_pool(&name.into(), made.as_ref());
            match quota {
                Some(quota) => _ = plain.pools.insert(name, quota),
                None => _ = plain.pools.remove(name),
            }
        }
        ShareOp::Settle(at, home) => {
            let (framework, home) = (FRAMEWORKS[at], home.map(|home| POOLS[home]));
            let key = ObjectKey::new("default", framework);
            let existed = plain.homes.contains_key(framework);
            shares.set_default_pool(&key, home.map(ObjectName::from).as_ref());
            match home {
                Some(home) => _ = plain.homes.insert(framework, home),
                None => _ = plain.homes.remove(framework),
            }
            if existed && home.is_none() {
                plain.active.retain(|(whose, _)| *whose != framework);
            }
        }
        ShareOp::Charge(framework, named, amount) => {
            let charge = (FRAMEWORKS[framework], named.map(|pool| POOLS[pool]), amount);
            shares.add(&place(charge.0, charge.1), &resources(amount));
            plain.charges.push(charge);
        }
        ShareOp::Release(at) if !plain.charges.is_empty() => {
            let charge = plain.charges.swap_remove(at % plain.charges.len());
            shares.sub(&place(charge.0, charge.1), &resources(charge.2));
        }
        ShareOp::Release(_) => {}
        ShareOp::Activate(framework, pool) => {
            let (framework, pool) = (FRAMEWORKS[framework], POOLS[pool]);
            shares.activate(&ObjectKey::new("default", framework), &pool.into());
            plain.active.insert((framework, pool));
        }
        ShareOp::Unseat(framework, pool) => {
            let (framework, pool) = (FRAMEWORKS[framework], POOLS[pool]);
            shares.deactivate(&ObjectKey::new("default", framework), &pool.into());
            plain.active.remove(&(framework, pool));
        }
        ShareOp::Resize(total) => {
            shares.resize(&resources(total));
            plain.total = total;
        }
    }
}

fn compare(plain: &NaiveShares, shares: &Shares) {
    let (free, wanted) = ([9, 9], [6, 7]);
    let mut owes = false;
    for pool in POOLS {
        let has = plain.subtree(pool);
        assert_eq!(shares.subtree(pool), resources(has), "{pool}");
        let kept = plain.kept_from(pool);
        let spare = each(each(free, kept, u32::saturating_sub), wanted, u32::min);
        let (free, wanted) = (resources(free), resources(wanted));
        assert_eq!(
            shares.spare(pool, &free, &wanted),
            resources(spare),
            "{pool}"
        );
        let keeper = shares.withholder(pool, &free, &wanted);
        assert_eq!(keeper.is_some(), resources(spare) != wanted, "{pool}");
        if let Some(keeper) = keeper {
            assert!(!is_within(pool, &keeper), "{keeper} keeps from {pool}");
            let missing = each(
                plain.guarantee(&keeper),
                plain.subtree(&keeper),
                u32::saturating_sub,
            );
            assert_ne!(missing, [0, 0], "{keeper}");
            assert_eq!(shares.missing(&keeper), resources(missing));
        }
        let owed = lineage(pool).any(|name| plain.is_short(name));
        assert_eq!(shares.is_under_guarantee(pool), owed, "{pool}");
        if plain.pools.contains_key(pool) {
            assert_eq!(
                shares.borrowed(pool),
                resources(plain.borrowed(pool)),
                "{pool}"
            );
        }
        let promised = plain.guarantee(pool);
        owes |= promised[0] > has[0] || promised[1] > has[1];
        let within = lineage(pool).all(|name| {
            let has = add(plain.subtree(name), [1, 0]);
            plain
                .pools
                .get(name)
                .is_none_or(|quota| has[0] <= quota.limits[0])
        });
        assert_eq!(
            shares.within_limits(pool, &resources([1, 0])).is_ok(),
            within,
            "{pool}"
        );
        let capacity = shares.under_limits(
            &crate::ledger::Ledger::default(),
            pool,
            None,
            &resources([1, 0]),
        );
        assert_eq!(capacity == resources([1, 0]), within, "{pool}");
    }
    assert_eq!(shares.has_unmet_guarantees(), owes);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn shares_are_what_a_computation_from_scratch_finds(acts in proptest::collection::vec(act(), 1..80)) {
        let (mut plain, mut shares) = (NaiveShares::default(), Shares::default());
        for act in acts {
            apply(act, &mut plain, &mut shares);
            prop_assert_eq!(shares.next(), plain.next(""));
        }
        compare(&plain, &shares);
        // Removed frameworks and pools leave no state behind.
        for framework in 0..FRAMEWORKS.len() {
            apply(ShareOp::Settle(framework, Some(0)), &mut plain, &mut shares);
            apply(ShareOp::Settle(framework, None), &mut plain, &mut shares);
        }
        while !plain.charges.is_empty() {
            apply(ShareOp::Release(0), &mut plain, &mut shares);
        }
        for pool in 0..POOLS.len() {
            apply(ShareOp::Establish(pool, None), &mut plain, &mut shares);
        }
        prop_assert!(shares.frameworks.is_empty());
        prop_assert!(shares.pools.keys().all(|name| name.is_empty()));
    }
}

#[test]
fn each_pool_is_charged_for_what_was_taken_for_it_once_both_exist() {
    let cpus = |count| resources([count, 0]);
    let quota = TestQuota {
        weight: 1,
        priority: 0,
        guarantees: [0, 0],
        limits: [9, 9],
        lends: false,
    };
    let (framework, [a, b]) = (
        ObjectKey::new("default", "f"),
        ["eng.a", "b"].map(ObjectName::from),
    );
    let mut shares = Shares::default();
    shares.add(&place("f", None), &cpus(1));
    shares.add(&place("f", Some("b")), &cpus(2));
    let has = |shares: &Shares| ["eng", "eng.a", "b"].map(|pool| shares.subtree(pool));
    assert_eq!(has(&shares), [cpus(0), cpus(0), cpus(0)]);
    shares.set_default_pool(&framework, Some(&a));
    shares.set_pool(&b, Some(&pool("b", &quota)));
    assert_eq!(has(&shares), [cpus(0), cpus(0), cpus(2)]);
    shares.set_pool(&a, Some(&pool("eng.a", &quota)));
    assert_eq!(has(&shares), [cpus(1), cpus(1), cpus(2)]);
    assert_eq!(shares.framework(&framework), cpus(3));
    assert_eq!(
        [&a, &b].map(|pool| shares.within(&framework, pool)),
        [cpus(1), cpus(2)]
    );
    shares.sub(&place("f", Some("b")), &cpus(2));
    shares.set_pool(&a, None);
    assert_eq!(has(&shares), [cpus(0), cpus(0), cpus(0)]);
    shares.set_pool(&a, Some(&pool("eng.a", &quota)));
    shares.add(&place("f", Some("b")), &cpus(2));
    shares.set_default_pool(&framework, None);
    assert_eq!(has(&shares), [cpus(0), cpus(0), cpus(2)]);
}

#[test]
fn new_weights_show_at_once_who_has_too_much() {
    let mut shares = Shares::default();
    shares.resize(&resources([10, 10]));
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
        shares.add(&place(framework, None), &resources([4, 0]));
        shares.activate(&ObjectKey::new("default", framework), &name.into());
    }
    shares.set_pool(&"b".into(), Some(&pool("b", &quota(3))));
    assert_eq!(&*shares.next().unwrap().1, "b");
    let turn = shares.position("a");
    assert_eq!(turn.ahead.len(), 1);
    assert_eq!(
        (&*turn.ahead[0].0, turn.pool.1),
        ("b", Ratio::new(2, 5).unwrap())
    );
}

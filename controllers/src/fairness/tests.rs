//! `Shares` against a slow and obvious reckoning from scratch, over random trees and changes.

use proptest::option::of as maybe;
use proptest::prelude::*;

use super::*;
use crate::ledger::is_within;

const POOLS: [&str; 8] = ["a", "a.x", "a.x.p", "a.y", "b", "b.z", "c", "d.e"];
const FRAMEWORKS: [&str; 4] = ["f", "g", "h", "i"];
const RESOURCES: [&str; 2] = ["cpus", "mem"];

type Amounts = [u32; 2];

fn resources(amounts: Amounts) -> Resources {
    let scalars = RESOURCES.into_iter().zip(amounts);
    Resources::new(scalars.map(|(name, n)| (name, sum::milli(n.into()))))
}

fn amounts(most: u32) -> impl Strategy<Value = Amounts> {
    [0..=most, 0..=most]
}

/// A change, with the numbers of its pool and framework.
#[derive(Clone, Debug)]
enum Act {
    Establish(usize, Option<Quota>),
    Settle(usize, Option<usize>),
    Charge(usize, Option<usize>, Amounts),
    /// One of the charges that there are.
    Release(usize),
    Seat(usize, usize),
    Unseat(usize, usize),
    Resize(Amounts),
}

#[derive(Clone, Debug)]
struct Quota {
    weight: u64,
    priority: i32,
    guarantees: Amounts,
    limits: Amounts,
    lends: bool,
}

fn act() -> impl Strategy<Value = Act> {
    let (pool, framework) = (0..POOLS.len(), 0..FRAMEWORKS.len());
    let quota = (1..4_u64, 0..2_i32, amounts(6), amounts(12), any::<bool>());
    let quota = quota.prop_map(|(weight, priority, guarantees, limits, lends)| Quota {
        weight,
        priority,
        guarantees,
        limits,
        lends,
    });
    let charge = (framework.clone(), maybe(pool.clone()), amounts(3));
    prop_oneof![
        4 => (pool.clone(), maybe(quota)).prop_map(|(p, q)| Act::Establish(p, q)),
        3 => (framework.clone(), maybe(pool.clone())).prop_map(|(f, p)| Act::Settle(f, p)),
        8 => charge.prop_map(|(f, p, amount)| Act::Charge(f, p, amount)),
        4 => any::<usize>().prop_map(Act::Release),
        6 => (framework.clone(), pool.clone()).prop_map(|(f, p)| Act::Seat(f, p)),
        2 => (framework, pool).prop_map(|(f, p)| Act::Unseat(f, p)),
        2 => amounts(40).prop_map(Act::Resize),
    ]
}

/// What is so, and nothing that follows from it.
#[derive(Default)]
struct Plain {
    pools: BTreeMap<&'static str, Quota>,
    homes: BTreeMap<&'static str, &'static str>,
    charges: Vec<(&'static str, Option<&'static str>, Amounts)>,
    seats: BTreeSet<(&'static str, &'static str)>,
    total: Amounts,
}

fn add(sum: Amounts, more: Amounts) -> Amounts {
    [sum[0] + more[0], sum[1] + more[1]]
}

fn each(a: Amounts, b: Amounts, pick: impl Fn(u32, u32) -> u32) -> Amounts {
    [pick(a[0], b[0]), pick(a[1], b[1])]
}

impl Plain {
    fn payer(
        &self,
        charge: &(&'static str, Option<&'static str>, Amounts),
    ) -> Option<&'static str> {
        charge.1.or_else(|| self.homes.get(charge.0).copied())
    }

    fn sum(&self, counts: impl Fn(&'static str, &'static str) -> bool) -> Amounts {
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

    fn subtree(&self, pool: &str) -> Amounts {
        self.sum(|_, payer| self.pools.contains_key(payer) && is_within(payer, pool))
    }

    fn share(&self, has: Amounts) -> Ratio {
        let parts = has.into_iter().zip(self.total);
        let parts = parts.filter_map(|(has, all)| Ratio::new(has.into(), all.into()));
        parts.max().unwrap_or(Ratio::ZERO)
    }

    fn guarantee(&self, pool: &str) -> Amounts {
        self.pools
            .get(pool)
            .map_or([0, 0], |quota| quota.guarantees)
    }

    fn names(&self) -> BTreeSet<String> {
        let seats = self.seats.iter().map(|(_, pool)| *pool);
        let named = self.pools.keys().copied().chain(seats);
        named.flat_map(lineage).map(str::to_owned).collect()
    }

    fn children(&self, pool: &str) -> Vec<String> {
        let mut names: Vec<String> = self.names().into_iter().collect();
        names.retain(|name| above(name) == Some(pool));
        names
    }

    fn wants(&self, pool: &str) -> bool {
        self.seats.iter().any(|(_, seat)| is_within(seat, pool))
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

    fn next(&self, pool: &str) -> Option<(Key, Name)> {
        let rank = |child: &String| {
            let quota = self.pools.get(child.as_str());
            let (weight, priority) = quota.map_or((1, 0), |quota| (quota.weight, quota.priority));
            let share = self.share(self.subtree(child)).per_weight(weight * 1_000);
            (!self.is_first(child), share, -priority, child.clone())
        };
        let children = self.children(pool);
        let children = children.iter().filter(|child| self.wants(child));
        let child = children.map(rank).min();
        let own = self.seats.iter().filter(|(_, seat)| *seat == pool);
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
                Some((Key::new("default", own), pool.into()))
            }
            (_, Some(child)) => self.next(&child.3),
            (_, None) => None,
        }
    }

    fn kept(&self, pool: &str) -> Amounts {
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

    /// Kept from `pool` by those that it is not within.
    fn kept_from(&self, pool: &str) -> Amounts {
        let levels = lineage(pool).chain([""]);
        let others = levels.flat_map(|level| self.children(level));
        let others = others.filter(|other| !is_within(pool, other));
        others.fold([0, 0], |sum, other| add(sum, self.kept(&other)))
    }

    fn covered(&self, pool: &str) -> Amounts {
        let own = each(self.guarantee(pool), self.subtree(pool), u32::min);
        let below = self
            .children(pool)
            .iter()
            .fold([0, 0], |sum, child| add(sum, self.covered(child)));
        each(own, below, u32::max)
    }

    fn borrowed(&self, pool: &str) -> Amounts {
        let beyond = |name| each(self.subtree(name), self.covered(name), u32::saturating_sub);
        let levels = lineage(pool).map(beyond);
        levels
            .reduce(|a, b| each(a, b, u32::min))
            .unwrap_or_default()
    }
}

fn pool(name: &str, quota: &Quota) -> Arc<Pool> {
    let kind =
        manifests::kinds::ResourcePool::new(name, manifests::kinds::ResourcePoolSpec::default());
    let mut pool = <Pool as crate::model::Kept>::parse(kind, 0);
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

fn place(framework: &str, pool: Option<&str>) -> Place {
    Place {
        framework: Key::new("default", framework),
        pool: pool.map(Name::from),
        agent: "n1".into(),
        source: None,
    }
}

fn apply(act: Act, plain: &mut Plain, shares: &mut Shares) {
    match act {
        Act::Establish(at, quota) => {
            let name = POOLS[at];
            let made = quota.as_ref().map(|quota| pool(name, quota));
            shares.establish(&name.into(), made.as_ref());
            match quota {
                Some(quota) => _ = plain.pools.insert(name, quota),
                None => _ = plain.pools.remove(name),
            }
        }
        Act::Settle(at, home) => {
            let (framework, home) = (FRAMEWORKS[at], home.map(|home| POOLS[home]));
            let key = Key::new("default", framework);
            let existed = plain.homes.contains_key(framework);
            shares.settle(&key, home.map(Name::from).as_ref());
            match home {
                Some(home) => _ = plain.homes.insert(framework, home),
                None => _ = plain.homes.remove(framework),
            }
            if existed && home.is_none() {
                plain.seats.retain(|(whose, _)| *whose != framework);
            }
        }
        Act::Charge(framework, named, amount) => {
            let charge = (FRAMEWORKS[framework], named.map(|pool| POOLS[pool]), amount);
            shares.add(&place(charge.0, charge.1), &resources(amount));
            plain.charges.push(charge);
        }
        Act::Release(at) if !plain.charges.is_empty() => {
            let charge = plain.charges.swap_remove(at % plain.charges.len());
            shares.sub(&place(charge.0, charge.1), &resources(charge.2));
        }
        Act::Release(_) => {}
        Act::Seat(framework, pool) => {
            let (framework, pool) = (FRAMEWORKS[framework], POOLS[pool]);
            shares.seat(&Key::new("default", framework), &pool.into());
            plain.seats.insert((framework, pool));
        }
        Act::Unseat(framework, pool) => {
            let (framework, pool) = (FRAMEWORKS[framework], POOLS[pool]);
            shares.unseat(&Key::new("default", framework), &pool.into());
            plain.seats.remove(&(framework, pool));
        }
        Act::Resize(total) => {
            shares.resize(&resources(total));
            plain.total = total;
        }
    }
}

fn compare(plain: &Plain, shares: &Shares) {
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
        let keeper = shares.keeper(pool, &free, &wanted);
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
        assert_eq!(shares.is_owed(pool), owed, "{pool}");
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
        let room = shares.under_limits(
            &crate::ledger::Ledger::default(),
            pool,
            None,
            &resources([1, 0]),
        );
        assert_eq!(room == resources([1, 0]), within, "{pool}");
    }
    assert_eq!(shares.owes(), owes);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn shares_are_what_a_reckoning_from_scratch_finds(acts in proptest::collection::vec(act(), 1..80)) {
        let (mut plain, mut shares) = (Plain::default(), Shares::default());
        for act in acts {
            apply(act, &mut plain, &mut shares);
            prop_assert_eq!(shares.next(), plain.next(""));
        }
        compare(&plain, &shares);
        // Whoever is gone leaves nothing behind.
        for framework in 0..FRAMEWORKS.len() {
            apply(Act::Settle(framework, Some(0)), &mut plain, &mut shares);
            apply(Act::Settle(framework, None), &mut plain, &mut shares);
        }
        while !plain.charges.is_empty() {
            apply(Act::Release(0), &mut plain, &mut shares);
        }
        for pool in 0..POOLS.len() {
            apply(Act::Establish(pool, None), &mut plain, &mut shares);
        }
        prop_assert!(shares.frameworks.is_empty());
        prop_assert!(shares.pools.keys().all(|name| name.is_empty()));
    }
}

#[test]
fn each_pool_is_charged_for_what_was_taken_for_it_once_both_exist() {
    let cpus = |count| resources([count, 0]);
    let quota = Quota {
        weight: 1,
        priority: 0,
        guarantees: [0, 0],
        limits: [9, 9],
        lends: false,
    };
    let (framework, [a, b]) = (Key::new("default", "f"), ["eng.a", "b"].map(Name::from));
    let mut shares = Shares::default();
    shares.add(&place("f", None), &cpus(1));
    shares.add(&place("f", Some("b")), &cpus(2));
    let has = |shares: &Shares| ["eng", "eng.a", "b"].map(|pool| shares.subtree(pool));
    assert_eq!(has(&shares), [cpus(0), cpus(0), cpus(0)]);
    shares.settle(&framework, Some(&a));
    shares.establish(&b, Some(&pool("b", &quota)));
    assert_eq!(has(&shares), [cpus(0), cpus(0), cpus(2)]);
    shares.establish(&a, Some(&pool("eng.a", &quota)));
    assert_eq!(has(&shares), [cpus(1), cpus(1), cpus(2)]);
    assert_eq!(shares.framework(&framework), cpus(3));
    assert_eq!(
        [&a, &b].map(|pool| shares.within(&framework, pool)),
        [cpus(1), cpus(2)]
    );
    shares.sub(&place("f", Some("b")), &cpus(2));
    shares.establish(&a, None);
    assert_eq!(has(&shares), [cpus(0), cpus(0), cpus(0)]);
    shares.establish(&a, Some(&pool("eng.a", &quota)));
    shares.add(&place("f", Some("b")), &cpus(2));
    shares.settle(&framework, None);
    assert_eq!(has(&shares), [cpus(0), cpus(0), cpus(2)]);
}

#[test]
fn new_weights_show_at_once_who_has_too_much() {
    let mut shares = Shares::default();
    shares.resize(&resources([10, 10]));
    let quota = |weight| Quota {
        weight,
        priority: 0,
        guarantees: [0, 0],
        limits: [10, 10],
        lends: false,
    };
    for (name, framework) in [("a", "f"), ("b", "g")] {
        shares.establish(&name.into(), Some(&pool(name, &quota(1))));
        shares.settle(&Key::new("default", framework), Some(&name.into()));
        shares.add(&place(framework, None), &resources([4, 0]));
        shares.seat(&Key::new("default", framework), &name.into());
    }
    assert!(!shares.overserved("a") && !shares.overserved("b"));
    shares.establish(&"b".into(), Some(&pool("b", &quota(3))));
    assert!(shares.overserved("a") && !shares.overserved("b"));
    assert_eq!(&*shares.next().unwrap().1, "b");
    let turn = shares.turn("a");
    assert_eq!(turn.ahead.len(), 1);
    assert_eq!(
        (&*turn.ahead[0].0, turn.who.1),
        ("b", Ratio::new(2, 5).unwrap())
    );
}

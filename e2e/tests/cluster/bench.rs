//! Checks that the benchmarks run. Their targets are not enforced on a shared host.

use e2e::bench::allocator::{self, BindingRound};
use e2e::bench::api::{self, ApiBenchPart};
use e2e::{bench, host};

#[test]
fn the_benchmark_measures_a_small_cluster() {
    host::run_exclusive(async || {
        let options = bench::Options {
            replicas: 3,
            agents: 1,
            backlog: 40,
            singles: 10,
            kills: 1,
        };
        let measurements = bench::run(&options).await?;
        for measurement in &measurements {
            println!("{measurement}");
            assert!(measurement.value > 0.0, "{measurement}");
        }
        assert_eq!(measurements.len(), 12);
        Ok(())
    });
}

#[test]
fn the_benchmark_of_the_api_measures_every_part() {
    host::run_exclusive(async || {
        let options = api::Options {
            parts: vec![
                ApiBenchPart::Limits,
                ApiBenchPart::Objects,
                ApiBenchPart::Fan,
                ApiBenchPart::Agents,
            ],
            objects: 110,
            requests: 100,
            lists: 1,
            fans: [(3, 20), (5, 10)],
            agents: 6,
            agent_connections: vec![6, 2],
            updates_per_s: 50,
            agents_s: 1,
            limit_rounds: 10,
            ..api::Options::default()
        };
        let mut measurements = api::limits(&options).await?;
        measurements.extend(api::measure(&options, 3, &mut |line| println!("{line}")).await?);
        let rows = api::rows(&[api::ApiResults::new(), measurements], &Default::default());
        for row in &rows {
            println!("{row}");
            assert!(row.ours[1].is_some(), "{row}");
        }
        assert_eq!(rows.len(), 39);
        Ok(())
    });
}

#[test]
fn the_benchmark_of_the_allocator_measures_both_parts() {
    host::run_exclusive(async || {
        let options = allocator::Options {
            agents: 60,
            frameworks: vec![4, 20],
            pools: 12,
            changes: 5,
            waiting: 100,
            rounds: vec![BindingRound::new(4, 30)],
            singles: 3,
            replicas: 3,
            ..allocator::Options::default()
        };
        let measurements = allocator::run(&options, &mut |line| println!("{line}")).await?;
        for measurement in &measurements {
            println!("{measurement}");
            assert!(measurement.value.is_finite(), "{measurement}");
        }
        let value = |name: &str| {
            let measurement = measurements
                .iter()
                .find(|measurement| measurement.name == name);
            measurement
                .unwrap_or_else(|| panic!("no measurement {name}"))
                .value
        };
        assert!(value("4 frameworks: cold cycle, 60 agents") > 0.0);
        assert!(value("4x30: bound") > 0.0);
        assert!(value("4x30: create to bound, p99") > 0.0);
        Ok(())
    });
}

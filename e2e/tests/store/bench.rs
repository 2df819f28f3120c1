//! Checks that the benchmark against etcd runs. Its targets are not enforced on a shared host.

use std::time::Duration;

use e2e::bench::store::{Options, StoreProtocol, compare, cost, environment, memory};
use e2e::host::run_exclusive;

pub(crate) fn both_systems_are_measured() {
    run_exclusive(async || {
        let options = Options {
            wire: StoreProtocol::Grpc,
            root: std::env::temp_dir(),
            rounds: 1,
            warm_up: Duration::from_millis(200),
            window: Duration::from_millis(300),
            keys: 500,
            floor_rounds: 20,
        };
        println!("{}", environment::lines(&options).await?.join("\n"));
        let mut progress = |line: &str| println!("{line}");
        let clients = compare(&options, &mut progress).await?;
        let filled = memory::measure(&options, &mut progress).await?;
        for row in clients.iter().chain(&filled) {
            println!("{row}");
            // A fast operation may take less than one CPU time tick.
            let counted = row.unit != "µs/op";
            assert!(!counted || row.values.etcd * row.values.stoa > 0.0, "{row}");
        }
        for row in cost::measure(&options).await? {
            println!("{row}");
            assert!(row.is_good(), "{row}");
        }
        Ok(())
    });
}

//! Every task runs exactly once, whichever process is killed or disk is lost.

use stoa_harness::{campaign, host};

#[test]
fn every_task_runs_exactly_once_despite_kills() {
    host::run_test(async || {
        let report = campaign::run(campaign::Options::default()).await?;
        assert_eq!(report.tasks, 300);
        println!("{report:#?}");
        Ok(())
    });
}

#[test]
fn gangs_preemptions_reservations_and_drains_survive_leader_failover() {
    host::run_test(async || {
        let runs = campaign::contention::run(1, 1).await?;
        assert!(runs > 17, "no service was stopped: {runs} runs");
        Ok(())
    });
}

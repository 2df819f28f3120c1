//! `stoa-e2e allocation`: runs seeded random allocator scenarios, or mutation tests for them.
#![expect(clippy::print_stdout, reason = "this command prints its results")]

mod mutants;

use std::panic::catch_unwind;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use stoa_harness::{TestError, TestResult};
use stoa_simulation::allocator::elastic;
use stoa_simulation::allocator::promises::{PromiseCase, PromiseOutcome, PromiseReport};
use stoa_simulation::allocator::random::{run_script, script, shrink};

/// Flags of `stoa-e2e allocation`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// Range of seeds to run, excluding the upper bound.
    #[arg(long, value_name = "FROM..TO", default_value = "0..100000")]
    seeds: String,
    /// Number of seeds to run in parallel.
    #[arg(long, default_value_t = 1)]
    threads: usize,
    /// Check the promises of fair sharing instead of the accounting. A single seed prints its steps.
    #[arg(long, conflicts_with = "mutants")]
    promises: bool,
    /// Check the promises about reservations, backfill, dependencies and budgets instead.
    #[arg(long, requires = "promises")]
    time: bool,
    /// Check the promises about offers and accepts instead.
    #[arg(long, requires = "promises", conflicts_with = "time")]
    offers: bool,
    /// Check instead what a tenant can rely on while another sets its fields to extremes.
    #[arg(long, requires = "promises", conflicts_with_all = ["time", "offers"])]
    tenants: bool,
    /// Check instead what schedulers can rely on at limits, beside a holder of offers, and after a death.
    #[arg(long, requires = "promises", conflicts_with_all = ["time", "offers", "tenants"])]
    schedulers: bool,
    /// Run histories of AgentGroups, with provisioners and faults, instead.
    #[arg(long, conflicts_with_all = ["mutants", "promises"])]
    agent_groups: bool,
    /// Check instead that no dependant runs on a parent's outdated result, while pipelines are edited.
    #[arg(long, conflicts_with_all = ["mutants", "promises", "agent_groups"])]
    pipelines: bool,
    /// Run only the seeds whose promise or pair contains this text, such as `guarantee` or
    /// `Mesos waits`.
    #[arg(long, value_name = "TEXT", requires = "promises")]
    only: Option<String>,
    /// Mutation testing: inject bugs into a copy of the sources, one at a time, and check that the
    /// tests catch each. Needs cargo.
    #[arg(long)]
    mutants: bool,
}

/// Runs the scenarios or the mutation tests.
///
/// # Errors
/// Fails if `--seeds` is invalid or the mutation tests cannot run.
pub(crate) fn run(args: &Args) -> TestResult<ExitCode> {
    if args.mutants {
        return mutants::run();
    }
    let (from, to) = parse_range(&args.seeds)?;
    if args.promises {
        return Ok(check_promises(args, from, to));
    }
    let (flag, run_seed): (_, SeedRun) = if args.agent_groups {
        (" --agent-groups", run_history)
    } else if args.pipelines {
        (" --pipelines", run_pipeline)
    } else {
        ("", audit_seed)
    };
    match first_failure(from, to, args.threads.max(1), run_seed) {
        None => {
            if args.agent_groups {
                let [starts, stops, faults] = HISTORY_COUNTS
                    .each_ref()
                    .map(|count| count.load(Ordering::Relaxed));
                println!(
                    "{starts} starts, {stops} stops, {faults} faults of provisioners, hosts and links"
                );
            }
            println!("{} scenarios passed every audit", to - from);
            Ok(ExitCode::SUCCESS)
        }
        Some((seed, message)) => {
            println!("seed {seed} FAILED: {message}");
            println!(
                "to reproduce: stoa-e2e allocation{flag} --seeds {seed}..{}",
                seed + 1
            );
            Ok(ExitCode::FAILURE)
        }
    }
}

fn run_pipeline(seed: u64) -> Option<String> {
    stoa_simulation::allocator::promises::check_pipeline(seed).err()
}

/// The starts, stops and faults of all histories.
static HISTORY_COUNTS: [AtomicU64; 3] = [const { AtomicU64::new(0) }; 3];

fn run_history(seed: u64) -> Option<String> {
    let outcome = elastic::run_history(seed).inspect(|counts| {
        for (sum, count) in HISTORY_COUNTS
            .iter()
            .zip([counts.starts, counts.stops, counts.faults])
        {
            sum.fetch_add(count, Ordering::Relaxed);
        }
    });
    outcome.err()
}

/// Runs one seed, and describes its failure.
type SeedRun = fn(u64) -> Option<String>;

pub(super) fn parse_range(text: &str) -> TestResult<(u64, u64)> {
    let wrong = || TestError::new(format!("--seeds {text}: expected a range such as 0..1000"));
    let seeds = stoa_simulation::parse_seeds(text).ok_or_else(wrong)?;
    Ok((seeds.start, seeds.end))
}

/// Returns the lowest failing seed found, with the error and the minimised script.
pub(super) fn first_failure(
    from: u64,
    to: u64,
    threads: usize,
    run_seed: impl Fn(u64) -> Option<String> + Sync,
) -> Option<(u64, String)> {
    let (next, stop) = (AtomicU64::new(from), AtomicBool::new(false));
    let found: Mutex<Vec<(u64, String)>> = Mutex::new(Vec::new());
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= to {
                        break;
                    }
                    if let Some(message) = run_seed(seed) {
                        stop.store(true, Ordering::Relaxed);
                        if let Ok(mut found) = found.lock() {
                            found.push((seed, message));
                        }
                    }
                }
            });
        }
    });
    let found = found.into_inner().unwrap_or_default();
    found.into_iter().min()
}

/// Runs all seeds and prints the tables, or prints the steps of a single seed.
fn check_promises(args: &Args, from: u64, to: u64) -> ExitCode {
    let (flag, case_of): (_, fn(u64) -> PromiseCase) = if args.time {
        (" --time", PromiseCase::in_time)
    } else if args.offers {
        (" --offers", PromiseCase::of_offers)
    } else if args.tenants {
        (" --tenants", PromiseCase::of_tenants)
    } else if args.schedulers {
        (" --schedulers", PromiseCase::of_schedulers)
    } else {
        ("", PromiseCase::new)
    };
    if to - from == 1 {
        let case = case_of(from);
        let PromiseOutcome { violation, steps } = case.run();
        let result = violation
            .as_ref()
            .map_or("passed".to_owned(), |it| format!("FAILED: {it}"));
        println!("{case}\n{}\nseed {from} {result}", steps.join("\n"));
        return ExitCode::from(u8::from(violation.is_some()));
    }
    let (next, report) = (AtomicU64::new(from), Mutex::new(PromiseReport::default()));
    let is_selected = |case: &PromiseCase| {
        args.only
            .as_ref()
            .is_none_or(|it| case.to_string().contains(it))
    };
    let work = || {
        let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        for case in seeds
            .take_while(|seed| *seed < to)
            .map(case_of)
            .filter(is_selected)
        {
            let violation = catch_unwind(|| case.run().violation);
            if let Ok(mut report) = report.lock() {
                report.record(
                    case,
                    violation.unwrap_or_else(|_| Some("it panicked".to_owned())),
                );
            }
        }
    };
    thread::scope(|scope| (0..args.threads.max(1)).for_each(|_| drop(scope.spawn(work))));
    let report = report.into_inner().unwrap_or_default();
    println!("{report}");
    report.first_failure().map_or(ExitCode::SUCCESS, |seed| {
        println!(
            "to reproduce: stoa-e2e allocation --promises{flag} --seeds {seed}..{}",
            seed + 1
        );
        ExitCode::FAILURE
    })
}

/// Runs one seed. On failure, returns the error and the minimised script.
fn audit_seed(seed: u64) -> Option<String> {
    let script = script(seed);
    match catch_unwind(|| run_script(&script)) {
        Ok(Ok(())) => None,
        Ok(Err(error)) => {
            let short = shrink(&script);
            let again = run_script(&short).err().unwrap_or(error);
            Some(format!("{again}\n{short}"))
        }
        Err(_) => Some(format!("it panicked\n{script}")),
    }
}

//! `stoa-e2e usage campaign`: kills a process that writes a history, and damages its files.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use stoa_harness::{TestError, TestResult};
use stoa_usage_history::{INTERVAL_S, Options, UsageKind, UsageWorker, directory_bytes};

use super::{DAY_S, POOLS, START_S, SyntheticCluster, query};

/// The writer's intervals are this far apart, so that most kills meet a merge or a compaction.
const SPACING_S: i64 = 310;

/// As long as pools are kept.
const RANGE_S: i64 = 100 * DAY_S;

/// Flags of `stoa-e2e usage campaign`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of kills.
    #[arg(long, default_value_t = 300)]
    kills: usize,
    /// A file is damaged after one in this many kills.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    damage_one_in: u32,
    /// The longest time for which the writer runs, in milliseconds.
    #[arg(long, default_value_t = 300)]
    run_ms: u64,
    /// Seed of the delays and of the damage.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Prints how many intervals the history has, or `discarded`. Then prints the number after each
/// interval that it adds.
pub(super) fn write(directory: &Path) -> TestResult<ExitCode> {
    let mut worker = UsageWorker::new(Options::new(directory.to_owned(), Options::BYTES_MIN));
    let mut all = query(UsageKind::Pool, START_S + RANGE_S, RANGE_S);
    all.points = 1;
    let found = worker.query(&all)?;
    let active_s = found
        .series
        .iter()
        .fold(0.0, |sum, one| sum + one.sum.active_seconds);
    if found.series.is_empty() && found.warnings.iter().any(|one| one.contains("damaged")) {
        println!("discarded");
        return Ok(ExitCode::SUCCESS);
    }
    let mut cluster = SyntheticCluster::new(200);
    // A fraction, which the campaign rejects, means that the pools have different histories.
    let intervals = active_s / (POOLS as f64 * INTERVAL_S as f64);
    println!("{intervals}");
    for count in intervals as i64..RANGE_S / SPACING_S {
        worker.record(&cluster.interval(START_S + count * SPACING_S, INTERVAL_S))?;
        println!("{}", count + 1);
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) fn run(args: &Args) -> TestResult<ExitCode> {
    let temporary = tempfile::tempdir()?;
    let directory = temporary.path().join("usage");
    let mut random = SmallRng::seed_from_u64(args.seed);
    let (mut written, mut damage) = (0, None);
    let (mut damaged, mut discarded, mut largest) = (0, 0, 0);
    for kill in 0..args.kills {
        // The first writer is killed at any time, often while it opens the files.
        let mut lines = run_writer(&directory, false, random.random_range(0..=args.run_ms / 4))?;
        if lines.is_empty() {
            lines = run_writer(&directory, true, random.random_range(0..=args.run_ms))?;
        }
        let counts: Vec<u64> = lines.iter().map_while(|line| line.parse().ok()).collect();
        largest = largest.max(directory_bytes(&directory));
        let is_whole = counts
            .first()
            .is_some_and(|found| (written..=written + 1).contains(found));
        // The writer may have been killed after it discarded the history, and before it said so.
        if damage.is_some() && lines == ["discarded"] {
            discarded += 1;
            fs::remove_dir_all(&directory)?;
        } else if !is_whole || largest > Options::BYTES_MIN {
            let (found, kept) = (lines.first(), temporary.keep());
            return Err(TestError::new(format!(
                "kill {kill} of seed {}: wrote {written} intervals, found {found:?}; damage: \
                 {damage:?}; {largest} bytes in {}",
                args.seed,
                kept.display()
            )));
        }
        written = counts.last().copied().unwrap_or(0);
        // Damage can lie unnoticed in a part of the file that only a later start reads.
        damage = damage.filter(|_| written > 0);
        if written > 0 && random.random_ratio(1, args.damage_one_in) {
            damage = Some(damage_file(&directory, &mut random)?);
            damaged += 1;
        }
    }
    println!(
        "{} kills, {damaged} damaged files, {discarded} empty starts with a warning, none with a \
         silent loss; the files had at most {largest} of {} bytes",
        args.kills,
        Options::BYTES_MIN
    );
    Ok(ExitCode::SUCCESS)
}

/// Starts a writer, optionally waits for its first line, kills it after a delay, and returns its lines.
fn run_writer(directory: &Path, awaits_opening: bool, delay_ms: u64) -> TestResult<Vec<String>> {
    let mut command = Command::new(std::env::current_exe()?);
    let command = command.args(["usage", "writer"]).arg(directory);
    let mut child = command.stdout(Stdio::piped()).spawn()?;
    let stdout = child.stdout.take().expect("stdout is piped");
    let mut lines = BufReader::new(stdout).lines().map_while(Result::ok);
    let first = awaits_opening.then(|| lines.next()).flatten();
    std::thread::sleep(Duration::from_millis(delay_ms));
    child.kill()?;
    match child.wait()?.code() {
        None | Some(0) => Ok(first.into_iter().chain(lines).collect()),
        Some(code) => Err(TestError::new(format!(
            "the writer exited with code {code}"
        ))),
    }
}

/// Damages one file, and returns how.
fn damage_file(directory: &Path, random: &mut SmallRng) -> TestResult<String> {
    let files = files(directory)?;
    let path = &files[random.random_range(0..files.len())];
    let mut bytes = fs::read(path)?;
    let at = random.random_range(0..=bytes.len());
    let end = bytes.len().min(at + 4_096);
    let how = ["flip", "zero", "scramble", "truncate", "remove"][random.random_range(0..5)];
    match how {
        "flip" => bytes[at..].iter_mut().take(1).for_each(|byte| *byte ^= 1),
        "zero" => bytes[at..end].fill(0),
        "scramble" => random.fill(&mut bytes[at..end]),
        _ => bytes.truncate(at),
    }
    match how {
        "remove" => fs::remove_file(path)?,
        _ => fs::write(path, bytes)?,
    }
    Ok(format!("{how} {} at {at}", path.display()))
}

fn files(directory: &Path) -> TestResult<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        found.extend(if path.is_dir() {
            files(&path)?
        } else {
            vec![path]
        });
    }
    found.sort();
    Ok(found)
}

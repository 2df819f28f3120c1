//! The history on real files. `stoa-e2e usage campaign` kills it and damages them at random.

use std::fs;

use tempfile::TempDir;

use super::database::UsageDatabase;
use crate::catalog::UsageCatalog;
use crate::head::UsageHead;
use crate::{
    Options, UsageHistory, UsageInterval, UsageKind, UsageQuery, UsageSample, UsageScope,
    UsageSubject, UsageWorker, directory_bytes,
};

const DAY: i64 = 86_400;
const START: i64 = 20_000 * DAY;

fn options(dir: &TempDir) -> Options {
    Options {
        is_durable: false,
        ..Options::new(dir.path().join("usage"), Options::BYTES_MIN)
    }
}

/// An interval in which the pool `p` and each task use one core.
fn interval(start_s: i64, tasks: &[UsageSubject]) -> UsageInterval {
    let sample = UsageSample::from_columns([10.0, 0.0, 10.0, 10.0, 20.0, 0.0, 0.0, 0.0]);
    let replica = UsageSubject::named(UsageKind::Replica, "");
    let subjects = [replica, UsageSubject::named(UsageKind::Pool, "p")].into_iter();
    let samples = subjects
        .chain(tasks.iter().cloned())
        .map(|one| (one, sample));
    UsageInterval {
        start_s,
        samples: samples.collect(),
    }
}

fn record(worker: &mut UsageWorker, times: impl IntoIterator<Item = i64>) {
    let task = [UsageSubject::task(("ns", "n1"), "t", "u1")];
    for at_s in times {
        worker.record(&interval(START + at_s, &task)).unwrap();
    }
}

fn query(kind: UsageKind, since_s: i64, now_s: i64) -> UsageQuery {
    UsageQuery {
        scope: UsageScope::new(kind, None, None),
        now_s: START + now_s,
        since_s: START + since_s,
        until_s: START + now_s,
        points: i64::MAX,
        limit: usize::MAX,
        resume: String::new(),
    }
}

fn pool(worker: &mut UsageWorker, since_s: i64, now_s: i64) -> UsageHistory {
    worker
        .query(&query(UsageKind::Pool, since_s, now_s))
        .unwrap()
}

fn core_seconds(history: &UsageHistory) -> f64 {
    history
        .series
        .iter()
        .map(|one| one.sum.totals.cpu_used)
        .sum()
}

/// Copies the files as they are, like a kill. sled releases its lock only some time after a drop.
fn snapshot(dir: &TempDir) -> TempDir {
    let copy = TempDir::new().unwrap();
    let (from, to) = (options(dir).directory, options(&copy).directory);
    fs::create_dir_all(to.join("db-0/blobs")).unwrap();
    let files = [&from, &from.join("db-0")].map(|dir| fs::read_dir(dir).unwrap());
    for path in files
        .into_iter()
        .flatten()
        .map(|entry| entry.unwrap().path())
    {
        if path.is_file() {
            fs::copy(&path, to.join(path.strip_prefix(&from).unwrap())).unwrap();
        }
    }
    copy
}

#[test]
fn every_tier_has_the_same_integral_also_after_a_restart() {
    let dir = TempDir::new().unwrap();
    let mut worker = UsageWorker::new(options(&dir));
    // 25 minutes across midnight, so that there are merged and unmerged segments, and a head.
    record(&mut worker, (DAY - 700..DAY + 800).step_by(10));
    let copy = snapshot(&dir);
    for mut worker in [worker, UsageWorker::new(options(&copy))] {
        for (since_s, step_s) in [(DAY - 1_000, 10), (DAY - 7_200, 60), (-DAY, 600)] {
            let history = pool(&mut worker, since_s, DAY + 800);
            assert_eq!((history.step, core_seconds(&history)), (step_s, 1_500.0));
            let points = &history.series[0].points;
            assert_eq!(
                (points.cpu_used[0], points.cpu_used.last()),
                (None, Some(&Some(1.0)))
            );
            assert_eq!(history.warnings, [""; 0]);
        }
        assert_eq!(pool(&mut worker, DAY - 2_200, DAY + 800).coverage, 0.5);
        let before = UsageQuery {
            until_s: START + DAY + 5,
            ..query(UsageKind::Pool, -DAY, DAY + 800)
        };
        assert_eq!(core_seconds(&worker.query(&before).unwrap()), 700.0);
    }
}

#[test]
fn a_clock_that_jumps_loses_nothing_and_gives_no_spike() {
    let dir = TempDir::new().unwrap();
    let mut worker = UsageWorker::new(options(&dir));
    record(&mut worker, [0, 10, 400 * DAY, 20, 10, 20, 30]);
    let history = pool(&mut worker, 0, 40);
    assert_eq!((core_seconds(&history), history.coverage), (60.0, 1.0));
    assert_eq!(history.series[0].points.cpu_used, [Some(1.0); 4]);
}

#[test]
fn tasks_expire_after_a_month_and_pools_later() {
    let dir = TempDir::new().unwrap();
    let mut worker = UsageWorker::new(options(&dir));
    record(&mut worker, (0..=40).map(|day| day * DAY));
    let now_s = 40 * DAY + 10;
    let tasks = worker.query(&query(UsageKind::Task, 0, now_s)).unwrap();
    assert_eq!(
        (
            core_seconds(&tasks),
            core_seconds(&pool(&mut worker, 0, now_s))
        ),
        (330.0, 410.0)
    );
}

#[test]
fn a_scope_has_one_incarnation_of_a_namespace_and_pages_have_each_series_once() {
    let dir = TempDir::new().unwrap();
    let mut worker = UsageWorker::new(options(&dir));
    let tasks = [
        ("n0", "t", "a"),
        ("n1", "t", "b"),
        ("n1", "t", "c"),
        ("n1", "t2", "d"),
    ];
    let tasks = tasks.map(|(owner, name, uid)| UsageSubject::task(("ns", owner), name, uid));
    for at_s in [590, 600] {
        worker.record(&interval(START + at_s, &tasks)).unwrap();
    }
    let mut uids = |name, resume: &str| {
        let mut query = UsageQuery {
            scope: UsageScope::new(UsageKind::Task, Some(("ns", "n1")), name),
            limit: 2,
            resume: resume.to_owned(),
            ..query(UsageKind::Task, 0, 610)
        };
        let mut uids = String::new();
        loop {
            let page = worker.query(&query).unwrap();
            assert_eq!(core_seconds(&page), 20.0 * page.series.len() as f64);
            uids.extend(page.series.into_iter().filter_map(|one| one.uid));
            let Some(resume) = page.resume else {
                return uids;
            };
            query.resume = resume;
        }
    };
    assert_eq!([uids(None, ""), uids(Some("t"), "")], ["bcd", "bc"]);
    assert_eq!(
        uids(None, "ns\0n0\0"),
        "bcd",
        "a forged token stays in the scope"
    );
}

#[test]
fn a_named_pool_includes_its_descendants() {
    let dir = TempDir::new().unwrap();
    let mut worker = UsageWorker::new(options(&dir));
    let others = ["p.a", "p.a.b", "p2"].map(|name| UsageSubject::named(UsageKind::Pool, name));
    worker.record(&interval(START, &others)).unwrap();
    let mut named = query(UsageKind::Pool, 0, 10);
    named.scope = UsageScope::new(UsageKind::Pool, None, Some("p"));
    assert_eq!(
        worker.query(&named).unwrap().series[0].points.cpu_used,
        [Some(3.0)]
    );
    assert_eq!(core_seconds(&pool(&mut worker, 0, 10)), 40.0);
}

#[test]
fn the_size_limit_drops_tasks_and_keeps_pools() {
    let dir = TempDir::new().unwrap();
    let mut worker = UsageWorker::new(options(&dir));
    for round in 0..12 {
        let name = |task| format!("{round}-{task}-{}", "x".repeat(4_000));
        let tasks = (0..100).map(|task| UsageSubject::task(("ns", "n1"), &name(task), "u"));
        worker
            .record(&interval(START + round * 600, &tasks.collect::<Vec<_>>()))
            .unwrap();
        assert!(directory_bytes(dir.path()) <= Options::BYTES_MIN);
    }
    assert!(
        !options(&dir).directory.join("db-0").exists(),
        "it was compacted"
    );
    let history = pool(&mut worker, 0, 7_200);
    assert_eq!(core_seconds(&history), 120.0);
    assert!(history.warnings[0].contains("--usage-history-bytes"));
}

#[test]
fn an_end_between_two_samples_is_reported() {
    let dir = TempDir::new().unwrap();
    let mut worker = UsageWorker::new(options(&dir));
    record(&mut worker, [0, 10, 20]);
    for (until_s, warnings) in [(10, 0), (15, 1), (35, 0)] {
        let mut wanted = query(UsageKind::Pool, 0, 35);
        wanted.until_s = START + until_s;
        let history = worker.query(&wanted).unwrap();
        assert_eq!(history.warnings.len(), warnings, "{until_s}");
    }
}

#[test]
fn a_damaged_history_starts_empty_and_says_so() {
    let dir = TempDir::new().unwrap();
    let mut worker = UsageWorker::new(options(&dir));
    record(&mut worker, [0, 10, 600]);
    type Damage = fn(&mut Vec<u8>);
    let damages: [(&str, Damage); 6] = [
        ("catalog", |bytes| bytes[20] ^= 1),
        ("catalog", Vec::clear),
        ("db-0/db", Vec::clear),
        ("db-0/db", |bytes| bytes[200] ^= 1),
        ("db-0/conf", |bytes| bytes.fill(b'x')),
        ("opening", |bytes| bytes.extend(b"...")),
    ];
    for (file, damage) in damages {
        let copy = snapshot(&dir);
        let path = options(&copy).directory.join(file);
        let mut bytes = fs::read(&path).unwrap_or_default();
        damage(&mut bytes);
        fs::write(path, bytes).unwrap();
        let mut worker = UsageWorker::new(options(&copy));
        record(&mut worker, [610]);
        let history = pool(&mut worker, 0, 620);
        assert_eq!(core_seconds(&history), 10.0, "{file}");
        assert!(history.warnings[0].contains("damaged"), "{file}");
    }
}

#[test]
fn files_that_cannot_be_written_are_retried_and_not_discarded() {
    let dir = TempDir::new().unwrap();
    let mut first = UsageWorker::new(options(&dir));
    record(&mut first, [0]);
    let copy = snapshot(&dir);
    let obstacle = options(&copy).directory.join("opening");
    fs::create_dir(&obstacle).unwrap();
    let mut worker = UsageWorker::new(options(&copy));
    assert!(worker.record(&interval(START + 10, &[])).is_err());
    fs::remove_dir(obstacle).unwrap();
    record(&mut worker, [70]);
    let history = pool(&mut worker, 0, 80);
    assert_eq!((core_seconds(&history), history.coverage), (20.0, 0.25));
}

#[test]
fn a_cluster_without_agents_has_no_files() {
    let dir = TempDir::new().unwrap();
    let mut worker = UsageWorker::new(options(&dir));
    let mut idle = interval(START, &[]);
    idle.samples.truncate(1);
    worker.record(&idle).unwrap();
    assert_eq!(pool(&mut worker, 0, 60).series, []);
    assert!(!options(&dir).directory.exists());
}

/// Tasks of three namespaces, in the order of their keys. Their names have lengths up to a pack's.
fn many_tasks() -> Vec<UsageSubject> {
    let task = |number: usize| {
        let name = format!(
            "{number:03}{}",
            "x".repeat(number.pow(3) % 1_200 / (number % 9 + 1))
        );
        UsageSubject::task((&format!("ns{}", number / 50), "n"), &name, "u")
    };
    (0..150).map(task).collect()
}

#[test]
fn packed_series_are_found_by_scope_and_page_in_every_tier_after_a_restart() {
    let dir = TempDir::new().unwrap();
    let mut worker = UsageWorker::new(options(&dir));
    let tasks = many_tasks();
    for at_s in [DAY - 610, DAY - 10, DAY] {
        worker.record(&interval(START + at_s, &tasks)).unwrap();
    }
    let copy = snapshot(&dir);
    let mut worker = UsageWorker::new(options(&copy));
    for since_s in [DAY - 1_000, DAY - 7_200, -DAY] {
        let mut names = |namespace: &str, name: Option<&str>| {
            let mut query = UsageQuery {
                scope: UsageScope::new(UsageKind::Task, Some((namespace, "n")), name),
                limit: 7,
                points: 1,
                ..query(UsageKind::Task, since_s, DAY + 10)
            };
            let mut names = Vec::new();
            loop {
                let page = worker.query(&query).unwrap();
                assert_eq!(core_seconds(&page), 30.0 * page.series.len() as f64);
                names.extend(page.series.into_iter().map(|one| one.name));
                match page.resume {
                    Some(resume) => query.resume = resume,
                    None => return names,
                }
            }
        };
        let listed = names("ns1", None);
        let numbers: Vec<usize> = listed.iter().map(|one| one[..3].parse().unwrap()).collect();
        assert_eq!(numbers, Vec::from_iter(50..100));
        for name in listed {
            assert_eq!(names("ns1", Some(&name)), [name]);
        }
        assert_eq!(names("ns0x", None), [""; 0]);
    }
}

#[test]
fn short_tasks_share_the_keys_of_the_database() {
    let dir = TempDir::new().unwrap();
    let mut worker = UsageWorker::new(options(&dir));
    let task = |number| UsageSubject::task(("ns", "n"), &format!("job-{number}"), &"u".repeat(36));
    let tasks: Vec<_> = (0..300).map(task).collect();
    worker.record(&interval(START, &tasks)).unwrap();
    record(&mut worker, [600]);
    let copy = snapshot(&dir);
    let keys = sled::open(options(&copy).directory.join("db-0"))
        .unwrap()
        .len();
    assert!(keys < 50, "{keys}");
}

#[test]
fn a_catalog_may_end_before_its_packed_segments() {
    let mut catalog = UsageCatalog::default();
    let pools = catalog.new_segment(UsageKind::Pool, 0, START);
    catalog.segments.push(pools);
    let mut bytes = catalog.encode();
    assert_eq!(bytes.pop(), Some(0), "the length of that list");
    assert_eq!(UsageCatalog::decode(&bytes), Some(catalog));
}

#[test]
fn unpacked_segments_of_tasks_are_read_and_merged() {
    let dir = TempDir::new().unwrap();
    let directory = options(&dir).usage_directory();
    let mut catalog = UsageCatalog::default();
    directory.write_catalog(&catalog).unwrap();
    let database = UsageDatabase::open(&directory, 0).unwrap();
    let mut segment = catalog.new_segment(UsageKind::Task, 0, START);
    let mut head = UsageHead::default();
    head.add(&interval(START, &many_tasks()), usize::MAX);
    segment.is_packed = false;
    for (key, block) in head.blocks(&UsageScope::new(UsageKind::Task, None, None)) {
        database
            .append(&mut segment.extent, key.as_bytes(), block)
            .unwrap();
    }
    catalog.segments.push(segment);
    database.flush().unwrap();
    directory.write_catalog(&catalog).unwrap();

    let copy = snapshot(&dir);
    let mut worker = UsageWorker::new(options(&copy));
    for (at_s, total) in [(600, 1_510.0), (DAY, 1_520.0)] {
        record(&mut worker, [at_s]);
        let all = UsageQuery {
            points: 1,
            ..query(UsageKind::Task, 0, at_s + 10)
        };
        assert_eq!(core_seconds(&worker.query(&all).unwrap()), total);
    }
}

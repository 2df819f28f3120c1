//! The meter, with one agent `a1` and one pool `p`.

use super::*;

fn key(name: &str) -> (String, String) {
    ("ns".to_owned(), name.to_owned())
}

fn run(name: &str, attempt: u32, cores: f64) -> Option<ChargedRun> {
    Some(ChargedRun {
        task: UsageSubject::task(("ns", "n1"), name, "u1"),
        attempt,
        agent: UsageSubject::named(UsageKind::Agent, "a1"),
        pool: UsageSubject::named(UsageKind::Pool, "p"),
        user: UsageSubject::user(("ns", "n1"), "ann"),
        allocated: UsageQuantities {
            cpu_allocated: cores,
            ..UsageQuantities::default()
        },
    })
}

fn meter() -> UsageMeter {
    let mut meter = UsageMeter::new(0);
    meter.set_agent(0, "a1", Some(4.0));
    meter.set_agent(0, "a2", Some(4.0));
    meter
}

/// `agent` reports that this attempt of the task `t` has used `cpu_s`.
fn read(meter: &mut UsageMeter, at_s: u64, (agent, attempt): (&str, u32), cpu_s: u64) {
    let reading = UsageReading {
        cpu_us: cpu_s * 1_000_000,
        memory_bytes: 100,
    };
    meter.read(at_s * 1_000, agent, reading, [(key("t"), attempt, reading)]);
}

fn close(meter: &mut UsageMeter, at_s: u64, kind: UsageKind) -> UsageSample {
    let mut sum = UsageSample::default();
    let samples = meter.close(at_s * 1_000).into_iter();
    samples
        .filter(|(one, _)| one.kind == kind)
        .for_each(|(_, one)| sum += one);
    sum
}

fn pool_cpu(meter: &mut UsageMeter, at_s: u64) -> f64 {
    (close(meter, at_s, UsageKind::Pool).totals.cpu_used * 1e6).round() / 1e6
}

#[test]
fn a_task_shorter_than_an_interval_is_charged_to_its_pool_and_agent() {
    for kind in [UsageKind::Pool, UsageKind::Agent, UsageKind::Task] {
        let mut meter = meter();
        meter.set_task(1_000, key("t"), run("t", 0, 2.0));
        meter.set_task(1_250, key("t"), None);
        assert_eq!(close(&mut meter, 10, kind).totals.cpu_allocated, 0.5);
        assert_eq!(close(&mut meter, 20, kind).totals.cpu_allocated, 0.0);
        assert!(meter.ended.is_empty());
    }
}

#[test]
fn the_end_of_a_run_completes_its_use_for_its_user_and_its_pool() {
    let total = UsageReading {
        cpu_us: 3_000_000,
        memory_bytes: 500,
    };
    for kind in [UsageKind::Pool, UsageKind::User] {
        for (has_reading, memory_used) in [(false, 2_000.0), (true, 400.0)] {
            let mut meter = meter();
            meter.set_task(1_000, key("t"), run("t", 0, 1.0));
            if has_reading {
                read(&mut meter, 3, ("a1", 0), 1);
            }
            meter.read_last(4_000, &key("t"), 1, UsageReading::default());
            meter.read_last(5_000, &key("t"), 0, total);
            meter.set_task(5_000, key("t"), None);
            let sample = close(&mut meter, 10, kind);
            let used = [sample.totals.cpu_used, sample.totals.memory_used];
            assert_eq!((used, sample.measured_seconds), ([3.0, memory_used], 4.0));
        }
    }
}

#[test]
fn a_resize_changes_the_charge_and_keeps_the_counter() {
    let mut meter = meter();
    meter.set_task(0, key("t"), run("t", 0, 1.0));
    read(&mut meter, 1, ("a1", 0), 500);
    meter.set_task(4_000, key("t"), run("t", 0, 2.0));
    read(&mut meter, 9, ("a1", 0), 504);
    let sample = close(&mut meter, 10, UsageKind::Task);
    assert_eq!(
        (sample.active_seconds, sample.totals.cpu_allocated),
        (10.0, 16.0)
    );
    assert_eq!(
        (sample.measured_seconds, sample.totals.cpu_used),
        (8.0, 4.0)
    );
    assert_eq!(sample.totals.memory_used, 800.0);
}

#[test]
fn rare_readings_are_spread_and_outlive_their_run() {
    let mut meter = meter();
    meter.set_task(0, key("t"), run("t", 0, 1.0));
    read(&mut meter, 0, ("a1", 0), 7);
    assert_eq!([10, 20].map(|at_s| pool_cpu(&mut meter, at_s)), [0.0; 2]);
    read(&mut meter, 30, ("a1", 0), 22);
    meter.set_task(30_000, key("t"), None);
    let used = [30, 40, 50, 60].map(|at_s| pool_cpu(&mut meter, at_s));
    assert_eq!(used, [5.0, 5.0, 5.0, 0.0]);
}

#[test]
fn restarts_and_bad_counters_give_no_spike() {
    let mut meter = meter();
    meter.set_task(0, key("t"), run("t", 0, 1.0));
    // The first reading, a counter that goes back, one that cannot be read, and its return.
    let counters = [
        (8, 9_000),
        (18, 9_001),
        (28, 8_000),
        (38, 0),
        (48, 8_002),
        (58, 8_003),
    ];
    let used = counters.map(|(at_s, cpu_s)| {
        read(&mut meter, at_s, ("a1", 0), cpu_s);
        pool_cpu(&mut meter, at_s + 2)
    });
    assert_eq!(used, [0.0, 1.0, 0.0, 0.0, 0.0, 1.0]);
    meter.set_task(61_000, key("t"), run("t", 1, 1.0));
    read(&mut meter, 62, ("a1", 0), 8_004);
    read(&mut meter, 68, ("a1", 1), 3);
    assert_eq!(pool_cpu(&mut meter, 70), 3.0);
}

#[test]
fn a_silent_agent_leaves_a_gap_and_another_cannot_fill_it() {
    let mut meter = meter();
    meter.set_task(0, key("t"), run("t", 0, 1.0));
    read(&mut meter, 1, ("a1", 0), 1);
    meter.miss(2_000, "a1");
    read(&mut meter, 3, ("a2", 0), 2);
    read(&mut meter, 4, ("a2", 0), 3);
    read(&mut meter, 8, ("a1", 0), 8);
    let sample = close(&mut meter, 10, UsageKind::Task);
    assert_eq!(
        (sample.active_seconds, sample.measured_seconds),
        (10.0, 0.0)
    );
}

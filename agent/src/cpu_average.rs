//! Average CPU usage from cumulative counters, over a window like that of metrics-server. Programs that
//! work in bursts would otherwise show nothing or a multiple, and mislead the autoscaler.

use std::collections::{BTreeMap, VecDeque};

use stoa_manifests::wire::{AgentUsage, CpuAverage, ResourceUsageSample};

/// The time between two readings that are kept, and the shortest window once there are two.
pub(crate) const READING_INTERVAL_US: i64 = 15_000_000;

/// The namespace, name and attempt of a run, and the name of a container. The host has the default.
type CounterKey = (String, String, u32, String);

/// The last two readings of all CPU counters, the older first.
#[derive(Debug, Default)]
pub(crate) struct CpuHistory(VecDeque<(i64, BTreeMap<CounterKey, u64>)>);

impl CpuHistory {
    /// Adds the averages to a measurement. `started_us` has the start of each of its tasks, when their
    /// counters were 0. The first measurement has no average for the host.
    pub(crate) fn complete(&mut self, usage: &mut AgentUsage, started_us: &[i64]) {
        let now_us = usage.at_us;
        let mut counters = BTreeMap::new();
        // The clock may have been set back.
        self.0.retain(|(at_us, _)| *at_us <= now_us);
        let is_old_enough = |at_us: i64| now_us - at_us >= READING_INTERVAL_US;
        let baseline = self
            .0
            .iter()
            .rev()
            .find(|(at_us, _)| is_old_enough(*at_us))
            .or(self.0.front());
        let mut complete = |key: CounterKey,
                            sample: &mut ResourceUsageSample,
                            started_us: Option<i64>| {
            let reading = baseline.and_then(|(at_us, all)| Some((*at_us, *all.get(&key)?)));
            sample.average = reading
                .or(started_us.zip(Some(0)))
                .map(|(since_us, before_us)| {
                    // A moment says nothing about the usage yet.
                    let window_us = (now_us - since_us).max(500_000).unsigned_abs();
                    CpuAverage::between(before_us, sample.cpu_us, window_us)
                });
            counters.insert(key, sample.cpu_us);
        };
        complete(CounterKey::default(), &mut usage.host, None);
        for (task, started_us) in usage.tasks.iter_mut().zip(started_us) {
            let key = |container: &str| {
                (
                    task.namespace.clone(),
                    task.name.clone(),
                    task.attempt,
                    container.to_owned(),
                )
            };
            complete(key(""), &mut task.usage, Some(*started_us));
            for container in &mut task.containers {
                complete(
                    key(&container.name),
                    &mut container.usage,
                    Some(*started_us),
                );
            }
        }
        if self.0.back().is_none_or(|(at_us, _)| is_old_enough(*at_us)) {
            self.0.push_back((now_us, counters));
            self.0.drain(..self.0.len().saturating_sub(2));
        }
    }
}

#[cfg(test)]
mod tests {
    use stoa_manifests::wire::TaskUsage;

    use super::*;

    #[test]
    fn a_program_that_works_in_bursts_has_a_steady_average() {
        let mut history = CpuHistory::default();
        for second in 1..100_u32 {
            // It uses 0.1 s in every third second, and three times as much after a minute.
            let bursts = (1..=second / 3).map(|burst| if burst > 20 { 300_000 } else { 100_000 });
            let usage = ResourceUsageSample {
                cpu_us: bursts.sum(),
                ..ResourceUsageSample::default()
            };
            let task = TaskUsage {
                name: "t".to_owned(),
                usage,
                ..TaskUsage::default()
            };
            let mut all = AgentUsage {
                at_us: i64::from(second) * 1_000_000,
                tasks: vec![task],
                ..AgentUsage::default()
            };
            history.complete(&mut all, &[0]);
            let millicores = all.tasks[0].usage.average.unwrap().nanocores / 1_000_000;
            let wanted = match second {
                16..=60 => 26..=38,
                92.. => 88..=112,
                _ => 0..=112,
            };
            assert!(
                wanted.contains(&millicores),
                "{millicores}m after {second} s"
            );
        }
    }
}

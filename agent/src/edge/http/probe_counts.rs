//! `ProbeCounts`: the results of the Pods' probes, for the kubelet's page `/metrics/probes`.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use stoa_runtime::{RunId, RunSpec};

use crate::metrics_page::MetricsPage;
use crate::pod_stats::HELP;
use crate::probe::run_prober::DueProbe;
use crate::probe::spec::ProbeKind;

/// The counts since the agent's start, of the Pods that run.
#[derive(Debug, Default)]
pub(crate) struct ProbeCounts(Mutex<BTreeMap<RunId, PodProbeCounts>>);

#[derive(Debug)]
struct PodProbeCounts {
    namespace: String,
    name: String,
    uid: String,
    /// By container, type of probe and result.
    counts: BTreeMap<(String, &'static str, &'static str), u64>,
}

impl ProbeCounts {
    pub(crate) fn add(&self, id: &RunId, spec: &RunSpec, probe: &DueProbe, has_passed: bool) {
        let Some(pod) = spec
            .container_spec
            .as_ref()
            .and_then(|all| all.pod.as_ref())
        else {
            return;
        };
        let kind = match probe.probe.kind {
            ProbeKind::Startup => "Startup",
            ProbeKind::Readiness => "Readiness",
            ProbeKind::Liveness => "Liveness",
        };
        let result = if has_passed { "successful" } else { "failed" };

        let mut all = self.lock();
        let own = all.entry(id.clone()).or_insert_with(|| PodProbeCounts {
            namespace: spec.namespace.clone(),
            name: spec.name.clone(),
            uid: pod.uid.clone(),
            counts: BTreeMap::new(),
        });
        *own.counts
            .entry((probe.name.clone(), kind, result))
            .or_default() += 1;
    }

    pub(crate) fn remove(&self, id: &RunId) {
        self.lock().remove(id);
    }

    pub(crate) fn metrics(&self) -> String {
        let mut page = MetricsPage::default();
        for pod in self.lock().values() {
            for ((container, kind, result), count) in &pod.counts {
                let labels = [
                    ("container", &**container),
                    ("namespace", &*pod.namespace),
                    ("pod", &*pod.name),
                    ("pod_uid", &*pod.uid),
                    ("probe_type", kind),
                    ("result", result),
                ];
                page.add("prober_probe_total", HELP, &labels, count);
            }
        }
        page.into_text()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<RunId, PodProbeCounts>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

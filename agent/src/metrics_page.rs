//! `MetricsPage`: encodes metrics in the Prometheus text format, version 0.0.4.
//!
//! The crate `prometheus-client` cannot write the time of a sample, which metrics-server needs.

use std::collections::BTreeMap;
use std::fmt::Display;

/// The name and the unescaped value of a label.
pub(crate) type MetricLabel<'a> = (&'a str, &'a str);

/// The text of each metric by its name, because the samples of one metric must be adjacent.
#[derive(Debug, Default)]
pub(crate) struct MetricsPage {
    prefix: &'static str,
    families: BTreeMap<String, String>,
}

impl MetricsPage {
    /// Creates a page on which every name gets this prefix.
    pub(crate) fn with_prefix(prefix: &'static str) -> Self {
        let families = BTreeMap::new();
        Self { prefix, families }
    }

    /// Adds a sample: of a counter if the name ends in `_total`, and of a gauge otherwise.
    pub(crate) fn add(
        &mut self,
        name: &str,
        help: &str,
        labels: &[MetricLabel<'_>],
        value: impl Display,
    ) {
        let is_counter = name.ends_with("_total");
        let kind = if is_counter { "counter" } else { "gauge" };
        let line = self.sample(name, labels, value);
        self.family(name, kind, help).push_str(&line);
    }

    /// Adds a histogram. `buckets` has each upper bound and the count since the previous bound.
    pub(crate) fn add_histogram(
        &mut self,
        name: &str,
        help: &str,
        labels: &[MetricLabel<'_>],
        buckets: impl Iterator<Item = (f64, u64)>,
        sum: f64,
        count: u64,
    ) {
        let bucket = |bound: &str, within: u64| {
            let labels = [labels, [("le", bound)].as_slice()].concat();
            self.sample(&format!("{name}_bucket"), &labels, within)
        };
        let mut lines = String::new();
        let mut within = 0;
        for (bound, added) in buckets {
            within += added;
            lines += &bucket(&bound.to_string(), within);
        }
        // The counters are not read atomically, so the buckets can be ahead of the count.
        let count = count.max(within);
        lines += &bucket("+Inf", count);
        lines += &self.sample(&format!("{name}_sum"), labels, sum);
        lines += &self.sample(&format!("{name}_count"), labels, count);
        self.family(name, "histogram", help).push_str(&lines);
    }

    /// Returns the page, with the metrics in the order of their names.
    pub(crate) fn into_text(self) -> String {
        self.families.into_values().collect()
    }

    fn family(&mut self, name: &str, kind: &str, help: &str) -> &mut String {
        let prefix = self.prefix;
        let head = || format!("# HELP {prefix}{name} {help}\n# TYPE {prefix}{name} {kind}\n");
        self.families.entry(name.to_owned()).or_insert_with(head)
    }

    fn sample(&self, name: &str, labels: &[MetricLabel<'_>], value: impl Display) -> String {
        let prefix = self.prefix;
        if labels.is_empty() {
            return format!("{prefix}{name} {value}\n");
        }
        let pairs = labels
            .iter()
            .map(|(label, text)| format!("{label}=\"{}\"", escape(text)));
        let pairs = Vec::from_iter(pairs).join(",");
        format!("{prefix}{name}{{{pairs}}} {value}\n")
    }
}

fn escape(text: &str) -> String {
    text.replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}

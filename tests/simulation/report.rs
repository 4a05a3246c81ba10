//! Aggregates the verdicts of many seeds and checks that their coverage is sufficient.

use std::collections::BTreeMap;

use serde_json::Value;

/// The maximum number of violations that the report lists.
const NAMED_MAX: usize = 20;
/// The minimum number of cluster seeds for the coverage thresholds to apply.
const SAMPLE_SEEDS_MIN: u64 = 100;
/// Each fault class must take effect in at least this percentage of the seeds that drew it.
const EFFECTIVE_PERCENT_MIN: u64 = 10;
/// The maximum percentage of calls with an unknown outcome. Such calls carry no guarantee that can be checked.
const UNKNOWN_PERCENT_MAX: u64 = 2;
/// The minimum percentage of seeds with sufficient coverage, as defined in [`crate::coverage`].
const COUNTING_PERCENT_MIN: u64 = 90;

pub(crate) fn violation(verdict: &Value) -> Option<String> {
    verdict["violation"].as_str().map(str::to_owned)
}

#[derive(Default)]
pub(crate) struct Report {
    seeds: u64,
    cluster_seeds: u64,
    counting_seeds: u64,
    calls: u64,
    unknown_calls: u64,
    simulated_s: f64,
    acknowledged: u64,
    requests: u64,
    repeats_max: u64,
    /// The number of seeds in which each fault occurred.
    faults: BTreeMap<String, u64>,
    /// For each fault class, the number of seeds that drew it and the number in which it took effect.
    classes: BTreeMap<String, (u64, u64)>,
    ends: BTreeMap<String, u64>,
    violations: BTreeMap<u64, String>,
}

impl Report {
    pub(crate) fn add(&mut self, seed: u64, verdict: &Value) {
        self.seeds += 1;
        self.cluster_seeds += u64::from(verdict["counts"].is_boolean());
        self.counting_seeds += u64::from(verdict["counts"] == true);
        self.calls += verdict["calls"].as_u64().unwrap_or_default();
        self.unknown_calls += verdict["unknown_calls"].as_u64().unwrap_or_default();
        self.simulated_s += verdict["simulated_s"].as_f64().unwrap_or_default();
        self.acknowledged += verdict["acknowledged"].as_u64().unwrap_or_default();
        self.requests += verdict["requests"].as_u64().unwrap_or_default();
        self.repeats_max = self.repeats_max.max(verdict["repeats_max"].as_u64().unwrap_or_default());
        for fault in verdict["faults"].as_object().into_iter().flat_map(|faults| faults.keys()) {
            *self.faults.entry(fault.clone()).or_default() += 1;
        }
        for (class, took_effect) in verdict["classes"].as_object().into_iter().flatten() {
            let (drawn, effective) = self.classes.entry(class.clone()).or_default();
            *drawn += 1;
            *effective += u64::from(took_effect == true);
        }
        for end in verdict["ends"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            let kind = end.split('(').next().unwrap_or_default();
            *self.ends.entry(kind.to_owned()).or_default() += 1;
        }
        if let Some(violation) = violation(verdict) {
            let errors = verdict["errors"].as_str().unwrap_or_default();
            self.violations.insert(seed, format!("{violation} {errors}"));
        }
    }

    pub(crate) fn has_passed(&self) -> bool {
        self.violations.is_empty() && self.weaknesses().is_empty()
    }

    /// Returns a message for each coverage threshold that the cluster seeds missed.
    fn weaknesses(&self) -> Vec<String> {
        if self.cluster_seeds < SAMPLE_SEEDS_MIN {
            return Vec::new();
        }
        let rare = self
            .classes
            .iter()
            .filter(|(_, (drawn, effective))| effective * 100 < drawn * EFFECTIVE_PERCENT_MIN);
        let mut weaknesses: Vec<String> = rare
            .map(|(class, _)| {
                format!("took effect in fewer than {EFFECTIVE_PERCENT_MIN}% of its seeds: {class}")
            })
            .collect();
        if self.unknown_calls * 100 > self.calls * UNKNOWN_PERCENT_MAX {
            weaknesses.push(format!("more than {UNKNOWN_PERCENT_MAX}% of calls had an unknown outcome"));
        }
        if self.counting_seeds * 100 < self.cluster_seeds * COUNTING_PERCENT_MIN {
            weaknesses.push(format!("fewer than {COUNTING_PERCENT_MIN}% of seeds had sufficient coverage"));
        }
        weaknesses
    }

    pub(crate) fn print(&self, elapsed_s: f64) {
        #[expect(clippy::cast_precision_loss, reason = "only used for display")]
        let per_minute = self.seeds as f64 * 60.0 / elapsed_s;
        println!(
            "{} seeds, {:.0} s simulated, in {elapsed_s:.0} s: {per_minute:.0} seeds a minute",
            self.seeds, self.simulated_s
        );
        println!(
            "{} events acknowledged, {} requests; at most {} redeliveries per subscription after a crash",
            self.acknowledged, self.requests, self.repeats_max
        );
        println!("incarnations ended: {:?}", self.ends);
        if self.cluster_seeds > 0 {
            println!(
                "{} seeds had sufficient coverage; {} of {} calls had an unknown outcome",
                self.counting_seeds, self.unknown_calls, self.calls
            );
            println!("fault classes (seeds where it took effect, of seeds that drew it):");
        }
        for (class, (drawn, effective)) in &self.classes {
            println!("{effective:>7} of {drawn:>4}  {class}");
        }
        println!("number of seeds in which each condition occurred:");
        for (fault, seeds) in &self.faults {
            println!("{seeds:>7}  {fault}");
        }
        for (seed, violation) in self.violations.iter().take(NAMED_MAX) {
            println!("seed {seed} failed: {violation}");
        }
        for weakness in self.weaknesses() {
            println!("insufficient coverage: {weakness}");
        }
        println!("{} seeds failed; run `simulate replay SEED` to see a trace", self.violations.len());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn insufficient_coverage_fails_the_run() {
        let passes = |change: Value| {
            let mut verdict =
                json!({ "counts": true, "calls": 100, "unknown_calls": 2, "classes": { "cut": true } });
            change.as_object().unwrap().iter().for_each(|(name, value)| verdict[name] = value.clone());
            let mut report = Report::default();
            (0..SAMPLE_SEEDS_MIN).for_each(|seed| report.add(seed, &verdict));
            report.has_passed()
        };
        assert!(passes(json!({})));
        assert!(!passes(json!({ "counts": false })));
        assert!(!passes(json!({ "unknown_calls": 3 })));
        assert!(!passes(json!({ "classes": { "cut": false } })));
        assert!(!passes(json!({ "violation": "an event is lost" })));
    }
}

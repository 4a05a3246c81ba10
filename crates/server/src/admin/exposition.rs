//! The Prometheus text exposition format, version 0.0.4.

use std::fmt::{Display, Write};

use fanfare_metrics::Distribution;

pub(super) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MetricKind {
    Counter,
    Gauge,
    Histogram,
}

/// Label names and their values.
pub(super) type Labels<'a> = &'a [(&'static str, &'a str)];

/// The response body of one scrape.
#[derive(Default)]
pub(super) struct Exposition(String);

/// A metric to which samples can be added.
pub(super) struct Metric<'a> {
    text: &'a mut String,
    name: &'static str,
}

impl Exposition {
    /// Starts a metric. Its `HELP` and `TYPE` lines are written even if it has no samples.
    pub(super) fn metric(&mut self, name: &'static str, kind: MetricKind, help: &str) -> Metric<'_> {
        let kind = match kind {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram => "histogram",
        };
        let text = &mut self.0;
        write(text, format_args!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
        Metric { text, name }
    }

    pub(super) fn counter(&mut self, name: &'static str, help: &str) -> Metric<'_> {
        self.metric(name, MetricKind::Counter, help)
    }

    pub(super) fn gauge(&mut self, name: &'static str, help: &str) -> Metric<'_> {
        self.metric(name, MetricKind::Gauge, help)
    }

    pub(super) fn histogram(&mut self, name: &'static str, help: &str) -> Metric<'_> {
        self.metric(name, MetricKind::Histogram, help)
    }

    pub(super) fn into_text(self) -> String {
        self.0
    }
}

impl Metric<'_> {
    /// Adds a sample. Each combination of label values must be added only once.
    pub(super) fn sample(&mut self, labels: Labels<'_>, value: impl Display) -> &mut Self {
        self.line("", labels, value);
        self
    }

    /// Adds the samples of a histogram, in seconds.
    pub(super) fn distribution(&mut self, labels: Labels<'_>, distribution: &Distribution) {
        let Distribution { cumulative, count, sum } = distribution;
        for (bound, count) in cumulative {
            self.bucket(labels, &bound.as_secs_f64().to_string(), *count);
        }
        self.bucket(labels, "+Inf", *count);
        self.line("_sum", labels, sum.as_secs_f64());
        self.line("_count", labels, count);
    }

    fn bucket(&mut self, labels: Labels<'_>, bound: &str, count: u64) {
        self.line("_bucket", &[labels, &[("le", bound)]].concat(), count);
    }

    fn line(&mut self, suffix: &str, labels: Labels<'_>, value: impl Display) {
        write(self.text, format_args!("{}{suffix}", self.name));
        for (index, (label, value)) in labels.iter().enumerate() {
            let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            write(self.text, format_args!("{}{label}=\"{value}\"", if index == 0 { '{' } else { ',' }));
        }
        let end = if labels.is_empty() { "" } else { "}" };
        write(self.text, format_args!("{end} {value}\n"));
    }
}

fn write(text: &mut String, written: std::fmt::Arguments<'_>) {
    text.write_fmt(written).expect("writing to a string cannot fail");
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use fanfare_metrics::Histogram;

    use super::*;

    #[test]
    fn label_values_are_escaped() {
        let mut exposition = Exposition::default();
        exposition.gauge("free_bytes", "Free space.").sample(&[], 12);
        exposition
            .counter("rejected_total", "Rejected.")
            .sample(&[("reason", "a\"b\\c\nd"), ("kind", "x")], 0.5);
        let expected = "# HELP free_bytes Free space.\n# TYPE free_bytes gauge\nfree_bytes 12\n\
                        # HELP rejected_total Rejected.\n# TYPE rejected_total counter\n\
                        rejected_total{reason=\"a\\\"b\\\\c\\nd\",kind=\"x\"} 0.5\n";
        assert_eq!(exposition.into_text(), expected);
    }

    #[test]
    fn histogram_ends_with_inf_bucket() {
        let histogram = Histogram::default();
        for millis in [2, 7_200_000] {
            histogram.record(Duration::from_millis(millis));
        }
        let mut exposition = Exposition::default();
        exposition
            .histogram("waited_seconds", "Waited.")
            .distribution(&[("kind", "x")], &histogram.distribution());
        let text = exposition.into_text();
        for line in [
            "waited_seconds_bucket{kind=\"x\",le=\"0.001\"} 0\n",
            "waited_seconds_bucket{kind=\"x\",le=\"0.0025\"} 1\n",
            "waited_seconds_bucket{kind=\"x\",le=\"3600\"} 1\n",
            "waited_seconds_bucket{kind=\"x\",le=\"+Inf\"} 2\n",
            "waited_seconds_sum{kind=\"x\"} 7200.002\n",
            "waited_seconds_count{kind=\"x\"} 2\n",
        ] {
            assert!(text.contains(line), "{line:?} is not in {text}");
        }
    }
}

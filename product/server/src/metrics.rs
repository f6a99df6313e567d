//! `GET /metrics`: the node's metrics in the text format of OpenMetrics.
//!
//! Names that begin with `redis_` are those of redis_exporter, so that Redis dashboards work; all
//! other names begin with `flotilla_`. Sums over all nodes are correct: keys are counted by the
//! leader of their shard, and requests by the node that received them. Unknown values are omitted.
//!
//! The thread of the HTTP port (`admin.rs`) encodes the last [`Report`] that the event loop has
//! published, so a scrape takes no time from the node. Names and labels are a released interface,
//! which `docs/metrics.md` lists.

mod flotilla;
mod health;
mod redis;

use std::fmt::{self, Debug};

use flotilla_node::Durations;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeCounterValue, EncodeGaugeValue, MetricEncoder, NoLabelSet,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use crate::shared_state::Report;

/// The content type of [`text`].
pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Encodes all metrics of a node; `is_up` is whether its event loop is responsive.
pub(crate) fn text(mut report: Report, is_up: bool) -> String {
    if !is_up {
        // The report is old, and its assessment would hide that the node is stuck.
        report.status.health = flotilla_node::Health::default();
        report.status.ready = false;
    }
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Figures { report, is_up }));
    let mut text = String::new();
    encode(&mut text, &registry).expect("writing to a String never fails");
    text
}

/// The values for one scrape.
#[derive(Debug)]
struct Figures {
    report: Report,
    is_up: bool,
}

impl Collector for Figures {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut families = Families(encoder);
        redis::write(&self.report, self.is_up, &mut families)?;
        health::write(&self.report.status.health, &mut families)?;
        flotilla::write(&self.report, &mut families)
    }
}

/// Names of labels and their values.
type Labels = Vec<(&'static str, String)>;

/// An encoder of metric families.
struct Families<'a>(DescriptorEncoder<'a>);

impl Families<'_> {
    /// Writes a gauge.
    fn gauge(&mut self, name: &str, help: &str, value: impl EncodeGaugeValue) -> fmt::Result {
        self.gauges(name, help, [(Labels::new(), value)])
    }

    /// Writes a gauge with one value per label set.
    fn gauges<V: EncodeGaugeValue>(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (Labels, V)>,
    ) -> fmt::Result {
        let mut family = self.family(name, help, MetricType::Gauge)?;
        values
            .into_iter()
            .try_for_each(|(labels, value)| family.encode_family(&labels)?.encode_gauge(&value))
    }

    /// Writes a counter, and appends `_total` to its name.
    fn counter(&mut self, name: &str, help: &str, value: impl EncodeCounterValue) -> fmt::Result {
        self.counters(name, help, [(Labels::new(), value)])
    }

    /// Writes a counter with one value per label set.
    fn counters<V: EncodeCounterValue>(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (Labels, V)>,
    ) -> fmt::Result {
        let mut family = self.family(name, help, MetricType::Counter)?;
        values.into_iter().try_for_each(|(labels, value)| {
            family.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(&value, None)
        })
    }

    /// Writes a histogram of durations, in seconds.
    fn histogram(&mut self, name: &str, help: &str, times: &Durations) -> fmt::Result {
        let bound = |micros| if micros == u64::MAX { f64::INFINITY } else { seconds(micros) };
        let buckets: Vec<_> =
            times.all_buckets().map(|(micros, count)| (bound(micros), count)).collect();
        let sum = seconds(times.sum());
        let count = times.count();
        let mut family = self.family(name, help, MetricType::Histogram)?;
        family.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
    }

    /// Writes the head of a metric, and returns the encoder of its values.
    fn family<'s>(
        &'s mut self,
        name: &'s str,
        help: &str,
        kind: MetricType,
    ) -> Result<MetricEncoder<'s>, fmt::Error> {
        self.0.encode_descriptor(name, help, None, kind)
    }
}

/// Creates a set of one label.
fn label(name: &'static str, value: impl ToString) -> Labels {
    vec![(name, value.to_string())]
}

fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

#[cfg(test)]
mod tests;

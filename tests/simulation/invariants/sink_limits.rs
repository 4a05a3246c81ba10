//! A leader never has more requests in progress at a sink than the sink's concurrency limit allows.

use std::{collections::BTreeMap, sync::Arc};

use anyhow::ensure;

use crate::{ledger::Tenure, setup::Route};

/// The requests in progress, keyed by sink URL, node and tenure. A limit may be exceeded briefly after a failover, so
/// each leader is counted separately.
#[derive(Default)]
pub(crate) struct SinkLoad(BTreeMap<(String, u64, Tenure), Arc<()>>);

/// Counts as a request in progress until it is dropped.
pub(crate) struct InProgress(Arc<()>);

impl SinkLoad {
    pub(crate) fn begin(&mut self, sink: String, node: u64, tenure: Tenure) -> InProgress {
        InProgress(self.0.entry((sink, node, tenure)).or_default().clone())
    }
}

impl InProgress {
    pub(crate) fn check(&self, route: Route) -> anyhow::Result<()> {
        let requests = Arc::strong_count(&self.0) - 1;
        let is_within_limit = route.concurrency_max.is_none_or(|limit| requests <= limit as usize);
        ensure!(
            is_within_limit,
            "{} has {requests} concurrent requests, which exceeds its limit",
            route.path
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::ROUTES;

    #[test]
    fn detects_too_many_concurrent_requests() {
        let (mut load, mut route) = (SinkLoad::default(), ROUTES[0]);
        route.concurrency_max = Some(1);
        let mut begin = || load.begin("/all".to_owned(), 1, 1);
        let first = begin();
        first.check(route).unwrap();
        assert!(begin().check(route).is_err());
        drop(first);
        begin().check(route).unwrap();
    }
}

//! Acquires a worker's sink permits one at a time, waiting while the sink is at its limits.

use std::{future::Future, pin::Pin, sync::Arc};

use crate::{context::DeliveryContext, sink_permit::SinkPermit, sink_pool::OpenSink};

#[derive(Default)]
pub(super) enum SinkPermits {
    #[default]
    None,
    Awaited(Arc<OpenSink>, Pin<Box<dyn Future<Output = SinkPermit> + Send>>),
    /// A permit that was acquired but not used yet.
    Given(Arc<OpenSink>, SinkPermit),
}

impl SinkPermits {
    /// Returns a permit if one is available. Otherwise starts waiting for one and returns `None`.
    pub(super) fn take(
        &mut self,
        context: &Arc<DeliveryContext>,
        sink: &Arc<OpenSink>,
    ) -> Option<SinkPermit> {
        // The sink or its limits may have changed in the meantime.
        if matches!(self, Self::Awaited(of, _) if Arc::ptr_eq(of, sink)) {
            return None;
        }
        if let Self::Given(of, permit) = std::mem::take(self)
            && Arc::ptr_eq(&of, sink)
        {
            return Some(permit);
        }
        let permit = SinkPermit::try_acquire(sink);
        if permit.is_none() {
            let (context, of) = (context.clone(), sink.clone());
            *self =
                Self::Awaited(sink.clone(), Box::pin(async move { context.limits.sinks.acquire(&of).await }));
        }
        permit
    }

    /// Releases the permit or stops waiting for one. An unneeded permit would count against the sink's rate limit.
    pub(super) fn release(&mut self) {
        *self = Self::None;
    }

    /// Waits until the requested permit is granted. Never completes if none was requested.
    pub(super) async fn come(&mut self) {
        let Self::Awaited(sink, permit) = self else { return std::future::pending().await };
        let permit = permit.await;
        *self = Self::Given(sink.clone(), permit);
    }
}

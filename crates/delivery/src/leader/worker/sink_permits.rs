//! A worker's permits of its sink: one at a time, waited for while the sink's limits allow none.

use std::{future::Future, pin::Pin, sync::Arc};

use crate::{context::DeliveryContext, sink_permit::SinkPermit, sink_pool::OpenSink};

#[derive(Default)]
pub(super) enum SinkPermits {
    #[default]
    None,
    Awaited(Arc<OpenSink>, Pin<Box<dyn Future<Output = SinkPermit> + Send>>),
    /// Not used yet.
    Given(Arc<OpenSink>, SinkPermit),
}

impl SinkPermits {
    /// A permit of the sink, or none and one is waited for.
    pub(super) fn take(
        &mut self,
        context: &Arc<DeliveryContext>,
        sink: &Arc<OpenSink>,
    ) -> Option<SinkPermit> {
        // The sink may be another one by now, or have other limits.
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

    /// There is no use for a permit now. One that is waited for would use up the sink's rate.
    pub(super) fn give_back(&mut self) {
        *self = Self::None;
    }

    /// Ends when the permit that is waited for was given; never, if none is.
    pub(super) async fn come(&mut self) {
        let Self::Awaited(sink, permit) = self else { return std::future::pending().await };
        let permit = permit.await;
        *self = Self::Given(sink.clone(), permit);
    }
}

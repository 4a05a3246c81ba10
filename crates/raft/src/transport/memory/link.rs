//! A one-way link between two nodes, with its queues, faults and statistics.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use fanfare_log::Payload;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch},
    time::{self, Instant},
};
use tokio_util::task::TaskTracker;

use crate::transport::{
    peer::{Message, MessageKind, PeerError, TrafficClass},
    rpc,
};

const QUEUE_MESSAGES_MAX: usize = 64;
const QUEUE_BYTES_MAX: u32 = 16 << 20;
/// How long a message that is to be reordered waits for its successor.
const SWAP_TIMEOUT: Duration = Duration::from_millis(20);

/// Faults for a one-way link. Each `_every` field affects every nth message, and 0 disables it.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkFaults {
    pub delay: Duration,
    pub loses_every: u64,
    pub repeats_every: u64,
    /// Swaps the message with the next one of the same class.
    pub swaps_every: u64,
    /// Flips a bit in the last byte of a snapshot message.
    pub corrupts_snapshots_every: u64,
}

/// Statistics for a one-way link.
#[derive(Clone, Debug, Default)]
pub struct LinkReport {
    /// Messages delivered per class, including duplicates.
    pub arrived: BTreeMap<TrafficClass, u64>,
    pub lost: u64,
    pub repeated: u64,
    pub swapped: u64,
    pub corrupted: u64,
    pub breaks: u64,
    /// The peak number of append requests that were awaiting a response.
    pub in_flight_appends_max: usize,
}

#[derive(Default)]
pub(super) struct LinkState {
    breaks: watch::Sender<u64>,
    inner: Mutex<LinkCounts>,
}

#[derive(Default)]
struct LinkCounts {
    cut: bool,
    faults: LinkFaults,
    /// Number of messages of each class that remain before the connection breaks.
    break_before: BTreeMap<TrafficClass, u64>,
    /// Correlation ids of append requests that are awaiting a response.
    in_flight_appends: BTreeSet<u64>,
    /// Number of messages considered for fault injection.
    passed: u64,
    report: LinkReport,
}

/// The faults chosen for one message.
struct MessageFaults {
    lost: bool,
    repeated: bool,
    swapped: bool,
    corrupted: bool,
}

impl LinkState {
    pub(super) fn breaks(&self) {
        let mut counts = self.inner.lock();
        counts.in_flight_appends.clear();
        counts.report.breaks += 1;
        drop(counts);
        self.breaks.send_modify(|breaks| *breaks += 1);
    }

    pub(super) fn subscribe_breaks(&self) -> watch::Receiver<u64> {
        self.breaks.subscribe()
    }

    pub(super) fn is_cut(&self, cut: bool) {
        self.inner.lock().cut = cut;
    }

    pub(super) fn cut(&self) -> bool {
        self.inner.lock().cut
    }

    pub(super) fn disturb(&self, faults: LinkFaults) {
        self.inner.lock().faults = faults;
    }

    pub(super) fn break_before(&self, class: TrafficClass, nth: u64) {
        self.inner.lock().break_before.insert(class, nth);
    }

    pub(super) fn report(&self) -> LinkReport {
        self.inner.lock().report.clone()
    }

    pub(super) fn is_breaking(&self, class: TrafficClass) -> bool {
        let mut counts = self.inner.lock();
        let Some(left) = counts.break_before.get_mut(&class) else { return false };
        *left = left.saturating_sub(1);
        if *left == 0 {
            counts.break_before.remove(&class);
            return true;
        }
        false
    }

    /// Counts an arrival. If the message is a response, `reverse_link` carried its request.
    pub(super) fn arrives(&self, class: TrafficClass, message: &Message, reverse_link: &Self) {
        {
            let mut counts = self.inner.lock();
            *counts.report.arrived.entry(class).or_default() += 1;
            if class == TrafficClass::Append && message.kind == MessageKind::Request {
                counts.in_flight_appends.insert(message.correlation);
                let in_flight_appends = counts.in_flight_appends.len();
                let most = &mut counts.report.in_flight_appends_max;
                *most = in_flight_appends.max(*most);
            }
        }
        if message.kind != MessageKind::Request {
            reverse_link.inner.lock().in_flight_appends.remove(&message.correlation);
        }
    }

    fn message_faults(&self, class: TrafficClass) -> MessageFaults {
        let mut counts = self.inner.lock();
        counts.passed += 1;
        let passed = counts.passed;
        let falls = |every: u64| every > 0 && passed.is_multiple_of(every);
        let faults = counts.faults;
        let lost = falls(faults.loses_every);
        let message_faults = MessageFaults {
            lost,
            repeated: !lost && falls(faults.repeats_every),
            swapped: !lost && falls(faults.swaps_every),
            corrupted: !lost && class == TrafficClass::Snapshot && falls(faults.corrupts_snapshots_every),
        };
        counts.report.lost += u64::from(message_faults.lost);
        counts.report.repeated += u64::from(message_faults.repeated);
        counts.report.swapped += u64::from(message_faults.swapped);
        counts.report.corrupted += u64::from(message_faults.corrupted);
        message_faults
    }
}

/// A queued message and its capacity permit.
struct QueuedMessage {
    message: Message,
    sent: Instant,
    /// The connection's break count at send time. The message is dropped if the count has changed.
    breaks: u64,
    _permit: OwnedSemaphorePermit,
}

/// One independent, bounded queue per traffic class.
pub(super) struct Queues {
    state: Arc<LinkState>,
    classes: BTreeMap<TrafficClass, ClassQueue>,
}

struct ClassQueue {
    sender: mpsc::Sender<QueuedMessage>,
    bytes: Arc<Semaphore>,
}

impl Queues {
    pub(super) fn start(
        tasks: &TaskTracker,
        state: &Arc<LinkState>,
        deliver: impl Fn(TrafficClass, Message) + Clone + Send + Sync + 'static,
    ) -> Self {
        let classes = TrafficClass::ALL.map(|class| {
            let (sender, queue) = mpsc::channel(QUEUE_MESSAGES_MAX);
            let link_task = LinkTask { state: state.clone(), class, queue, deliver: deliver.clone() };
            tasks.spawn(link_task.run());
            (class, ClassQueue { sender, bytes: Arc::new(Semaphore::new(QUEUE_BYTES_MAX as usize)) })
        });
        Self { state: state.clone(), classes: classes.into() }
    }

    pub(super) fn send(
        &self,
        class: TrafficClass,
        message: Message,
    ) -> BoxFuture<'static, Result<(), PeerError>> {
        let ClassQueue { sender, bytes } = &self.classes[&class];
        let (sender, bytes, breaks) = (sender.clone(), bytes.clone(), *self.state.breaks.borrow());
        Box::pin(async move {
            let wanted = u32::try_from(message.body.len()).unwrap_or(u32::MAX).min(QUEUE_BYTES_MAX);
            let permit = bytes.acquire_many_owned(wanted).await.expect("never closed");
            let queued = QueuedMessage { message, sent: Instant::now(), breaks, _permit: permit };
            sender.send(queued).await.map_err(|_| PeerError::Broken)
        })
    }
}

/// Carries the messages of one class.
struct LinkTask<D> {
    state: Arc<LinkState>,
    class: TrafficClass,
    queue: mpsc::Receiver<QueuedMessage>,
    deliver: D,
}

impl<D: Fn(TrafficClass, Message) + Send + 'static> LinkTask<D> {
    async fn run(mut self) {
        while let Some(queued) = self.queue.recv().await {
            let message_faults = self.state.message_faults(self.class);
            if message_faults.swapped
                && let Ok(Some(overtaking)) = time::timeout(SWAP_TIMEOUT, self.queue.recv()).await
            {
                self.arrive(overtaking, false).await;
            }
            if message_faults.lost {
                continue;
            }
            if message_faults.repeated {
                let QueuedMessage { message, sent, breaks, _permit } = &queued;
                let (message, sent, breaks) = (message.clone(), *sent, *breaks);
                self.carry(&message, sent, breaks, message_faults.corrupted).await;
            }
            self.arrive(queued, message_faults.corrupted).await;
        }
    }

    async fn arrive(&self, queued: QueuedMessage, corrupted: bool) {
        self.carry(&queued.message, queued.sent, queued.breaks, corrupted).await;
    }

    async fn carry(&self, message: &Message, sent: Instant, breaks: u64, corrupted: bool) {
        // Measure the delay from the send time, so that delays do not accumulate along the queue.
        let delay = self.state.inner.lock().faults.delay;
        time::sleep_until(sent + delay).await;
        if *self.state.breaks.borrow() != breaks {
            return;
        }
        // Join the parts, as a real connection would.
        let mut body = rpc::joined(&message.body);
        if corrupted && !body.is_empty() {
            let mut bytes = body.to_vec();
            let last = bytes.len() - 1;
            bytes[last] ^= 1;
            body = bytes.into();
        }
        (self.deliver)(self.class, Message { body: Payload::new(vec![body]), ..message.clone() });
    }
}

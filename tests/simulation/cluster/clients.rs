//! Clients that check linearizability during faults: a write acknowledged by one node must be visible on every node.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use fanfare_control::EventTypeSettings;
use fanfare_ingest::{ReadError, ReadRejection};
use fanfare_model::{Offset, PartitionId, StartAt};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{Cluster, member::MemberIncarnation};
use crate::{node::PARTITIONS, reader};

/// The timeout for each client call.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of reads that start on one node within [`READ_SPREAD_MS`].
const CONCURRENT_READS: usize = 4;
const READ_SPREAD_MS: u64 = 200;
/// How many of a partition's newest events a reader requests.
const TAIL_EVENTS: u64 = 12;

impl Cluster {
    /// Repeatedly reads the newest events through a random node. The reads overlap if the node is slow to respond, so
    /// that a follower has to decide which of them can share a ReadIndex round.
    pub(super) async fn read_often(self: Arc<Self>) {
        let rng = &self.world.rng;
        loop {
            sleep(Duration::from_millis(rng.between(5, 150))).await;
            let Some(incarnation) = self.any_member().running() else { continue };
            let partition = u16::try_from(rng.below(PARTITIONS.into())).expect("few partitions");
            let read = async || {
                sleep(Duration::from_millis(rng.below(READ_SPREAD_MS))).await;
                if let Ok(Err(rejection)) =
                    timeout(CALL_TIMEOUT, self.read_tail(&incarnation, partition)).await
                    && !incarnation.power.is_off()
                {
                    self.check_read_error(&incarnation, partition, &rejection);
                }
            };
            join_all((0..CONCURRENT_READS).map(|_| read())).await;
        }
    }

    async fn read_tail(&self, incarnation: &MemberIncarnation, partition: u16) -> Result<(), ReadRejection> {
        let Ok(handle) = incarnation.node.directory.local(PartitionId::events(partition)) else {
            return Ok(());
        };
        let end = self.world.oracle.lock().promised_end(partition);
        let log_start = handle.positions().borrow().log_start.0;
        let from = end.saturating_sub(TAIL_EVENTS).max(log_start);
        let start = StartAt::Offsets(BTreeMap::from([(partition, Offset(from))]));
        let mut events = Vec::new();
        for account in self.accounts().iter().filter(|account| account.partition == partition) {
            events.extend(reader::read_from(start.clone(), &self.world, &incarnation.node, account).await?);
        }
        if !incarnation.power.is_off() {
            let log_start = handle.positions().borrow().log_start.0;
            self.world.oracle.lock().read(partition, from, from.max(log_start)..end, &events);
        }
        Ok(())
    }

    /// Checks a failed read. A node may be unavailable, but it must not report that acknowledged events are missing.
    fn check_read_error(&self, incarnation: &MemberIncarnation, partition: u16, rejection: &ReadRejection) {
        let is_violation = match rejection {
            ReadRejection::Read(ReadError::Ahead { .. }) => true,
            ReadRejection::Read(ReadError::DataLoss { .. }) => !self.is_damaged(incarnation.number),
            _ => false,
        };
        if is_violation {
            let node = incarnation.number;
            self.world
                .oracle
                .lock()
                .violate(format!("a read of {partition} at node {node} failed: {rejection}"));
        }
    }

    /// Creates event types through random nodes and checks that they are visible on others.
    pub(super) async fn change_catalog(self: Arc<Self>) {
        let rng = &self.world.rng;
        for number in 0_u32.. {
            sleep(Duration::from_millis(rng.between(20, 400))).await;
            if self.is_quiet.load(Ordering::Relaxed) {
                continue;
            }
            let Some(incarnation) = self.any_member().running() else { continue };
            let name = format!("made.{number}");
            let settings = EventTypeSettings {
                name: name.clone(),
                description: String::new(),
                schema: None,
                status: None,
                is_system: false,
                sink_kinds: [].into(),
            };
            let tenant = self.accounts()[0].tenant;
            let created =
                timeout(CALL_TIMEOUT, incarnation.node.control.create_event_type(tenant, settings)).await;
            if matches!(created, Ok(Ok(_))) && !incarnation.power.is_off() {
                self.created_types.lock().push(name);
            }
            if let Some(incarnation) = self.any_member().running() {
                drop(timeout(CALL_TIMEOUT, self.check_catalog(&incarnation)).await);
            }
        }
    }

    /// Checks that the node has every event type whose creation was acknowledged.
    pub(super) async fn check_catalog(&self, incarnation: &MemberIncarnation) -> anyhow::Result<()> {
        let created = self.created_types.lock().clone();
        incarnation.node.catalog.ensure_linearizable().await?;
        let tenant = self.accounts()[0].tenant;
        let missing = created.iter().find(|name| incarnation.node.control.event_type(tenant, name).is_err());
        if let Some(missing) = missing.filter(|_| !incarnation.power.is_off()) {
            let node = incarnation.number;
            self.world
                .oracle
                .lock()
                .violate(format!("node {node} lacks the event type {missing}, which was created"));
        }
        Ok(())
    }
}

//! Clients that check linearizability during faults: a write acknowledged by one node must be visible on every node.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use fanfare_control::EventTypeSettings;
use fanfare_ingest::{ReadError, ReadRejection};
use fanfare_model::{Offset, PartitionId, StartAt};
use tokio::time::{sleep, timeout};

use super::{Cluster, member::MemberLife};
use crate::{node::PARTITIONS, reader};

/// The timeout for each client call.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How many of a partition's newest events a reader requests.
const TAIL_EVENTS: u64 = 12;

impl Cluster {
    /// Repeatedly reads the newest events through a random node.
    pub(super) async fn read_often(self: Arc<Self>) {
        let dice = &self.world.dice;
        loop {
            sleep(Duration::from_millis(dice.between(5, 150))).await;
            let Some(life) = self.any_member().running() else { continue };
            let partition = u16::try_from(dice.below(PARTITIONS.into())).expect("few partitions");
            if let Ok(Err(refusal)) = timeout(CALL_TIMEOUT, self.read_tail(&life, partition)).await
                && !life.power.is_off()
            {
                self.check_read_error(&life, partition, &refusal);
            }
        }
    }

    async fn read_tail(&self, life: &MemberLife, partition: u16) -> Result<(), ReadRejection> {
        let Ok(handle) = life.node.directory.local(PartitionId::events(partition)) else { return Ok(()) };
        let end = self.world.oracle.lock().promised_end(partition);
        let log_start = handle.positions().borrow().log_start.0;
        let from = end.saturating_sub(TAIL_EVENTS).max(log_start);
        let start = StartAt::Offsets(BTreeMap::from([(partition, Offset(from))]));
        let mut events = Vec::new();
        for account in self.accounts().iter().filter(|account| account.partition == partition) {
            events.extend(reader::read_from(start.clone(), &self.world, &life.node, account).await?);
        }
        if !life.power.is_off() {
            let log_start = handle.positions().borrow().log_start.0;
            self.world.oracle.lock().read(partition, from, from.max(log_start)..end, &events);
        }
        Ok(())
    }

    /// Checks a failed read. A node may be unavailable, but it must not report that acknowledged events are missing.
    fn check_read_error(&self, life: &MemberLife, partition: u16, refusal: &ReadRejection) {
        let is_lacking = match refusal {
            ReadRejection::Read(ReadError::Ahead { .. }) => true,
            ReadRejection::Read(ReadError::DataLoss { .. }) => !self.is_damaged(life.number),
            _ => false,
        };
        if is_lacking {
            let node = life.number;
            self.world
                .oracle
                .lock()
                .violate(format!("a read of {partition} at node {node} failed: {refusal}"));
        }
    }

    /// Creates event types through random nodes and checks that they are visible on others.
    pub(super) async fn change_catalog(self: Arc<Self>) {
        let dice = &self.world.dice;
        for number in 0_u32.. {
            sleep(Duration::from_millis(dice.between(20, 400))).await;
            if self.is_quiet.load(Ordering::Relaxed) {
                continue;
            }
            let Some(life) = self.any_member().running() else { continue };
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
            let made = timeout(CALL_TIMEOUT, life.node.control.create_event_type(tenant, settings)).await;
            if matches!(made, Ok(Ok(_))) && !life.power.is_off() {
                self.created_types.lock().push(name);
            }
            if let Some(life) = self.any_member().running() {
                drop(timeout(CALL_TIMEOUT, self.check_catalog(&life)).await);
            }
        }
    }

    /// Checks that the node has every event type whose creation was acknowledged.
    pub(super) async fn check_catalog(&self, life: &MemberLife) -> anyhow::Result<()> {
        let made = self.created_types.lock().clone();
        life.node.catalog.ensure_linearizable().await?;
        let tenant = self.accounts()[0].tenant;
        let missing = made.iter().find(|name| life.node.control.event_type(tenant, name).is_err());
        if let Some(missing) = missing.filter(|_| !life.power.is_off()) {
            let node = life.number;
            self.world
                .oracle
                .lock()
                .violate(format!("node {node} lacks the event type {missing}, which was created"));
        }
        Ok(())
    }
}

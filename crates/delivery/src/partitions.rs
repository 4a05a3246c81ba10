//! Runs one task per local partition, starting and stopping tasks as the directory changes.
//!
//! The task of an `events` partition delivers its events and grants sink leases whenever this node is the leader. The
//! task of a `dead-letters` partition runs its redrives. Partitions of other streams have no task.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use fanfare_cluster::{Location, Locations};
use fanfare_model::{PartitionId, Stream};
use fanfare_partition::Partition;
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    context::DeliveryContext,
    leader::{Exit, PartitionLeader, PartitionSlot},
    leadership, redrive, sink_lease,
};

/// The initial delay before restarting a failed leader. It doubles up to the maximum.
const RESTART: Duration = Duration::from_millis(100);
pub(crate) const RESTART_MAX: Duration = Duration::from_secs(5);

/// The slots of this node's `events` partitions.
pub(crate) type Slots = BTreeMap<PartitionId, Arc<PartitionSlot>>;

/// Owns the tasks of this node's partitions.
pub(crate) struct PartitionTasks {
    context: Arc<DeliveryContext>,
    slots: watch::Sender<Arc<Slots>>,
    /// Includes tasks that were stopped but have not exited yet.
    running: BTreeMap<PartitionId, PartitionTask>,
    tasks: TaskTracker,
    cancel: CancellationToken,
}

struct PartitionTask {
    partition: Partition,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl PartitionTasks {
    pub(crate) fn new(context: Arc<DeliveryContext>, tasks: TaskTracker, cancel: CancellationToken) -> Self {
        let slots = watch::Sender::new(Arc::default());
        Self { context, slots, running: BTreeMap::new(), tasks, cancel }
    }

    pub(crate) fn slots(&self) -> watch::Receiver<Arc<Slots>> {
        self.slots.subscribe()
    }

    /// Follows the directory until delivery stops.
    pub(crate) async fn run(mut self, mut locations: watch::Receiver<Arc<Locations>>) {
        loop {
            tokio::select! {
                biased;
                () = self.cancel.cancelled() => return,
                () = self.context.draining.cancelled() => return,
                changed = locations.changed() => if changed.is_err() { return },
            }
            let now = locations.borrow_and_update().clone();
            self.follow(&now);
        }
    }

    /// Stops the tasks of partitions that have left this node and starts tasks for new ones.
    pub(crate) fn follow(&mut self, locations: &Locations) {
        let mut slots = Slots::clone(&self.slots.borrow());
        self.running.retain(|id, running| {
            let is_here = locations
                .get(id)
                .and_then(Location::local)
                .is_some_and(|local| local.is_same_replica(&running.partition));
            if !is_here {
                running.stop.cancel();
                slots.remove(id);
            }
            is_here || !running.task.is_finished()
        });
        let delivered =
            locations.iter().filter(|(id, _)| matches!(id.stream, Stream::Events | Stream::DeadLetters));
        for (id, partition) in delivered.filter_map(|(id, location)| Some((id, location.local()?))) {
            let earlier = match self.running.remove(id) {
                Some(running) if !running.stop.is_cancelled() => {
                    self.running.insert(*id, running);
                    continue;
                }
                stopped => stopped.map(|running| running.task),
            };
            let (started, slot) = self.start(partition, earlier);
            self.running.insert(*id, started);
            slots.extend(slot.map(|slot| (*id, slot)));
        }
        self.slots.send_replace(Arc::new(slots));
    }

    /// Starts a partition's task once `earlier`, the task of its previous replica, has exited. Two concurrent leaders
    /// would deliver a key's events out of order.
    fn start(
        &self,
        partition: &Partition,
        earlier: Option<JoinHandle<()>>,
    ) -> (PartitionTask, Option<Arc<PartitionSlot>>) {
        let stop = self.cancel.child_token();
        let slot = (partition.id().stream == Stream::Events)
            .then(|| Arc::new(PartitionSlot::new(partition.clone())));
        let (context, led, here, until) =
            (self.context.clone(), slot.clone(), partition.clone(), stop.clone());
        let task = self.tasks.spawn(async move {
            if let Some(earlier) = earlier {
                // A panic also means that the task has exited.
                drop(earlier.await);
            }
            match led {
                Some(slot) => {
                    let leases = context.draining.run_until_cancelled(sink_lease::grant(
                        &context.catalog,
                        &context.sinks,
                        &here,
                    ));
                    tokio::join!(
                        lead(context.clone(), slot, until.clone()),
                        until.run_until_cancelled(leases)
                    );
                }
                None => redrive::run(context, here, until).await,
            }
        });
        (PartitionTask { partition: partition.clone(), stop, task }, slot)
    }
}

/// Runs a leader whenever this node leads the partition.
async fn lead(context: Arc<DeliveryContext>, slot: Arc<PartitionSlot>, cancel: CancellationToken) {
    let mut role = slot.partition.role();
    let mut pause = RESTART;
    loop {
        let Some(term) = leadership::gained(&mut role, &context, &cancel).await else { return };
        let leader_cancel = cancel.child_token();
        let began = Instant::now();
        let leader = async {
            match PartitionLeader::new(context.clone(), slot.clone(), term, leader_cancel.clone()) {
                Ok(leader) => leader.run().await,
                Err(exit) => exit,
            }
        };
        tokio::pin!(leader);
        let exit = tokio::select! {
            biased;
            exit = &mut leader => exit,
            () = leadership::lost(&mut role, term) => {
                leader_cancel.cancel();
                leader.await
            }
        };
        match exit {
            Exit::Drained => return,
            Exit::Cancelled => {}
            Exit::Failed => {
                pause =
                    if began.elapsed() > RESTART_MAX * 2 { RESTART } else { (pause * 2).min(RESTART_MAX) };
                tokio::select! {
                    biased;
                    () = cancel.cancelled() => return,
                    () = context.draining.cancelled() => return,
                    () = sleep(pause) => {}
                }
            }
        }
    }
}

//! The position of a read in one partition.

use fanfare_catalog::Tenant;
use fanfare_model::{Offset, StartAt};
use fanfare_partition::{AccountFilter, Partition, Positions, Role};
use tokio::sync::watch;

use super::ReadRejection;

pub(super) struct Cursor {
    pub(super) partition: Partition,
    /// All events before this offset have been sent or filtered out.
    pub(super) next: Offset,
    /// The high watermark when the read started. A read without `follow` ends here.
    pub(super) end: Offset,
    positions: watch::Receiver<Positions>,
}

impl Cursor {
    pub(super) async fn open(
        partition: Partition,
        tenant: Tenant,
        start: &StartAt,
    ) -> Result<Self, ReadRejection> {
        let positions = partition.positions();
        let next = partition.offset_of(start).await?;
        let high_watermark = positions.borrow().high_watermark;
        if next >= high_watermark {
            // A damaged partition appears empty, so read from it to surface the error.
            partition.read(next, AccountFilter::One(tenant.account()), 0).await?;
        }
        Ok(Self { partition, next, end: high_watermark, positions })
    }

    pub(super) fn has_more(&self, follow: bool) -> bool {
        match follow {
            true => self.next < self.positions.borrow().high_watermark,
            false => self.next < self.end,
        }
    }

    /// Waits until the partition has more events, or has failed.
    pub(super) async fn wait_for_more(&mut self) {
        let (next, mut role) = (self.next, self.partition.role());
        let is_open = tokio::select! {
            biased;
            more = self.positions.wait_for(|positions| positions.high_watermark > next) => more.is_ok(),
            failed = role.wait_for(|role| *role == Role::Failed) => failed.is_ok(),
        };
        if !is_open {
            // The partition closed because the node is shutting down. The stop token will end this read.
            std::future::pending::<()>().await;
        }
    }
}

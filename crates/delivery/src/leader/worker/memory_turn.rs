//! A worker's position in the queue for memory.

use std::{future::Future, pin::Pin};

use crate::{
    memory_budget::{AccountMemory, MemoryPermit, ReadMemory},
    subscription::event::Actions,
};

pub(super) struct MemoryTurn {
    account: AccountMemory,
    waiting: Option<Pin<Box<dyn Future<Output = MemoryPermit> + Send>>>,
    /// Memory for the next read.
    granted: Option<MemoryPermit>,
}

impl MemoryTurn {
    pub(super) fn new(account: AccountMemory) -> Self {
        Self { account, waiting: None, granted: None }
    }

    /// Joins the queue, or keeps the current position, if the subscription needs memory. Otherwise leaves the queue and
    /// releases any unused grant.
    pub(super) fn follow(&mut self, actions: &Actions) {
        if actions.awaits_memory {
            self.waiting.get_or_insert_with(|| Box::pin(self.account.clone().turn()));
        } else {
            (self.waiting, self.granted) = (None, None);
        }
    }

    /// Waits until memory is granted. Never completes if the worker is not queued.
    pub(super) async fn come(&mut self) {
        match &mut self.waiting {
            Some(waiting) => self.granted = Some(waiting.await),
            None => std::future::pending().await,
        }
        self.waiting = None;
    }

    pub(super) fn for_read(&mut self) -> ReadMemory {
        ReadMemory::new(self.account.clone(), self.granted.take())
    }
}

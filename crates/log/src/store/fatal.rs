//! Records a data directory's first failed write or sync, which is permanent.

use std::sync::OnceLock;

use crate::error::Fatal;

/// A callback that runs once, on the first failed write or sync. Must not block.
pub type OnFatal = Box<dyn Fn(&Fatal) + Send + Sync>;

/// The first fatal error. Nothing is retried, because the kernel may mark lost pages as clean after a failed sync.
pub(crate) struct FatalLatch {
    fatal: OnceLock<Fatal>,
    on_fatal: OnFatal,
}

impl FatalLatch {
    pub(crate) fn new(on_fatal: OnFatal) -> Self {
        Self { fatal: OnceLock::new(), on_fatal }
    }

    pub(crate) fn get(&self) -> Option<Fatal> {
        self.fatal.get().cloned()
    }

    pub(crate) fn set(&self, fatal: Fatal) {
        let mut is_first = false;
        let first = self.fatal.get_or_init(|| {
            is_first = true;
            fatal
        });
        if is_first {
            (self.on_fatal)(first);
        }
    }
}

//! The worker that runs a data directory's background jobs, one per round.

use std::sync::Arc;

use fanfare_environment::{Next, Worker};

use super::{BackgroundJob, NextJob};
use crate::{
    error::Fatal,
    secondary_index,
    segment::index::INDEX_VERSION,
    segment::preallocated,
    store::{sealed_file, shared::StoreShared},
};

pub(crate) struct BackgroundWorker {
    store: Arc<StoreShared>,
}

impl BackgroundWorker {
    pub(crate) fn new(store: Arc<StoreShared>) -> Self {
        Self { store }
    }
}

impl Worker for BackgroundWorker {
    fn run_round(&mut self) -> Next {
        match self.store.background.take() {
            NextJob::Job(job) => {
                perform(&self.store, job);
                Next::Now
            }
            NextJob::Idle => Next::Notified,
            NextJob::Stopped => Next::End,
        }
    }
}

fn perform(store: &StoreShared, job: BackgroundJob) {
    let fs = &*store.fs;
    match job {
        BackgroundJob::DropCached(range) => range.drop_cached(),
        BackgroundJob::WriteIndex { path, content } => {
            let result = fs
                .create(&path)
                .and_then(|file| file.write_all_at(&sealed_file::encode(INDEX_VERSION, &content), 0));
            if let Err(error) = result {
                tracing::warn!(path = %path.display(), %error, "failed to write segment index; it will be rebuilt at the next startup");
            }
        }
        BackgroundJob::Recycle { segment, indexes } => {
            // Never write after a fatal error. The next startup removes the segments that the journal records as freed.
            if store.fatal.get().is_some() {
                return;
            }
            // Remove the indexes first. If a crash leaves the segment behind, the next startup removes it.
            for path in &indexes {
                secondary_index::remove_file(fs, path);
            }
            let path = segment.path.clone();
            if let Err(error) = store.pool.recycle(fs, segment) {
                store.fatal.set(Fatal::new("recycle", &path, &error));
            }
        }
        BackgroundJob::Release { log, on_released } => {
            log.secondary_index.end();
            on_released();
        }
        BackgroundJob::Preallocate { path, segment_bytes, segment } => {
            if !segment.begin() {
                return;
            }
            // If this fails, the flusher creates the file itself and reports any error.
            let file = match store.fatal.get() {
                Some(_) => None,
                None => preallocated::preallocate(fs, &store.pool, &path, segment_bytes)
                    .inspect_err(|error| {
                        tracing::warn!(path = %path.display(), %error, "failed to preallocate a segment; it will be created when needed");
                    })
                    .ok(),
            };
            segment.finish(file);
        }
    }
}

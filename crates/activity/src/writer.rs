//! The background task that writes the activity logs. Every node writes its own attempts and errors, and the catalog
//! leader also writes the audit records.

use std::{collections::BTreeMap, time::Duration};

use fanfare_catalog::{AccountView, AuditRecord, Catalog};
use fanfare_cluster::Directory;
use fanfare_environment::Environment;
use fanfare_model::{AccountId, EventIdHash, KeyHash, PartitionId, Timestamp};
use fanfare_partition::{AppendError, RecordBatch, RecordBatchBuilder};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    AttemptRecord, ErrorRecord, Recorder, error_event,
    record::{self, ActivityRecord},
};

const INTERVAL: Duration = Duration::from_millis(500);
const RETENTION_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The append timeout, which is long enough to span an election.
const APPEND_WAIT: Duration = Duration::from_secs(3);
/// A batch is full once it reaches this size.
const BATCH_BYTES: usize = 256 << 10;
/// The maximum total size of failed batches that are kept for a retry.
const RETRY_BYTES_MAX: usize = 16 << 20;
/// The minimum interval between warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The activity log writer. Each node runs one.
pub struct ActivityWriter {
    pub recorder: Recorder,
    pub catalog: Catalog,
    pub directory: Directory,
    pub environment: Environment,
}

impl ActivityWriter {
    /// Writes records and enforces the retention of their streams until `stop` is cancelled, then flushes once more.
    pub async fn run(self, stop: CancellationToken) {
        let retention = [AttemptRecord::STREAM, ErrorRecord::STREAM, AuditRecord::STREAM]
            .map(|stream| self.directory.clone().enforce_retention(stream, RETENTION_CHECK_INTERVAL));
        tokio::join!(self.write(&stop), stop.run_until_cancelled(join_all(retention)));
    }

    async fn write(&self, stop: &CancellationToken) {
        let (mut written_at, mut quiet_until) = (Instant::now(), Instant::now());
        let mut unwritten = Vec::new();
        loop {
            let is_last = stop.run_until_cancelled(sleep(INTERVAL)).await.is_none();
            let passed = std::mem::replace(&mut written_at, Instant::now()).elapsed();
            let (recorded, audited) = tokio::join!(
                self.write_recorded(passed, &mut unwritten),
                stop.run_until_cancelled(self.write_audit())
            );
            if let Some(error) = recorded.or_else(|| audited.flatten())
                && quiet_until <= written_at
            {
                quiet_until = written_at + WARNING_INTERVAL;
                tracing::warn!(%error, "failed to write activity logs; attempts and errors may be lost, audit records are kept");
            }
            if is_last {
                return;
            }
        }
    }

    /// Writes buffered attempts and errors, and returns the first append error. Batches that fail with a retryable
    /// error stay in `unwritten`. Their record ids make the retry idempotent.
    async fn write_recorded(
        &self,
        passed: Duration,
        unwritten: &mut Vec<(PartitionId, RecordBatch)>,
    ) -> Option<AppendError> {
        let (attempts, errors) = self.recorder.take(Timestamp(self.environment.clock().unix_ms()), passed);
        self.directory.local(AttemptRecord::PARTITION).ok()?;
        let (view, mut batches) = (self.catalog.view(), std::mem::take(unwritten));
        for (account, records) in attempts {
            let records = records.into_iter().map(|(key, bytes)| (self.fresh_id(), key, bytes));
            batches.extend(batches_of(account, records).map(|batch| (AttemptRecord::PARTITION, batch)));
        }
        for error in errors {
            let id = self.fresh_id();
            let records = [(id, KeyHash(0), record::encode(&error.record))].into_iter();
            batches.extend(batches_of(error.account, records).map(|batch| (ErrorRecord::PARTITION, batch)));
            batches.extend(error_event::of(&error, id, &view));
        }
        // Put errors first, so that they have priority in the retry buffer.
        batches.sort_by_key(|(partition, _)| *partition == AttemptRecord::PARTITION);
        let results = join_all(
            batches.iter().map(|(partition, batch)| append(&self.directory, *partition, batch.clone())),
        )
        .await;
        let mut size_bytes = 0;
        for ((partition, batch), result) in batches.into_iter().zip(&results) {
            if result.as_ref().is_err_and(AppendError::is_retryable) && size_bytes < RETRY_BYTES_MAX {
                size_bytes += batch.size_bytes();
                unwritten.push((partition, batch));
            }
        }
        results.into_iter().find_map(Result::err)
    }

    /// Writes pending audit records and returns the first append error.
    async fn write_audit(&self) -> Option<AppendError> {
        let view = self.catalog.leads().then(|| self.catalog.view())?;
        let waiting: Vec<_> = view.accounts.values().filter(|account| !account.audit.is_empty()).collect();
        let results = join_all(waiting.iter().map(|account| self.write_audit_of(account))).await;
        let written = waiting.iter().zip(&results).filter(|(_, result)| result.is_ok());
        let written: BTreeMap<_, _> = written
            .filter_map(|(view, _)| Some((view.account.id, *view.audit.keys().next_back()?)))
            .collect();
        // Remove records from the catalog only after appending them. After a crash in between, they are appended again
        // and deduplicated by record number.
        if !written.is_empty()
            && let Err(error) = self.catalog.audit_written(written).await
        {
            tracing::debug!(%error, "failed to remove written audit records from the catalog, retrying");
        }
        results.into_iter().find_map(Result::err)
    }

    async fn write_audit_of(&self, view: &AccountView) -> Result<(), AppendError> {
        let identified = |record: &AuditRecord| {
            (EventIdHash::of("audit", &record.number.to_string()), KeyHash(0), record::encode(record))
        };
        let batches =
            Vec::from_iter(batches_of(view.account.id, view.audit.values().map(|record| identified(record))));
        for batch in batches {
            append(&self.directory, AuditRecord::PARTITION, batch).await?;
        }
        Ok(())
    }

    fn fresh_id(&self) -> EventIdHash {
        let mut bytes = [0; 16];
        self.environment.random().fill(&mut bytes);
        EventIdHash(u128::from_be_bytes(bytes))
    }
}

/// Appends the audit record for a request that does not change the catalog. Repeats within the deduplication window add
/// no further record.
///
/// As with catalog changes, the request succeeds even if the audit log is full, damaged or not created yet.
///
/// # Errors
/// Fails only if a retry could write the record.
pub async fn audit_request(directory: &Directory, request: &AuditRecord) -> Result<(), AppendError> {
    if directory.local(AuditRecord::PARTITION).is_err() {
        return Ok(());
    }
    let dedup_id = serde_json::json!([request.actor, request.after]).to_string();
    let mut batch = RecordBatchBuilder::new(request.account, 0);
    batch.push(&record::encode(request), EventIdHash::of(&request.name, &dedup_id), KeyHash(0));
    match append(directory, AuditRecord::PARTITION, batch.finish()).await {
        Err(error) if !error.is_retryable() || matches!(error, AppendError::DiskFull { .. }) => {
            tracing::warn!(%error, name = request.name, key = %request.actor.key, "failed to write an audit record, executing the request without one");
            Ok(())
        }
        appended => appended,
    }
}

async fn append(
    directory: &Directory,
    partition: PartitionId,
    batch: RecordBatch,
) -> Result<(), AppendError> {
    let appended = timeout(APPEND_WAIT, directory.append(partition, batch)).await;
    appended.unwrap_or(Err(AppendError::Unknown { partition })).map(drop)
}

fn batches_of(
    account: AccountId,
    mut records: impl Iterator<Item = (EventIdHash, KeyHash, Vec<u8>)>,
) -> impl Iterator<Item = RecordBatch> {
    std::iter::from_fn(move || {
        let mut batch = RecordBatchBuilder::new(account, 0);
        while batch.size_bytes() < BATCH_BYTES
            && let Some((id, key, bytes)) = records.next()
        {
            batch.push(&bytes, id, key);
        }
        (!batch.is_empty()).then(|| batch.finish())
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use fanfare_catalog::{CatalogOptions, ViewStorage};
    use fanfare_cluster::{AppendForwarder, Location, RemoteAppend};
    use fanfare_environment::ManualClock;
    use fanfare_model::{BrokerId, Offset};
    use fanfare_partition::Appended;
    use futures_util::future::BoxFuture;
    use parking_lot::Mutex;
    use tokio::sync::watch;

    use super::*;
    use crate::{
        AttemptBudget, ErrorCode,
        attempts::tests::route,
        reader::tests::{host, open},
    };

    /// A fake leader that returns the given errors in reverse order and then accepts every append.
    struct FailingLeader {
        failures: Mutex<Vec<AppendError>>,
        sent: Mutex<Vec<RecordBatch>>,
    }

    impl AppendForwarder for FailingLeader {
        fn append(&self, append: RemoteAppend) -> BoxFuture<'static, Result<Appended, AppendError>> {
            self.sent.lock().push(append.batch);
            let appended = Appended { base: Offset(0), duplicates: Vec::new(), conflicts: Vec::new() };
            Box::pin(std::future::ready(self.failures.lock().pop().map_or(Ok(appended), Err)))
        }
    }

    #[tokio::test]
    async fn retryable_failures_resend_the_record_with_the_same_id() {
        let (host, partition) = (host(Arc::new(ManualClock::at(1_000))), ErrorRecord::PARTITION);
        let catalog =
            Catalog::open(&host, ViewStorage::Memory(Default::default()), CatalogOptions::default())
                .await
                .unwrap();
        let remote = Location::Remote { leader: BrokerId(2), address: String::new() };
        let locations = [(AttemptRecord::PARTITION, Location::Local(open(&host).await)), (partition, remote)];
        let locations = watch::Sender::new(Arc::new(locations.into()));
        let transient =
            vec![AppendError::NotLeader { partition, leader: None }, AppendError::Unknown { partition }];
        let permanent = vec![AppendError::Damaged { partition, offsets: Offset(0)..Offset(1) }];
        for (failures, sends) in [(transient, 3), (permanent, 1)] {
            let leader = Arc::new(FailingLeader { failures: failures.into(), sent: Mutex::default() });
            let writer = ActivityWriter {
                recorder: Recorder::new(AttemptBudget { bytes: 0, period_ms: 1 }),
                catalog: catalog.clone(),
                directory: Directory::new(locations.subscribe(), leader.clone()),
                environment: host.environment().clone(),
            };
            writer.recorder.error(route(1), ErrorCode::DEAD_LETTERED, "refused", None, Timestamp(1_000));
            let mut unwritten = Vec::new();
            for _ in 0..5 {
                writer.write_recorded(INTERVAL, &mut unwritten).await;
            }
            let sent = leader.sent.lock();
            assert_eq!(*sent, vec![sent[0].clone(); sends]);
        }
    }
}

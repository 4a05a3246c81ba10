//! Raises the open file limit and checks it against the configuration, so that a limit that is too low causes a failure
//! at startup rather than under load.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::config::Config;

/// Descriptors for the standard streams, the runtime, the catalog view, locks, DNS lookups and the log's reserve.
const OTHERS: u64 = 128;
/// The segments that a log has in addition to its retained ones: the active one, the next one and one being freed.
const LOG_SEGMENTS_MIN: u64 = 3;
/// A segment and its secondary index.
const SEGMENT_FILES: u64 = 2;

/// Raises the soft open file limit to the hard limit. Returns the resulting limit.
pub(crate) fn raise() -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    if let Err(error) = raised {
        tracing::warn!(%error, "failed to raise the open file limit; keeping the current limit");
        return current.unwrap_or(u64::MAX);
    }
    maximum.unwrap_or(u64::MAX)
}

/// Checks that `limit` covers the most files that the configuration can need.
pub(crate) fn check(config: &Config, limit: u64) -> anyhow::Result<()> {
    let need = Need::of(config);
    let Need { clients, sinks, logs } = need;
    let needed = need.total();
    anyhow::ensure!(
        needed <= limit,
        "the open file limit is {limit}, but this configuration may need {needed} ({clients} client \
             connections, {sinks} sink connections, {logs} log files and {OTHERS} others). Raise the hard limit \
             to {needed} (ulimit -Hn, LimitNOFILE= in systemd, or nofile in a container), or lower \
             listen.connections_max, sinks.connections_max, publish.partitions or storage.retention_bytes"
    );
    Ok(())
}

/// The maximum number of open files, by purpose.
struct Need {
    clients: u64,
    sinks: u64,
    logs: u64,
}

impl Need {
    fn of(config: &Config) -> Self {
        let segment_bytes = config.storage.segment_bytes.0;
        let logs: u64 = config.retained_bytes().into_iter().fold(LOG_SEGMENTS_MIN, |segments, stream| {
            let retained = stream.partition_bytes.div_ceil(segment_bytes).saturating_add(LOG_SEGMENTS_MIN);
            segments.saturating_add(retained.saturating_mul(stream.partitions.into()))
        });
        let pool = u64::try_from(config.storage.pool_segments_max).unwrap_or(u64::MAX);
        Self {
            clients: u64::try_from(config.listen.connections_max).unwrap_or(u64::MAX),
            sinks: u64::try_from(config.sinks.connections_max).unwrap_or(u64::MAX),
            logs: logs.saturating_mul(SEGMENT_FILES).saturating_add(pool),
        }
    }

    fn total(&self) -> u64 {
        self.clients.saturating_add(self.sinks).saturating_add(self.logs).saturating_add(OTHERS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_limit_error_includes_the_numbers_and_the_fix() {
        let config = Config::default();
        let needed = Need::of(&config).total();
        assert!((4_000..12_000).contains(&needed), "{needed}");
        check(&config, needed).expect("just enough");
        let error = check(&config, 1024).expect_err("too few").to_string();
        for part in ["1024", &needed.to_string(), "ulimit -Hn", "LimitNOFILE", "listen.connections_max"] {
            assert!(error.contains(part), "{part} in {error}");
        }
    }

    #[test]
    fn soft_limit_is_raised_to_hard_limit() {
        let hard = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
        assert_eq!(raise(), hard);
        assert_eq!(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX), hard);
    }
}

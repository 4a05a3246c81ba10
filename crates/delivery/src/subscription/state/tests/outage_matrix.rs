//! Outages of every kind, failure rate and key count. No event may be lost if the sink recovers within the retention
//! period.

use std::{ops::Range, time::Duration};

use super::{
    simulator::{Request, Simulator, traffic},
    *,
};

const OUTAGE_MS: Range<u64> = 2_000..32_000;
const RESPONSE_MS: u64 = 5;
const TIMEOUT_MS: u64 = 15_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    ConnectionRefused,
    Reset,
    Status(u16),
    Timeout,
}

impl Fault {
    /// Returns the outcome of a failed request and its latency.
    fn response(self, request: &Request<'_>) -> (SinkOutcome, u64) {
        let why = |class| Failure::new(class, "outage");
        let outcome = match self {
            Self::ConnectionRefused => SinkOutcome::SinkDown { after: None, why: why(Failure::CONNECT) },
            Self::Reset => SinkOutcome::Retry { after: None, why: why(Failure::CONNECTION_LOST) },
            Self::Timeout => SinkOutcome::Retry { after: None, why: why(Failure::TIMEOUT) },
            Self::Status(429) => throttled((request.random >> 63 == 1).then_some(Duration::from_secs(1))),
            Self::Status(code) => status(code),
        };
        (outcome, if self == Self::Timeout { TIMEOUT_MS } else { RESPONSE_MS })
    }
}

#[test]
fn all_events_arrive_in_order_after_any_outage() {
    for fault in
        [Fault::ConnectionRefused, Fault::Reset, Fault::Status(500), Fault::Status(429), Fault::Timeout]
    {
        for (keys, events) in [(1, 500), (2, 500), (2_500, 3_000)] {
            for failing_per_mille in [5, 100, 500, 900, 1_000] {
                let log = traffic(events, 34_000, |number| number % keys);
                let mut run = Simulator::new(log, |request| {
                    let fails =
                        OUTAGE_MS.contains(&request.now_ms) && request.random % 1_000 < failing_per_mille;
                    if fails { fault.response(request) } else { (SinkOutcome::OK, RESPONSE_MS) }
                });
                run.run_until(15 * MINUTE_MS);
                let scenario = format!("{fault:?}, {keys} keys, {failing_per_mille} per mille");
                assert_eq!(run.delivered() as u64, events, "{scenario}");
                assert!((run.request_times_ms.len() as u64) < 8 * events, "{scenario}");
            }
        }
    }
}

#[test]
fn outage_gets_one_request_per_second_and_recovery_is_noticed_within_five_seconds() {
    let outage_ms = 10_000..20 * MINUTE_MS + 300;
    let faults =
        [500, 503, 404, 401].map(Fault::Status).into_iter().chain([Fault::ConnectionRefused, Fault::Timeout]);
    for fault in faults {
        // A key has one request in flight at a time, so a single key cannot probe while its request hangs.
        for keys in
            [1, 5, 20, 1_000, u64::MAX].into_iter().filter(|keys| *keys > 5 || fault != Fault::Timeout)
        {
            let log = traffic(2_500, 1_250_000, |number| number % keys);
            let mut run = Simulator::new(log, |request| match outage_ms.contains(&request.now_ms) {
                true => fault.response(request),
                false => (SinkOutcome::OK, RESPONSE_MS),
            });
            run.run_until(outage_ms.end + MINUTE_MS);
            let detected_ms = outage_ms.start + 30_000..outage_ms.end;
            let probes: Vec<_> =
                run.request_times_ms.iter().filter(|at_ms| detected_ms.contains(at_ms)).collect();
            assert!(probes.is_sorted_by(|one, next| **next >= **one + 1_000), "{fault:?}, {keys} keys");
            let settled = run.traces.iter().filter_map(|trace| trace.settled_ms);
            let recovered_ms = settled.filter(|at_ms| *at_ms >= outage_ms.end).min().unwrap();
            assert!(recovered_ms <= outage_ms.end + 5_000, "{fault:?}, {keys} keys: {recovered_ms}");
            assert_eq!(run.delivered(), 2_500, "{fault:?}, {keys} keys");
        }
    }
}

#[test]
fn retry_after_never_shortens_the_backoff() {
    let requests = |after| {
        let mut run = Simulator::new(traffic(1, 1, |_| 1), |_| (throttled(after), 1));
        run.run_until(10_000);
        run.request_times_ms
    };
    assert_eq!(requests(Some(Duration::ZERO)), requests(None));
    assert!(requests(None).len() <= 6);
    assert_eq!(requests(Some(Duration::from_secs(7))).len(), 2);
}

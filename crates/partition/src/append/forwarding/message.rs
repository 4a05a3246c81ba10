//! The encoding of forwarded requests and their responses. Each message starts with a version byte and a kind byte.
//! Integers are little-endian.
//!
//! ```text
//! request           1 append: session u64, run u64, index u64, events u32, an entry with one batch
//!                   2 command: the encoded command
//!                   3 offer leadership: replica u64
//!                   4 acquire lease, 5 release lease: account 16, sink 16, number u64
//! append response   0 appended: base u64, duplicates, conflicts (each a u32 count of u32 index, u64 offset)
//!                   1 overloaded: retry delay u64      2 not leader       3 unknown      4 earlier failed
//!                   5 over quota: account 16           6 disk full        7 damaged: start u64, end u64
//!                   8 rate limited: retry delay u64, account 16
//! command response  0 applied    1 not leader    2 unknown      3 rejected: reason u8
//! offer response    0 accepted   1 not leader    2 not a voter  3 unresponsive   4 lagging: entries u64   5 timed out
//! ```
//! An empty response grants a lease.

use bytes::Bytes;
use fanfare_codec::{Malformed, Reader, Writer};
use fanfare_log::Payload;
use fanfare_model::{AccountId, Offset, PartitionId, ReplicaId, SinkId};
use fanfare_raft::LeadershipError;

use crate::{
    AppendError, Appended, CodecError, CommandError, LeaseMethod, RecordBatch, Rejection, SinkLease,
    append::order::RunPosition,
    format::entry::{BuiltEntry, Entry, EntryBuilder},
    state::command::Command,
};

const VERSION: u8 = 1;
const APPEND: u8 = 1;
const COMMAND: u8 = 2;
const OFFER_LEADERSHIP: u8 = 3;
const ACQUIRE_LEASE: u8 = 4;
const RELEASE_LEASE: u8 = 5;
/// The size of an append request without its entry.
const APPEND_HEADER_BYTES: usize = 1 + 1 + 3 * 8 + 4;

/// A decoded request.
pub(super) enum ForwardedMessage {
    Append { session: u64, position: RunPosition, batch: RecordBatch },
    Command(Command),
    OfferLeadership { to: ReplicaId },
    Lease { method: LeaseMethod, lease: SinkLease },
}

pub(super) fn encode_append(session: u64, position: RunPosition, batch: RecordBatch) -> Payload {
    let mut entry = EntryBuilder::default();
    entry.push(batch);
    let BuiltEntry { payload, count, .. } = entry.finish();
    let mut header = Writer::with_capacity(APPEND_HEADER_BYTES);
    header.u8(VERSION).u8(APPEND).u64(session).u64(position.run).u64(position.index).u32(count);
    let mut parts = vec![Bytes::from(header.finish())];
    parts.extend_from_slice(payload.parts());
    Payload::new(parts)
}

pub(crate) fn encode_command(command: &Command) -> Payload {
    let mut header = Writer::new();
    header.u8(VERSION).u8(COMMAND).bytes(&command.encode());
    Payload::new(vec![header.finish().into()])
}

pub(crate) fn encode_offer(to: ReplicaId) -> Payload {
    let mut request = Writer::new();
    request.u8(VERSION).u8(OFFER_LEADERSHIP).u64(to.0);
    Payload::new(vec![request.finish().into()])
}

pub(crate) fn encode_lease(method: LeaseMethod, lease: SinkLease) -> Payload {
    let kind = match method {
        LeaseMethod::Acquire => ACQUIRE_LEASE,
        LeaseMethod::Release => RELEASE_LEASE,
    };
    let mut request = Writer::new();
    request
        .u8(VERSION)
        .u8(kind)
        .bytes(lease.account.as_bytes())
        .bytes(lease.sink.as_bytes())
        .u64(lease.number);
    Payload::new(vec![request.finish().into()])
}

impl ForwardedMessage {
    pub(super) fn decode(body: &Bytes) -> Result<Self, CodecError> {
        let mut fields = reader(body, "forwarded request")?;
        match fields.u8()? {
            APPEND => {
                let session = fields.u64()?;
                let position = RunPosition { run: fields.u64()?, index: fields.u64()? };
                let events = fields.u32()?;
                let entry = Payload::new(vec![body.slice(APPEND_HEADER_BYTES..)]);
                Ok(Self::Append { session, position, batch: Entry::decode(&entry, events)?.single_batch()? })
            }
            COMMAND => Ok(Self::Command(Command::decode(fields.rest())?)),
            OFFER_LEADERSHIP => Ok(Self::OfferLeadership { to: ReplicaId(fields.u64()?) }),
            ACQUIRE_LEASE => {
                Ok(Self::Lease { method: LeaseMethod::Acquire, lease: read_lease(&mut fields)? })
            }
            RELEASE_LEASE => {
                Ok(Self::Lease { method: LeaseMethod::Release, lease: read_lease(&mut fields)? })
            }
            _ => Err(CodecError::Value("forwarded request kind")),
        }
    }
}

fn read_lease(fields: &mut Reader<'_>) -> Result<SinkLease, Malformed> {
    let (account, sink) = (AccountId::from_bytes(fields.array()?), SinkId::from_bytes(fields.array()?));
    Ok(SinkLease { account, sink, number: fields.u64()? })
}

pub(super) fn encode_outcome(outcome: &Result<Appended, AppendError>) -> Vec<u8> {
    let mut out = Writer::new();
    out.u8(VERSION);
    match outcome {
        Ok(Appended { base, duplicates, conflicts }) => {
            out.u8(0).u64(base.0);
            for repeated in [duplicates, conflicts] {
                out.count(repeated.len());
                for (index, offset) in repeated {
                    out.u32(*index).u64(offset.0);
                }
            }
        }
        Err(AppendError::Overloaded { retry_after_ms, .. }) => {
            out.u8(1).u64(*retry_after_ms);
        }
        // The sender should retry, because another replica will take over from a stopped one.
        Err(AppendError::NotLeader { .. } | AppendError::Stopped { .. }) => {
            out.u8(2);
        }
        Err(AppendError::Unknown { .. }) => {
            out.u8(3);
        }
        Err(AppendError::EarlierFailed { .. }) => {
            out.u8(4);
        }
        Err(AppendError::OverQuota { account, .. }) => {
            out.u8(5).bytes(account.as_bytes());
        }
        Err(AppendError::DiskFull { .. }) => {
            out.u8(6);
        }
        Err(AppendError::Damaged { offsets, .. }) => {
            out.u8(7).u64(offsets.start.0).u64(offsets.end.0);
        }
        Err(AppendError::RateLimited { account, retry_after_ms, .. }) => {
            out.u8(8).u64(*retry_after_ms).bytes(account.as_bytes());
        }
    }
    out.finish()
}

/// Decodes the response to an append. A malformed response counts as an unknown outcome.
pub(super) fn decode_outcome(partition: PartitionId, body: &[u8]) -> Result<Appended, AppendError> {
    read_outcome(partition, body).unwrap_or(Err(AppendError::Unknown { partition }))
}

fn read_outcome(partition: PartitionId, body: &[u8]) -> Result<Result<Appended, AppendError>, CodecError> {
    let mut fields = reader(body, "append response")?;
    let outcome = match fields.u8()? {
        0 => {
            let base = Offset(fields.u64()?);
            let (duplicates, conflicts) = (read_repeated(&mut fields)?, read_repeated(&mut fields)?);
            Ok(Appended { base, duplicates, conflicts })
        }
        1 => Err(AppendError::Overloaded { partition, retry_after_ms: fields.u64()? }),
        2 => Err(AppendError::NotLeader { partition, leader: None }),
        3 => Err(AppendError::Unknown { partition }),
        4 => Err(AppendError::EarlierFailed { partition }),
        5 => Err(AppendError::OverQuota { partition, account: AccountId::from_bytes(fields.array()?) }),
        6 => Err(AppendError::DiskFull { partition }),
        7 => {
            let offsets = Offset(fields.u64()?)..Offset(fields.u64()?);
            Err(AppendError::Damaged { partition, offsets })
        }
        8 => {
            let (retry_after_ms, account) = (fields.u64()?, AccountId::from_bytes(fields.array()?));
            Err(AppendError::RateLimited { partition, account, retry_after_ms })
        }
        _ => return Err(CodecError::Value("append response")),
    };
    fields.finish()?;
    Ok(outcome)
}

fn read_repeated(fields: &mut Reader<'_>) -> Result<Vec<(u32, Offset)>, Malformed> {
    fields.list(12, |fields| Ok((fields.u32()?, Offset(fields.u64()?))))
}

const REJECTIONS: [Rejection; 7] = [
    Rejection::Epoch,
    Rejection::Term,
    Rejection::Unsettled,
    Rejection::Accounting,
    Rejection::Position,
    Rejection::Filter,
    Rejection::Redrive,
];

pub(super) fn encode_command_outcome(outcome: &Result<(), CommandError>) -> Vec<u8> {
    let mut out = Writer::new();
    out.u8(VERSION);
    match outcome {
        Ok(()) => out.u8(0),
        Err(CommandError::NotLeader { .. } | CommandError::Stopped { .. } | CommandError::Unreadable(_)) => {
            out.u8(1)
        }
        Err(CommandError::Unknown) => out.u8(2),
        Err(CommandError::Rejected(rejection)) => {
            let number =
                REJECTIONS.iter().position(|known| known == rejection).expect("every rejection is listed");
            out.u8(3).u8(u8::try_from(number).expect("there are few rejections"))
        }
    };
    out.finish()
}

/// Decodes the response to a command. A malformed response counts as an unknown outcome.
pub(crate) fn decode_command_outcome(partition: PartitionId, body: &[u8]) -> Result<(), CommandError> {
    let read = || -> Result<Result<(), CommandError>, CodecError> {
        let mut fields = reader(body, "command response")?;
        Ok(match fields.u8()? {
            0 => Ok(()),
            1 => Err(CommandError::NotLeader { partition }),
            3 => {
                let rejection =
                    REJECTIONS.get(usize::from(fields.u8()?)).ok_or(CodecError::Value("rejection"))?;
                Err(CommandError::Rejected(*rejection))
            }
            _ => Err(CommandError::Unknown),
        })
    };
    read().unwrap_or(Err(CommandError::Unknown))
}

pub(super) fn encode_offer_outcome(outcome: Result<(), LeadershipError>) -> Vec<u8> {
    let mut out = Writer::new();
    out.u8(VERSION);
    match outcome {
        Ok(()) => out.u8(0),
        Err(LeadershipError::NotLeader) => out.u8(1),
        Err(LeadershipError::NotVoter) => out.u8(2),
        Err(LeadershipError::Silent) => out.u8(3),
        Err(LeadershipError::Behind { entries }) => out.u8(4).u64(entries),
        Err(LeadershipError::NotTaken) => out.u8(5),
    };
    out.finish()
}

/// Decodes the response to a leadership offer. A malformed response counts as `NotLeader`.
pub(crate) fn decode_offer_outcome(body: &[u8]) -> Result<(), LeadershipError> {
    let read = || -> Result<Result<(), LeadershipError>, CodecError> {
        let mut fields = reader(body, "offer response")?;
        Ok(match fields.u8()? {
            0 => Ok(()),
            2 => Err(LeadershipError::NotVoter),
            3 => Err(LeadershipError::Silent),
            4 => Err(LeadershipError::Behind { entries: fields.u64()? }),
            5 => Err(LeadershipError::NotTaken),
            _ => Err(LeadershipError::NotLeader),
        })
    };
    read().unwrap_or(Err(LeadershipError::NotLeader))
}

fn reader<'a>(body: &'a [u8], what: &'static str) -> Result<Reader<'a>, CodecError> {
    let mut fields = Reader::new(body, what);
    match fields.u8()? {
        VERSION => Ok(fields),
        version => Err(CodecError::Version { what, version: version.into(), known: VERSION.into() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::batch::tests::batch;

    const PARTITION: PartitionId = PartitionId { stream: fanfare_model::Stream::Events, index: 3 };

    #[test]
    fn append_round_trips_and_corruption_is_detected() {
        let sent_at = RunPosition { run: 7, index: 1 << 40 };
        let sent = batch(9, &["a:1", "", &"x".repeat(70_000)]);
        let body: Bytes = encode_append(u64::MAX, sent_at, sent.clone()).parts().concat().into();
        let ForwardedMessage::Append { session, position, batch: read } =
            ForwardedMessage::decode(&body).unwrap()
        else {
            panic!("expected an append");
        };
        assert_eq!((session, position, read), (u64::MAX, sent_at, sent));
        for cut in 0..200 {
            assert!(ForwardedMessage::decode(&body.slice(..cut)).is_err(), "truncated at {cut}");
        }
        let mut flipped = body.to_vec();
        *flipped.last_mut().unwrap() ^= 1;
        assert!(ForwardedMessage::decode(&flipped.into()).is_err(), "the checksum covers the event body");
    }

    #[test]
    fn outcomes_round_trip() {
        let partition = PARTITION;
        let appended =
            Appended { base: Offset(5), duplicates: vec![(1, Offset(2))], conflicts: vec![(4, Offset(3))] };
        let debug = |outcome: &Result<Appended, AppendError>| format!("{outcome:?}");
        for outcome in [
            Ok(appended),
            Err(AppendError::Overloaded { partition, retry_after_ms: 70 }),
            Err(AppendError::RateLimited {
                partition,
                account: AccountId::from_bytes([5; 16]),
                retry_after_ms: 80,
            }),
            Err(AppendError::NotLeader { partition, leader: None }),
            Err(AppendError::Unknown { partition }),
            Err(AppendError::EarlierFailed { partition }),
            Err(AppendError::OverQuota { partition, account: AccountId::from_bytes([3; 16]) }),
            Err(AppendError::DiskFull { partition }),
            Err(AppendError::Damaged { partition, offsets: Offset(1)..Offset(9) }),
        ] {
            assert_eq!(debug(&decode_outcome(partition, &encode_outcome(&outcome))), debug(&outcome));
        }
        assert!(matches!(decode_outcome(partition, &[]), Err(AppendError::Unknown { .. })));
        for rejection in REJECTIONS {
            let encoded = encode_command_outcome(&Err(CommandError::Rejected(rejection)));
            let decoded = decode_command_outcome(partition, &encoded);
            assert!(
                matches!(decoded, Err(CommandError::Rejected(other)) if other == rejection),
                "{rejection}"
            );
        }
    }

    #[test]
    fn lease_requests_match_golden_bytes() {
        let sent = SinkLease {
            account: AccountId::from_bytes([7; 16]),
            sink: SinkId::from_bytes([8; 16]),
            number: 9,
        };
        for (kind, expected) in [(4, LeaseMethod::Acquire), (5, LeaseMethod::Release)] {
            let golden = [&[1, kind][..], &[7; 16], &[8; 16], &9_u64.to_le_bytes()].concat();
            assert_eq!(encode_lease(expected, sent).parts().concat(), golden);
            let read = ForwardedMessage::decode(&golden.into()).unwrap();
            assert!(
                matches!(read, ForwardedMessage::Lease { method, lease } if (method, lease) == (expected, sent))
            );
        }
    }

    #[test]
    fn leadership_offer_and_its_outcomes_round_trip() {
        let body: Bytes = encode_offer(ReplicaId(57)).parts().concat().into();
        let read = ForwardedMessage::decode(&body).unwrap();
        assert!(matches!(read, ForwardedMessage::OfferLeadership { to: ReplicaId(57) }));
        for outcome in [
            Ok(()),
            Err(LeadershipError::NotLeader),
            Err(LeadershipError::NotVoter),
            Err(LeadershipError::Silent),
            Err(LeadershipError::Behind { entries: 1 << 40 }),
            Err(LeadershipError::NotTaken),
        ] {
            assert_eq!(decode_offer_outcome(&encode_offer_outcome(outcome)), outcome);
        }
        assert_eq!(decode_offer_outcome(&[]), Err(LeadershipError::NotLeader));
    }
}

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::engine::entry::{LeaderId, Membership, NodeAddress};

fn log_id(term: u64, index: u64) -> LogId {
    LogId { leader_id: LeaderId { term, node_id: 1 }, index }
}

fn stored(index: u64, voters: &[u64]) -> StoredMembership {
    let nodes: BTreeMap<u64, NodeAddress> =
        voters.iter().map(|voter| (*voter, NodeAddress::default())).collect();
    let membership = Membership::new(vec![voters.iter().copied().collect::<BTreeSet<_>>()], nodes).unwrap();
    StoredMembership::new(Some(log_id(1, index)), membership)
}

fn anchored() -> Checkpoint {
    let anchor = Anchor { position: position_of(log_id(1, 4)), next_offset: 40 };
    Checkpoint {
        applied: log_id(2, 9),
        next_offset: 90,
        live_from: 10,
        memberships: vec![stored(0, &[1]), stored(6, &[1, 2])],
        anchor: Some(anchor),
        installed: false,
        machine: Bytes::from_static(b"state"),
    }
}

#[test]
fn checkpoint_encoding_is_stable() {
    let checkpoint = Checkpoint { memberships: vec![], ..anchored() };
    let golden = concat!(
        "0100",                                               // version, installed
        "020000000000000001000000000000000900000000000000",   // applied
        "5a000000000000000a00000000000000",                   // next offset, full from
        "01010000000000000001000000000000000400000000000000", // anchor
        "2800000000000000",                                   // its offset
        "00000000",                                           // memberships
        "7374617465",                                         // the machine's
    );
    let hex = hex::encode(checkpoint.encode());
    assert_eq!(hex, golden);
    assert_eq!(Checkpoint::decode(checkpoint.encode().into()), Ok(checkpoint));
}

#[test]
fn anchored_snapshot_uses_the_anchor_position_and_its_membership() {
    let snapshot = anchored().to_snapshot().unwrap();
    assert_eq!(snapshot.meta.last_log_id, Some(log_id(1, 4)));
    assert_eq!(snapshot.meta.last_membership, stored(0, &[1]));
}

#[test]
fn nothing_trimmed_means_no_snapshot() {
    let anchor = Some(Anchor { position: Position::default(), next_offset: 0 });
    assert!(Checkpoint { anchor, ..anchored() }.to_snapshot().is_none());
}

#[test]
fn unanchored_snapshot_uses_the_applied_position() {
    let snapshot = Checkpoint { anchor: None, ..anchored() }.to_snapshot().unwrap();
    assert_eq!(snapshot.meta.last_log_id, Some(log_id(2, 9)));
    assert_eq!(snapshot.meta.last_membership, stored(6, &[1, 2]));
}

#[test]
fn installed_snapshot_replays_from_its_base_to_its_state_index() {
    let base = log_id(1, 4);
    let sent = Checkpoint::decode(anchored().to_snapshot().unwrap().snapshot).unwrap();
    let installed = sent.rebased(base, stored(0, &[1])).unwrap();
    assert_eq!((installed.applied, installed.next_offset), (base, 40));
    assert_eq!(installed.live_from, 10);
    assert_eq!(installed.memberships, vec![stored(0, &[1])]);
    assert!(installed.installed);
    assert_eq!(installed.base().map(|base| base.position.index), Some(4));
}

#[test]
fn snapshot_with_mismatched_base_is_rejected() {
    assert!(anchored().rebased(log_id(1, 5), stored(0, &[1])).is_err());
}

#[test]
fn truncated_checkpoint_is_rejected() {
    let bytes = anchored().encode();
    for end in 0..bytes.len() - anchored().machine.len() {
        assert!(Checkpoint::decode(Bytes::copy_from_slice(&bytes[..end])).is_err(), "cut at {end}");
    }
}

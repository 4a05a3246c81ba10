//! Tests of followers that have only their disk reserve left.

use fanfare_log::MemoryFileSystem;
use tokio::time::timeout;

use super::{
    cluster::{assert_same, leader, publish, three_on, trim_to},
    node::{DEADLINE, RESERVE_BYTES, eventually},
};
use crate::transport::memory::MemoryNetwork;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_use_their_reserve_only_to_reach_a_trim() {
    let (network, disks) = (MemoryNetwork::default(), [(); 3].map(|()| MemoryFileSystem::default()));
    let nodes = three_on(&network, &disks).await;
    let (at, term) = leader(&nodes).await;
    let (led, [first, second]) = (&nodes[at], [(at + 1) % 3, (at + 2) % 3]);
    publish(led, term, 20).await;
    assert_same(&nodes[first], led, 0).await;

    // One full follower falls behind, and the group continues without it.
    disks[first].leave_free(RESERVE_BYTES / 2);
    let end = nodes[first].group.log().bounds().next_offset;
    for _ in 0..20 {
        publish(led, term, 1).await;
    }
    assert_eq!(nodes[first].group.log().bounds().next_offset, end);
    assert!(!led.group.is_quorum_full());

    // With two, the entries in the leader's log must still be committed, or no trim could follow them.
    disks[second].leave_free(RESERVE_BYTES / 2);
    publish(led, term, 5).await;
    assert!(led.group.is_quorum_full());
    let anchor = trim_to(led, term, 10).await;
    for follower in [first, second] {
        nodes[follower].purges_upto(anchor.position.index).await;
    }

    disks[first].leave_free(2 * RESERVE_BYTES);
    timeout(DEADLINE, eventually(|| !led.group.is_quorum_full())).await.expect("a quorum has space again");
}

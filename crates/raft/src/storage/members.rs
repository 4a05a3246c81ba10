//! A marker file that records whether a group has ever had more than one member.
//!
//! The log and checkpoint also contain the membership, but both may be damaged when an operator runs `accept-loss`.
//!
//! Invariant: the marker is durable before the log or checkpoint contains a membership with another member.

use fanfare_environment::Environment;
use fanfare_log::{Fatal, OpenError, Store};
use tokio::sync::Mutex;

use crate::{
    engine::entry::{Membership, StoredMembership, encoding},
    id::GroupId,
};

const VERSION: u32 = 1;

/// Manages one replica's marker file.
pub(crate) struct MembersRecord {
    store: Store,
    environment: Environment,
    file: String,
    is_written: Mutex<bool>,
}

impl MembersRecord {
    pub(crate) fn new(store: Store, group: GroupId, environment: Environment) -> Self {
        Self { store, environment, file: file_name(group), is_written: Mutex::new(false) }
    }

    /// Durably writes the marker if the membership has several members. Writes at most once after each startup.
    pub(crate) async fn note(&self, membership: &Membership) -> Result<(), Fatal> {
        if !has_several(membership) {
            return Ok(());
        }
        let mut is_written = self.is_written.lock().await;
        if *is_written {
            return Ok(());
        }
        let (store, file, bytes) =
            (self.store.clone(), self.file.clone(), encoding::encode_membership(membership));
        self.environment.run_blocking(move || store.save_file(&file, VERSION, &bytes)).await?;
        *is_written = true;
        Ok(())
    }
}

/// Describes the evidence that the group has had several members, or returns `None` if there is none. `memberships`
/// comes from the checkpoint. Blocking.
pub(crate) fn evidence_of_peers(
    store: &Store,
    group: GroupId,
    memberships: &[StoredMembership],
) -> Result<Option<String>, OpenError> {
    let known = memberships.iter().map(StoredMembership::membership).find(|known| has_several(known));
    if let Some(membership) = known {
        return Ok(Some(described(membership)));
    }
    let file = file_name(group);
    let unreadable =
        |reason: &dyn std::fmt::Display| format!("its record in {file} cannot be read ({reason})");
    match store.load_file(&file) {
        Ok(None) => Ok(None),
        Ok(Some((_, bytes))) => Ok(Some(match encoding::decode_membership(&bytes) {
            Ok(membership) => described(&membership),
            Err(malformed) => unreadable(&malformed),
        })),
        // The file's existence is sufficient evidence, because only multi-member groups have one.
        Err(error @ (OpenError::Corrupt { .. } | OpenError::Newer { .. } | OpenError::Io(_))) => {
            Ok(Some(unreadable(&error)))
        }
        Err(other) => Err(other),
    }
}

fn has_several(membership: &Membership) -> bool {
    membership.nodes().count() > 1
}

fn described(membership: &Membership) -> String {
    let members = membership.nodes().map(|(replica, at)| format!("replica {replica} on node {}", at.node));
    members.collect::<Vec<_>>().join(", ")
}

/// Returns the name of a group's marker file.
fn file_name(group: GroupId) -> String {
    format!("members-{group}")
}

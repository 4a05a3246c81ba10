//! Chooses the next bootstrap step for an initial member. Performs no I/O.

use super::BootstrapError;
use crate::initial_members::BootstrapState;

/// The state that another initial member reported, or the reason why the request failed.
#[derive(Clone, Debug)]
pub(super) struct PeerState {
    pub(super) number: u64,
    pub(super) state: Result<BootstrapState, String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum BootstrapStep {
    Wait {
        why: String,
    },
    /// Generate a new cluster id and join that cluster.
    CreateCluster,
    /// Join the given cluster.
    Join {
        cluster: [u8; 16],
    },
    /// Finish bootstrapping, because all initial members have joined.
    Finish,
    /// Wait for an operator. The cluster already exists, and this node may have voted before it lost its data.
    AwaitReplacement,
}

/// Returns the next step for node `number`, given the states of all other initial members.
///
/// # Errors
/// Fails if the members belong to different clusters.
pub(super) fn next(
    own: BootstrapState,
    number: Option<u64>,
    others: &[PeerState],
) -> Result<BootstrapStep, BootstrapError> {
    let own_cluster = match own {
        BootstrapState::Empty => None,
        BootstrapState::Member(own) | BootstrapState::Bootstrapped(own) => Some(own.cluster),
    };
    let (mut known, mut unreached, mut empty) = (own_cluster, None, None);
    for PeerState { number, state } in others {
        let theirs = match state {
            Err(why) => {
                unreached.get_or_insert(why);
                continue;
            }
            Ok(BootstrapState::Empty) => {
                empty.get_or_insert(*number);
                continue;
            }
            Ok(BootstrapState::Bootstrapped(_)) if own_cluster.is_none() => {
                return Ok(BootstrapStep::AwaitReplacement);
            }
            Ok(BootstrapState::Member(theirs) | BootstrapState::Bootstrapped(theirs)) => theirs.cluster,
        };
        if *known.get_or_insert(theirs) != theirs {
            return Err(BootstrapError(format!(
                "node {number} belongs to another cluster: an initial member has a data directory from an earlier \
                 cluster; remove that directory if you no longer need its data"
            )));
        }
    }
    let is_bootstrapped =
        |response: &PeerState| matches!(response.state, Ok(BootstrapState::Bootstrapped(_)));
    match own {
        // A peer only finishes bootstrapping after it has seen all members join, including this one.
        BootstrapState::Member(_) if others.iter().any(is_bootstrapped) => Ok(BootstrapStep::Finish),
        BootstrapState::Bootstrapped(_) => Ok(BootstrapStep::Finish),
        BootstrapState::Empty | BootstrapState::Member(_) if unreached.is_some() => {
            let why = unreached.cloned().unwrap_or_default();
            Ok(BootstrapStep::Wait { why: format!("waiting for all initial members: {why}") })
        }
        BootstrapState::Member(_) => match empty {
            Some(empty) => Ok(BootstrapStep::Wait { why: format!("waiting for node {empty} to join") }),
            None => Ok(BootstrapStep::Finish),
        },
        BootstrapState::Empty => match known {
            Some(cluster) => Ok(BootstrapStep::Join { cluster }),
            None if number == Some(1) => Ok(BootstrapStep::CreateCluster),
            None => Ok(BootstrapStep::Wait { why: "waiting for node 1 to create the cluster".to_owned() }),
        },
    }
}

//! `fanfare.v1.ClusterService`.

use fanfare_control::{
    ClusterControl, ClusterStatus, LeaderChangeError, MembershipChangeError, NodeState, NodeStatus,
    PartitionStatus, ReplicaState,
};
use fanfare_model::BrokerId;
use fanfare_proto::v1;
use tonic::{Request, Response, Status};

use crate::{
    auth,
    problem::{Condition, Problem},
};

/// Implements the cluster administration service.
pub(super) struct ClusterNodes(pub(super) ClusterControl);

impl ClusterNodes {
    /// Returns a handle whose changes are attributed to the caller in the audit log.
    fn by<T>(&self, request: &Request<T>) -> Result<ClusterControl, Problem> {
        Ok(ClusterControl { catalog: self.0.catalog.by(auth::tenant(request)?), ..self.0.clone() })
    }
}

#[tonic::async_trait]
impl v1::cluster_service_server::ClusterService for ClusterNodes {
    async fn get_cluster(
        &self,
        _request: Request<v1::GetClusterRequest>,
    ) -> Result<Response<v1::GetClusterResponse>, Status> {
        let ClusterStatus { nodes, partitions } = self.0.status().await;
        Ok(Response::new(v1::GetClusterResponse {
            nodes: nodes.iter().map(node).collect(),
            partitions: partitions.iter().map(partition).collect(),
        }))
    }

    async fn replace_node(
        &self,
        request: Request<v1::ReplaceNodeRequest>,
    ) -> Result<Response<v1::ReplaceNodeResponse>, Status> {
        let v1::ReplaceNodeRequest { id, address } = request.get_ref().clone();
        let address = Some(address).filter(|address| !address.is_empty());
        let broker =
            self.by(&request)?.replace(BrokerId(id), address.as_deref()).await.map_err(Problem::from)?;
        let expected = NodeStatus {
            broker,
            state: NodeState::Expected,
            votes_in_catalog: false,
            leads_catalog: false,
            is_drained: false,
        };
        Ok(Response::new(v1::ReplaceNodeResponse { node: Some(node(&expected)) }))
    }

    async fn drain_node(
        &self,
        request: Request<v1::DrainNodeRequest>,
    ) -> Result<Response<v1::DrainNodeResponse>, Status> {
        let id = BrokerId(request.get_ref().id);
        self.by(&request)?.drain(id).await.map_err(Problem::from)?;
        Ok(Response::new(v1::DrainNodeResponse {}))
    }

    async fn undrain_node(
        &self,
        request: Request<v1::UndrainNodeRequest>,
    ) -> Result<Response<v1::UndrainNodeResponse>, Status> {
        let id = BrokerId(request.get_ref().id);
        self.by(&request)?.undrain(id).await.map_err(Problem::from)?;
        Ok(Response::new(v1::UndrainNodeResponse {}))
    }

    async fn upgrade_cluster(
        &self,
        request: Request<v1::UpgradeClusterRequest>,
    ) -> Result<Response<v1::UpgradeClusterResponse>, Status> {
        let format_version = self.by(&request)?.upgrade().await.map_err(Problem::from)?;
        Ok(Response::new(v1::UpgradeClusterResponse { format_version }))
    }

    async fn transfer_leadership(
        &self,
        request: Request<v1::TransferLeadershipRequest>,
    ) -> Result<Response<v1::TransferLeadershipResponse>, Status> {
        let v1::TransferLeadershipRequest { partition, node_id } = request.get_ref().clone();
        let transferred = self.by(&request)?.transfer_leadership(&partition, BrokerId(node_id)).await;
        transferred.map_err(Problem::from)?;
        Ok(Response::new(v1::TransferLeadershipResponse {}))
    }
}

fn node(status: &NodeStatus) -> v1::ClusterNode {
    let state = match status.state {
        NodeState::Up => v1::NodeState::Up,
        NodeState::Down => v1::NodeState::Down,
        NodeState::Expected => v1::NodeState::Expected,
    };
    v1::ClusterNode {
        id: status.broker.id.0,
        address: status.broker.address.clone(),
        state: state.into(),
        votes_in_catalog: status.votes_in_catalog,
        leads_catalog: status.leads_catalog,
        drained: status.is_drained,
    }
}

fn partition(status: &PartitionStatus) -> v1::ClusterPartition {
    let replicas = status.replicas.iter().map(|replica| {
        let state = match replica.state {
            ReplicaState::Voter => v1::ReplicaState::Voter,
            ReplicaState::CatchingUp => v1::ReplicaState::CatchingUp,
            ReplicaState::Placed => v1::ReplicaState::Placed,
            ReplicaState::Failed => v1::ReplicaState::Failed,
            ReplicaState::Unreachable => v1::ReplicaState::Unreachable,
        };
        v1::PartitionReplica { node_id: replica.node.0, state: state.into() }
    });
    v1::ClusterPartition {
        name: status.partition.to_string(),
        leader_id: status.leader.map_or(0, |leader| leader.0),
        replicas: replicas.collect(),
    }
}

impl From<MembershipChangeError> for Problem {
    fn from(error: MembershipChangeError) -> Self {
        let message = error.to_string();
        match error {
            MembershipChangeError::Alone => Self::field("id", message),
            MembershipChangeError::Running { .. } => Self::new(Condition::InUse { kind: "node" }, message),
            MembershipChangeError::Leaderless { .. } => Self::new(Condition::NoLeader, message),
            MembershipChangeError::Change(error) => error.into(),
        }
    }
}

impl From<LeaderChangeError> for Problem {
    fn from(error: LeaderChangeError) -> Self {
        let message = error.to_string();
        match error {
            LeaderChangeError::UnknownPartition { .. } => {
                Self::request(Condition::PartitionUnknown, "partition", message)
            }
            LeaderChangeError::Drained { .. }
            | LeaderChangeError::NotVoter { .. }
            | LeaderChangeError::Silent { .. }
            | LeaderChangeError::Behind { .. }
            | LeaderChangeError::NotTaken { .. } => Self::new(Condition::NodeNotReady, message),
            LeaderChangeError::Leaderless { .. } => Self::new(Condition::NoLeader, message),
            LeaderChangeError::Change(error) => error.into(),
        }
    }
}

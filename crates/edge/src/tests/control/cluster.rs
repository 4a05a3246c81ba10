//! Tests the cluster service on a single node. `tests/cluster` covers three nodes.

use fanfare_proto::v1::{cluster_service_client::ClusterServiceClient, *};

use super::*;

#[tokio::test]
async fn single_node_rejects_cluster_operations_with_a_reason() {
    let node = Node::new().await;
    let account = node.caller("acme").await.tenant.account();
    let operator = new_key(&node.catalog, account, fanfare_catalog::Role::Operator).await;
    let mut client = ClusterServiceClient::with_interceptor(node.channel.clone(), Bearer(operator));
    let cluster = rpc(client.get_cluster(GetClusterRequest {})).await.unwrap();
    let own = &cluster.nodes[0];
    assert!(own.leads_catalog && !own.drained, "{own:?}");

    let last = rpc(client.drain_node(DrainNodeRequest { id: own.id })).await.unwrap_err();
    assert_eq!(summary(&last), (Code::FailedPrecondition, "LAST_UNDRAINED_NODE".to_owned()));
    let unknown = rpc(client.undrain_node(UndrainNodeRequest { id: 9 })).await.unwrap_err();
    assert_eq!(summary(&unknown), (Code::NotFound, "NODE_UNKNOWN".to_owned()));
    let mut transfer = async |partition: &str, node_id| {
        let request = TransferLeadershipRequest { partition: partition.to_owned(), node_id };
        rpc(client.transfer_leadership(request)).await.unwrap_err()
    };
    assert_eq!(field(&transfer("events/77", own.id).await), "partition");
    assert_eq!(summary(&transfer("events/0", 9).await).1, "NODE_UNKNOWN");
}

use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};

use super::*;

#[tokio::test]
async fn health_checks_cover_node_and_each_service() {
    use ServingStatus::{NotServing, ServiceUnknown, Serving};
    let node = Node::new().await;
    let mut client = HealthClient::new(node.channel.clone());
    let request = |service: &str| HealthCheckRequest { service: service.to_owned() };
    let (publisher, sinks) = ("fanfare.v1.PublisherService", "fanfare.v1.SinkService");
    let mut watched = client.watch(request("")).await.unwrap().into_inner();
    let table = [
        (Readiness::Ready, [Serving, Serving, Serving]),
        (Readiness::RejectsEvents, [NotServing, NotServing, Serving]),
        (Readiness::Stopping, [NotServing; 3]),
        (Readiness::Ready, [Serving, Serving, Serving]),
    ];
    for (readiness, expected) in table {
        node.readiness.send_if_modified(|now| std::mem::replace(now, readiness) != readiness);
        for (service, expected) in ["", publisher, sinks].into_iter().zip(expected) {
            let response = client.check(request(service)).await.unwrap().into_inner();
            assert_eq!(response.status(), expected, "{service:?} while {readiness:?}");
        }
        let update =
            timeout(DEADLINE, watched.message()).await.expect("the change is reported").unwrap().unwrap();
        assert_eq!(update.status(), expected[0], "watched while {readiness:?}");
    }
    for unknown in ["fanfare.v1.NoService", "fanfare.v1", "SinkService"] {
        assert_eq!(client.check(request(unknown)).await.unwrap_err().code(), Code::NotFound, "{unknown}");
    }
    let mut unknown = client.watch(request("nope")).await.unwrap().into_inner();
    let update =
        timeout(DEADLINE, unknown.message()).await.expect("the response arrives in time").unwrap().unwrap();
    assert_eq!(update.status(), ServiceUnknown);
}

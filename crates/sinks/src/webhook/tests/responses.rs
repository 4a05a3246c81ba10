//! Responses whose headers are unusual or invalid.

use super::*;

async fn outcome_of(response: String) -> Outcome {
    let (address, _serving) = raw_server(response.leak().as_bytes(), End::Wait).await;
    attempt_one(&timed_sink(&config(&format!("http://{address}/")), 30_000)).await
}

fn cookies(count: usize, bytes: usize) -> String {
    vec![format!("set-cookie: a={}", "x".repeat(bytes)); count].join("\r\n")
}

#[tokio::test]
async fn untidy_headers_do_not_hide_retry_after() {
    for headers in [&cookies(5, 4096), "x-folded: a\r\n b", "X-Powered-By : a", "no colon", "bad name: a"] {
        let outcome = outcome_of(format!(
            "HTTP/1.1 429 No\r\n{headers}\r\nretry-after: 7\r\ncontent-length: 0\r\n\r\n"
        ))
        .await;
        let expected = Some(Duration::from_secs(7));
        assert!(
            matches!(outcome, Outcome::Throttled { after, .. } if after == expected),
            "{headers:.20}: {outcome:?}"
        );
    }
}

#[tokio::test]
async fn status_decides_the_outcome_if_the_headers_are_unreadable() {
    for (version, headers) in [
        ("HTTP/1.1", cookies(20, 4096).as_str()),
        ("HTTP/1.1", &cookies(200, 1)),
        ("HTTP/1.1", "content-length: 0\r\ncontent-length: 1"),
        ("HTTP/1.1", "content-length: none"),
        ("HTTP/1.1", "x-null: \0"),
        ("HTTP/1.0", "transfer-encoding: chunked"),
        ("HTTP/1.1 ", "content-length: 0"),
    ] {
        let response = |status| format!("{version} {status} Any\r\n{headers}\r\n\r\n");
        assert_eq!(outcome_of(response(200)).await, Outcome::OK, "{version} {headers:.40}");
        assert_eq!(why(&outcome_of(response(500)).await).status, 500, "{version} {headers:.40}");
    }
    let interim = outcome_of("HTTP/1.1 100 Continue\r\n\r\nnot HTTP\r\n\r\n".to_owned()).await;
    assert_eq!(why(&interim).class, Failure::PROTOCOL);
}

#[tokio::test]
async fn status_of_the_previous_response_is_never_reused() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let sink = sink(&config(&format!("http://{}/", listener.local_addr().unwrap())));
    let serve = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        for response in ["HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n", "not HTTP\r\n\r\n"] {
            let mut request = Vec::new();
            while !request.ends_with(b"}") {
                assert!(stream.read_buf(&mut request).await.unwrap() > 0, "the client ended the connection");
            }
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    };
    let ((), (first, second)) =
        tokio::join!(serve, async { (attempt_one(&sink).await, attempt_one(&sink).await) });
    assert_eq!((first, why(&second).class), (Outcome::OK, Failure::PROTOCOL));
}

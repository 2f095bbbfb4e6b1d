//! Tests the REST client's retries and failover against mock dispatchers, and when it reports an outcome as unknown.

use super::*;
use crate::cli::Globals;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

/// Starts a server that responds to three requests with `status`, and returns its address. With `None`, it closes each
/// connection without a response.
async fn server(status: Option<&'static str>) -> String {
    balancer(vec![status; 3]).await
}

/// Like [`server`], but with one status for each request, as from a load balancer in front of several dispatchers.
async fn balancer(statuses: Vec<Option<&'static str>>) -> String {
    let listener = TcpListener::bind(testkit::own_port()).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        for status in statuses {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert_ne!(stream.read(&mut [0; 4096]).await.unwrap(), 0);
            if let Some(status) = status {
                let raw = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
                stream.write_all(raw.as_bytes()).await.unwrap();
            }
        }
    });
    address
}

/// Sends an idempotent request with brief retries, and returns the response's status.
async fn post(addresses: Vec<String>) -> Result<u16, Failure> {
    post_with(addresses, Retries::Brief, IDEMPOTENT).await
}

/// The values of the client's parameter `repeatable`.
const IDEMPOTENT: bool = true;
const NOT_IDEMPOTENT: bool = false;

async fn post_with(addresses: Vec<String>, retries: Retries, repeatable: bool) -> Result<u16, Failure> {
    let urls = addresses.iter().map(|address| format!("http://{address}")).collect();
    let dispatchers =
        Dispatchers::new(&Globals { retries, ..Globals::offline(None, Duration::from_secs(60)) }, urls)?;
    let sent = dispatchers.send(Method::POST, "/run-async", repeatable, async |request| Ok(request)).await;
    sent.map(|response| response.status().as_u16())
}

#[tokio::test(start_paused = true)]
async fn only_an_idempotent_request_is_retried_at_the_same_address() {
    testkit::pace_clock();
    let (bad_gateway, busy, ok) = (Some("502 Bad Gateway"), Some("503 Service Unavailable"), Some("200 OK"));
    for transient_failure in [bad_gateway, busy, None] {
        assert_eq!(
            post(vec![balancer(vec![transient_failure, transient_failure, ok]).await]).await.unwrap(),
            200,
            "{transient_failure:?}"
        );
    }
    // Three failures exhaust the brief retries, but not those of a submission.
    let failing_over = || balancer(vec![bad_gateway, None, bad_gateway, ok]);
    assert!(post(vec![failing_over().await]).await.unwrap_err().is_unknown());
    assert_eq!(post_with(vec![failing_over().await], Retries::Submission, IDEMPOTENT).await.unwrap(), 200);
    let unsafe_request =
        post_with(vec![balancer(vec![bad_gateway, ok]).await], Retries::Submission, NOT_IDEMPOTENT).await;
    assert!(unsafe_request.unwrap_err().is_unknown());
    // A later rejection says nothing about the attempt that got no response.
    assert!(post(vec![balancer(vec![None, busy, busy]).await]).await.unwrap_err().is_unknown());
}

const OVERLOADED: Option<&str> =
    Some("503 Service Unavailable\r\nretry-after: 1\r\nx-error-code: OVERLOADED");

#[tokio::test(start_paused = true)]
async fn any_request_is_retried_with_backoff_after_an_overload() {
    testkit::pace_clock();
    let addresses = vec![
        balancer(vec![OVERLOADED; 3]).await,
        balancer(vec![OVERLOADED, OVERLOADED, Some("200 OK")]).await,
    ];
    let started = tokio::time::Instant::now();
    assert_eq!(post_with(addresses, Retries::Brief, NOT_IDEMPOTENT).await.unwrap(), 200);
    assert!(started.elapsed() > Duration::from_secs(5));
}

#[tokio::test(start_paused = true)]
async fn a_lasting_overload_is_reported_unless_an_outcome_is_unknown() {
    testkit::pace_clock();
    let lasting = Some("429 Too Many Requests\r\nretry-after: 3600\r\nx-error-code: OVERLOADED");
    assert_eq!(post(vec![balancer(vec![OVERLOADED, lasting]).await]).await.unwrap(), 429);
    for first in [None, Some("503 Service Unavailable\r\nretry-after: 1")] {
        let failure = post(vec![balancer(vec![first, lasting]).await]).await.unwrap_err();
        assert!(failure.is_unknown() && failure.to_string().contains("overloaded"), "{failure}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_upload_to_a_silent_dispatcher_continues_on_the_next() {
    testkit::pace_clock();
    let silent = TcpListener::bind(testkit::own_port()).await.unwrap();
    let urls = [silent.local_addr().unwrap().to_string(), server(Some("200 OK")).await];
    let urls = urls.iter().map(|address| format!("http://{address}")).collect();
    tokio::spawn(async move {
        let (mut stream, _) = silent.accept().await.unwrap();
        assert_ne!(stream.read(&mut [0; 4096]).await.unwrap(), 0);
        tokio::time::advance(Duration::from_secs(60)).await;
        std::future::pending::<()>().await;
    });
    let dispatchers = Dispatchers::new(&Globals::offline(None, Duration::from_secs(60)), urls).unwrap();
    let (_progress, sent) = tokio::sync::watch::channel((0, 1));
    let dispatchers = dispatchers.uploading(sent);
    let sent = dispatchers.send(Method::POST, "/run-async", IDEMPOTENT, async |request| Ok(request)).await;
    assert_eq!(sent.unwrap().status(), 200);
}

#[tokio::test(start_paused = true)]
async fn a_503_fails_over_to_the_next_dispatcher_but_a_plain_429_does_not() {
    testkit::pace_clock();
    let (busy, ready) = (server(Some("503 Service Unavailable")).await, server(Some("200 OK")).await);
    assert_eq!(post(vec![busy, ready]).await.unwrap(), 200);
    assert_eq!(post(vec![server(Some("503 Service Unavailable")).await]).await.unwrap(), 503);
    // A 429 without the code OVERLOADED is final, so the second dispatcher is not tried.
    let (full, ready) = (server(Some("429 Too Many Requests")).await, server(Some("200 OK")).await);
    assert_eq!(post(vec![full, ready]).await.unwrap(), 429);
}

#[tokio::test(start_paused = true)]
async fn a_dispatcher_that_its_proxy_cannot_reach_is_skipped() {
    testkit::pace_clock();
    let (dead, ready) = (server(Some("502 Bad Gateway")).await, server(Some("200 OK")).await);
    assert_eq!(post(vec![format!("{dead}/prefix"), ready]).await.unwrap(), 200);
}

#[tokio::test]
async fn the_redirect_or_error_page_of_a_proxy_is_an_error() {
    let http = reqwest::Client::builder().no_proxy().redirect(proxy::redirects(false)).build().unwrap();
    for (head, advice) in [
        ("301 Moved Permanently\r\nlocation: /run-async/", "to /run-async/; set advertise.rest"),
        ("413 Too Large\r\ncontent-type: text/html", "raise its limit"),
    ] {
        let response = http.post(format!("http://{}", server(Some(head)).await)).send().await.unwrap();
        let error = success(response).await.unwrap_err().to_string();
        assert!(error.contains(advice), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_later_response_hides_an_attempt_that_may_have_been_applied() {
    testkit::pace_clock();
    let (unavailable, frozen) =
        (Some("503 Service Unavailable"), Some("503 Service Unavailable\r\nx-error-code: FROZEN"));
    let (missing, invalid) = (Some("404 Not Found"), Some("400 Bad Request"));
    // The last column is whether the call fails with an unknown outcome, or `None` if the call succeeds.
    for (method, path, statuses, is_unknown) in [
        (Method::POST, "/run-async", vec![unavailable; 3], Some(true)),
        (Method::POST, "/run-async", vec![unavailable, frozen], Some(true)),
        (Method::POST, "/run-async", vec![None, Some("401 Unauthorized")], Some(true)),
        (Method::POST, "/run-async", vec![None, Some("429 Too Many Requests")], Some(true)),
        (Method::POST, "/run-async", vec![None, missing], Some(true)),
        (Method::POST, "/run-async", vec![Some("500 Internal Server Error")], Some(true)),
        (Method::POST, "/run-async", vec![None, invalid], Some(false)),
        (Method::POST, "/run-async", vec![frozen], Some(false)),
        (Method::POST, "/run-preview", vec![None; 3], Some(false)),
        (Method::PUT, "/schedules/a?dry-run=true", vec![unavailable; 3], Some(false)),
        (Method::DELETE, "/schedules/a", vec![missing], Some(false)),
        (Method::DELETE, "/schedules/a", vec![None, missing], None),
        (Method::DELETE, "/schedules/a", vec![unavailable, missing], None),
        (Method::DELETE, "/jars/a", vec![None, Some("400 Bad Request\r\nx-error-code: NO_SUCH_JAR")], None),
        (
            Method::DELETE,
            "/schedules/a",
            vec![None, Some("404 Not Found\r\ncontent-type: text/html")],
            Some(true),
        ),
    ] {
        let urls = vec![format!("http://{}", balancer(statuses.clone()).await)];
        let dispatchers = Dispatchers::new(&Globals::offline(None, Duration::from_secs(60)), urls).unwrap();
        let result = dispatchers.call(method, path, IDEMPOTENT, async |request| Ok(request)).await;
        assert_eq!(result.err().map(|failure| failure.is_unknown()), is_unknown, "{path}: {statuses:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_outcome_is_unknown_only_if_the_request_was_sent() {
    testkit::pace_clock();
    let closed_port = testkit::closed_port().to_string();
    let message = |failure: Failure| failure.with_check_command("run status t1").to_string();
    let rejected = message(post(vec![closed_port]).await.unwrap_err());
    assert!(!rejected.contains("outcome is unknown"), "{rejected}");
    let lost = message(post(vec![server(None).await]).await.unwrap_err());
    assert!(lost.ends_with("the outcome is unknown: check with metactl run status t1"), "{lost}");
}

#[test]
fn the_text_of_a_warning_is_its_quoted_part() {
    let text = |value| warning_text(value).unwrap();
    assert_eq!(text("199 metastore \"only \\\"a\\\" holds it\""), "only \"a\" holds it");
    assert_eq!(text("199 - \"x\" \"Sun, 06 Nov 1994 08:49:37 GMT\""), "x");
    assert_eq!(warning_text("199 metastore x"), None);
    assert_eq!(warning_text("199 metastore \"x"), None);
}

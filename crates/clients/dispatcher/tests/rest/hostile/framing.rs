//! Tests the HTTP and multipart framing of uploads: wrong lengths, broken chunks, malformed forms, and clients that are
//! slow or disconnect.

use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::rig::{
    ANY_TEXT, BOUNDARY, NO_RESPONSE, Reply, TestServer, Then, form, form_of_parts, part, read_reply, request,
    with_headers,
};

const PATH: &str = "/icp/bad/1.0.0";
/// The position of the package name `bad` in a request that starts with `PUT /icp/bad/`.
const PACKAGE_NAME_BYTES: std::ops::Range<usize> = 9..12;

fn chunked(chunks: &[u8]) -> Vec<u8> {
    with_headers("PUT", PATH, "transfer-encoding: chunked\r\n", chunks)
}

fn put_with_headers(headers: &str, body: &[u8]) -> Vec<u8> {
    with_headers("PUT", PATH, headers, body)
}

/// Encodes a body as one chunk, followed by the terminating chunk.
fn chunk(body: &[u8]) -> Vec<u8> {
    [format!("{:x}\r\n", body.len()).as_bytes(), body, b"\r\n0\r\n\r\n"].concat()
}

/// Returns the cases: a description, the request, what the client does next, and text that the error must contain. The
/// response may be lost if the client has shut down its sending side.
fn broken_requests() -> Vec<(&'static str, Vec<u8>, Then, &'static str)> {
    let good = form(&[(b"a.jar", b"content"), (b"b.jar", b"more")]);
    // Cut the form before the end of its closing boundary.
    let cut = &good[..good.len() - 20];
    let large = b"x".repeat(100_000);
    let with_endless_tail = |before: &str| request("PUT", PATH, &[before.as_bytes(), &large].concat());
    let with_content_type = |content_type: &str| {
        put_with_headers(
            &format!("content-type: {content_type}\r\ncontent-length: {}\r\n", good.len()),
            &good,
        )
    };
    let with_length = |text: &str| put_with_headers(&format!("content-length: {text}\r\n"), &good);
    let headers: String = (0..40).map(|i| format!("x-{i}: y\r\n")).collect();
    let headers =
        format!("--{BOUNDARY}\r\n{headers}content-disposition: form-data; filename=\"a\"\r\n\r\nx\r\n");
    vec![
        ("a chunk without a size", chunked(b"xyz\r\nabc\r\n"), Then::Read, ANY_TEXT),
        ("a chunk size that overflows", chunked(b"fffffffffffffffff\r\nabc\r\n"), Then::Read, ANY_TEXT),
        ("a chunk that is longer than it says", chunked(b"3\r\nabcdef\r\n0\r\n\r\n"), Then::Read, ANY_TEXT),
        (
            "a chunk that is shorter than it says",
            chunked(b"ffff\r\nabc\r\n0\r\n\r\n"),
            Then::HalfClose,
            ANY_TEXT,
        ),
        ("no last chunk", chunked(&chunk(&good)[..good.len()]), Then::HalfClose, ANY_TEXT),
        ("a length that is too large", with_length("100000"), Then::HalfClose, ANY_TEXT),
        ("a length that is too small", with_length(&cut.len().to_string()), Then::Read, "was interrupted"),
        ("a negative length", with_length("-1"), Then::Read, ANY_TEXT),
        ("a length that is not a number", with_length("many"), Then::Read, ANY_TEXT),
        ("a length that overflows", with_length("99999999999999999999999"), Then::Read, ANY_TEXT),
        (
            "two lengths",
            put_with_headers("content-length: 5\r\ncontent-length: 6\r\n", &good),
            Then::Read,
            ANY_TEXT,
        ),
        ("a length of zero", put_with_headers("content-length: 0\r\n", b""), Then::Read, "was interrupted"),
        (
            "a truncated request",
            request("PUT", PATH, &good)[..good.len()].to_vec(),
            Then::HalfClose,
            ANY_TEXT,
        ),
        ("no boundary", with_content_type("multipart/form-data"), Then::Read, "not a multipart form"),
        (
            "another boundary",
            with_content_type("multipart/form-data; boundary=other"),
            Then::Read,
            "was interrupted",
        ),
        ("no closing boundary", request("PUT", PATH, cut), Then::Read, "was interrupted"),
        ("an empty body", request("PUT", PATH, b""), Then::Read, "was interrupted"),
        ("no form at all", request("PUT", PATH, &large), Then::Read, "exceed 65536 bytes"),
        (
            "an endless boundary line",
            with_endless_tail(&format!("--{BOUNDARY}")),
            Then::Read,
            "was interrupted",
        ),
        (
            "an endless part header",
            with_endless_tail(&format!("--{BOUNDARY}\r\nx-a: ")),
            Then::Read,
            "exceed 65536 bytes",
        ),
        (
            "too many headers of a part",
            request("PUT", PATH, &form_of_parts(vec![headers.into_bytes()])),
            Then::Read,
            ANY_TEXT,
        ),
        (
            "a part without a disposition",
            request("PUT", PATH, &form_of_parts(vec![part(b"", b"x")])),
            Then::Read,
            "at least one",
        ),
        (
            "a bare boundary",
            request("PUT", PATH, format!("--{BOUNDARY}\r\n").as_bytes()),
            Then::Read,
            "was interrupted",
        ),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_malformed_body_is_rejected_and_leaves_nothing() {
    let server = TestServer::start().await;
    for (number, (case, mut bytes, then, why)) in broken_requests().into_iter().enumerate() {
        // Give each case its own package name, because the test cannot know when the server notices a disconnect.
        bytes.splice(PACKAGE_NAME_BYTES, format!("b{number:02}").into_bytes());
        let Reply { status, text } = server.send(&bytes, then).await;
        let is_response_lost = status == NO_RESPONSE && then == Then::HalfClose;
        assert!(status == 400 || is_response_lost, "{case}: {status} {text}");
        assert!(is_response_lost || text.contains(why), "{case}: {text}");
        server.until_clean(case).await;
        // Repeat the case with a client that disconnects before the last byte.
        bytes.splice(PACKAGE_NAME_BYTES, format!("g{number:02}").into_bytes());
        server.send(&bytes[..bytes.len() - 1], Then::Disconnect).await;
        server.until_clean(&format!("{case}, with a disconnect")).await;
    }
    let plain = with_headers("PUT", PATH, "content-type: text/plain\r\ncontent-length: 3\r\n", b"abc");
    assert_eq!(server.send(&plain, Then::Read).await.status, 415);
    server.until_clean("plain text").await;
    server.assert_serves().await;
    server.cluster.stop().await;
}

/// For example, Java's clients use chunked encoding, and curl sends `Expect: 100-continue`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unusual_but_valid_bodies_are_accepted() {
    let server = TestServer::start().await;
    let good = form(&[(b"a.jar", b"content")]);
    let one_byte_chunks: Vec<u8> =
        good.iter().flat_map(|byte| [b"1\r\n", &[*byte][..], b"\r\n"].concat()).collect();
    let preamble = [b"to be ignored\r\n", &good[..], b"and this too"].concat();
    let upper = "Content-Type: Multipart/Form-Data; boundary=B0undary";
    let upper_case_head = format!(
        "PUT {PATH} HTTP/1.1\r\nhost: localhost\r\n{upper}\r\ncontent-length: {}\r\n\r\n",
        good.len()
    );
    let file_part = good[..good.len() - format!("--{BOUNDARY}--\r\n").len()].to_vec();
    // The limit of 65536 bytes applies to a part's headers, so a text field may be larger.
    let note = form_of_parts(vec![part(b"form-data; name=\"note\"", &b"x".repeat(200_000)), file_part]);
    for (case, bytes) in [
        ("one chunk", chunked(&chunk(&good))),
        ("one chunk per byte", chunked(&[&one_byte_chunks[..], b"0\r\n\r\n"].concat())),
        ("text before and after", request("PUT", PATH, &preamble)),
        ("upper case", [upper_case_head.as_bytes(), &good].concat()),
        ("a text before the file", request("PUT", PATH, &note)),
        ("a form in a form", request("PUT", PATH, &form(&[(b"a", &form(&[(b"../x", b"y")]))]))),
        ("an empty file", request("PUT", PATH, &form(&[(b"empty", b"")]))),
    ] {
        let reply = server.send(&bytes, Then::Read).await;
        assert_eq!(reply.status, 200, "{case}: {}", reply.text);
        server.remove(PATH).await;
        server.until_clean(case).await;
    }
    // With `Expect: 100-continue`, the client gets 100 for valid headers, and otherwise the error before it sends the
    // body.
    // The second path is invalid, because a package cannot be created with the version `latest`.
    for (path, wanted) in [(PATH, "HTTP/1.1 100"), ("/icp/bad/latest", "HTTP/1.1 400")] {
        let mut socket = TcpStream::connect(server.cluster.dispatchers[0].rest_address).await.unwrap();
        let headers = format!("expect: 100-continue\r\ncontent-length: {}\r\n", good.len());
        socket.write_all(&with_headers("PUT", path, &headers, b"")).await.unwrap();
        let mut first = [0; "HTTP/1.1 100".len()];
        tokio::time::timeout(crate::support::WAIT_TIMEOUT, socket.read_exact(&mut first))
            .await
            .unwrap()
            .unwrap();
        assert_eq!(String::from_utf8_lossy(&first), wanted);
        if path == PATH {
            socket.write_all(&good).await.unwrap();
            let mut rest = [0; " Continue\r\n\r\n".len()];
            socket.read_exact(&mut rest).await.unwrap();
            assert_eq!(read_reply(&mut socket).await.status, 200);
        }
    }
    server.remove(PATH).await;
    server.assert_serves().await;
    server.cluster.stop().await;
}

/// The error must reach a client that keeps sending a large body after the rejection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_is_still_sending_receives_the_error() {
    let server = TestServer::start().await;
    let large = vec![b'x'; 32 << 20];
    let bad = form(&[(b"../x", b""), (b"large", &large)]);
    for (case, bytes, status, why) in [
        ("a bad path first", request("PUT", PATH, &bad), 400, "`..`"),
        ("a bad parameter", request("PUT", "/icp/bad/1.0.0?node=x", &bad), 400, "did you mean"),
        ("a bad version", request("PUT", "/icp/bad/latest", &bad), 400, "latest"),
        ("an unknown route", request("PUT", "/nowhere", &bad), 404, "nowhere"),
        (
            "no form",
            with_headers("PUT", PATH, "content-type: a/b\r\ncontent-length: 33554432\r\n", &large),
            415,
            ANY_TEXT,
        ),
        ("a broken form", request("PUT", PATH, &large), 400, "65536"),
    ] {
        let reply = server.send(&bytes, Then::Read).await;
        assert_eq!(reply.status, status, "{case}: {}", reply.text);
        assert!(reply.text.contains(why), "{case}: {}", reply.text);
        server.until_clean(case).await;
    }
    server.assert_serves().await;
    server.cluster.stop().await;
}

/// A client may send arbitrarily slowly, but only until the `timeout_ms` of its request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_upload_fails_at_its_timeout() {
    let server = TestServer::start().await;
    let good = form(&[(b"a.jar", b"content")]);
    // Each client declares 100,000 bytes, sends the first 80, and continues with one byte every 100 ms.
    let head =
        with_headers("PUT", "/icp/bad/1.0.0?timeout_ms=1000", "content-length: 100000\r\n", &good[..80]);
    let begun = Instant::now();
    let mut clients = Vec::new();
    for _ in 0..3 {
        let mut socket = TcpStream::connect(server.cluster.dispatchers[0].rest_address).await.unwrap();
        socket.write_all(&head).await.unwrap();
        clients.push(socket);
    }
    let mut statuses = Vec::new();
    for socket in clients {
        let (mut from, mut to) = socket.into_split();
        let dripping = async move {
            // This sleep simulates the slow client. It does not wait for anything.
            while to.write_all(b"x").await.is_ok() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let reading = read_reply(&mut from);
        statuses.push(tokio::select! { reply = reading => reply.status, () = dripping => NO_RESPONSE });
    }
    assert!(begun.elapsed() < Duration::from_secs(30), "{:?}", begun.elapsed());
    statuses.sort_unstable();
    assert_eq!(statuses, [409, 409, 504], "one upload reserves the name and times out; the others conflict");
    server.until_clean("slow clients").await;
    // A declared length that exceeds the free disk space is rejected before the disk fills up.
    let huge = with_headers("PUT", PATH, "content-length: 1000000000000000\r\n", &good[..80]);
    let reply = server.send(&huge, Then::Read).await;
    assert!(reply.text.contains("not enough disk space"), "{} {}", reply.status, reply.text);
    server.until_clean("a petabyte").await;
    server.assert_serves().await;
    server.cluster.stop().await;
}

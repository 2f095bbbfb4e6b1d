//! Tests that the REST API and the node API reject an oversized `Content-Length` before they read the body.

use std::net::SocketAddr;

use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::support::{Cluster, D1, WAIT_TIMEOUT};

const FORM: &str = "multipart/form-data; boundary=x";
const JSON: &str = "application/json";
const EXPECT: &str = "expect: 100-continue\r\n";

/// Sends only the headers of a 5 GiB request.
async fn send_headers(address: SocketAddr, route: &str, content_type: &str, extra: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let length = 5_u64 << 30;
    let head = format!(
        "{route} HTTP/1.1\r\nhost: localhost\r\ncontent-type: {content_type}\r\ncontent-length: {length}\r\n{extra}\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    stream
}

/// Reads the status of the first response, interim or final.
async fn status(stream: impl tokio::io::AsyncRead + Unpin) -> u16 {
    let mut line = String::new();
    timeout(WAIT_TIMEOUT, BufReader::new(stream).read_line(&mut line)).await.unwrap().unwrap();
    line.split(' ').nth(1).unwrap().parse().unwrap()
}

#[tokio::test]
async fn no_route_sends_100_continue_for_an_oversized_body() {
    let mut cluster = Cluster::without_dispatchers();
    let _directory = cluster.add_hosting_dispatcher("d1").await;
    // This Flink never responds. It only enables the routes that the dispatcher forwards.
    let flink = std::net::TcpListener::bind(testkit::own_port()).unwrap();
    cluster.add_dispatcher_with_flink(flink.local_addr().unwrap().to_string()).await;
    let jar = cluster.upload().await;
    // Begin a package upload with one file of 3 bytes, so that the routes that receive a file have an operation id.
    let digest = blake3::hash(b"abc").to_hex();
    let list = json!({ "files": [{ "path": "a", "size": 3, "blake3": digest.as_str() }] });
    // The byte order mark shows that file lists are decoded like other JSON.
    let list = format!("\u{feff}{list}").into_bytes();
    let begun = cluster.send(D1, "PUT", "/icp/a/1.0.0", &[("content-type", JSON)], list).await;
    let op = begun.json["op"].as_str().unwrap_or_else(|| panic!("{}", begun.text));
    // REST requests go to the dispatcher with Flink, and node requests to the dispatcher that runs a node.
    let rest = cluster.dispatchers[1].rest_address;
    let node = cluster.dispatchers[0].node_address.unwrap();
    let job = "a".repeat(32);
    for (address, route, content_type, wanted) in [
        (rest, "POST /jars/upload", FORM, 413),
        (rest, "POST /run-async", FORM, 413),
        (rest, "POST /run-async", JSON, 413),
        (rest, &format!("POST /jars/{jar}/run"), JSON, 413),
        (rest, &format!("POST /jars/{jar}/plan"), JSON, 413),
        (rest, &format!("POST /jars/{jar}/run-application"), JSON, 413),
        (rest, "PUT /icp/b/1.0.0", JSON, 413),
        (rest, "POST /jobs", FORM, 413),
        (rest, &format!("POST /jobs/{job}/savepoints"), JSON, 413),
        (rest, &format!("PUT /jobs/{job}/resource-requirements"), JSON, 413),
        (rest, "POST /savepoint-disposal", JSON, 413),
        (node, "POST /packages/b/1.0.0", JSON, 413),
        (node, "POST /blobs/have", JSON, 413),
        // This length contradicts the size in the file list, which is a 400.
        (node, &format!("PUT /packages/a/1.0.0/files/{digest}?op={op}"), "a/b", 400),
    ] {
        assert_eq!(status(send_headers(address, route, content_type, EXPECT).await).await, wanted, "{route}");
    }
    // A client that sends no `Expect` header gets the response while it is still sending.
    let put_file = format!("PUT /icp/a/1.0.0/files/{digest}?op={op}");
    for (route, wanted) in [("POST /jars/upload", 413), (&put_file, 400)] {
        // The response must arrive before the client has sent 512 MiB, far more than the socket buffers hold.
        let (from, mut to) = send_headers(rest, route, FORM, "").await.into_split();
        let chunk = vec![0; 64 << 10];
        let mut sent = 0;
        let sending = async {
            while sent < 512 << 20 && to.write_all(&chunk).await.is_ok() {
                sent += chunk.len();
            }
        };
        tokio::select! {
            biased;
            found = status(from) => assert_eq!(found, wanted, "{route}"),
            () = sending => panic!("{route}: no response during the upload"),
        }
    }
    cluster.stop().await;
}

//! The fixture for malicious uploads: a dispatcher that hosts a node, a raw HTTP client, and a check for leftover files
//! and records.

use std::collections::BTreeSet;
use std::path::Path;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::support::{Cluster, D1, WAIT_TIMEOUT};

/// The boundary of every multipart form in these tests.
pub(crate) const BOUNDARY: &str = "B0undary";

/// As the expected part of an error, accepts any text.
pub(crate) const ANY_TEXT: &str = "";
/// The status of a [`Reply`] if the connection was closed without a response.
pub(crate) const NO_RESPONSE: u16 = 0;

/// The dispatcher under test, and its directory.
pub(crate) struct TestServer {
    pub cluster: Cluster,
    pub directory: tempfile::TempDir,
    /// The paths in the directory while no upload is in progress.
    baseline: BTreeSet<String>,
}

/// The response that the client has read.
#[derive(Debug, Clone)]
pub(crate) struct Reply {
    pub status: u16,
    pub text: String,
}

/// What the client does after it has sent the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Then {
    /// Reads the response.
    Read,
    /// Shuts down its sending side, and then reads the response.
    HalfClose,
    /// Closes the connection without reading.
    Disconnect,
}

impl TestServer {
    pub(crate) async fn start() -> Self {
        let mut cluster = Cluster::without_dispatchers();
        let directory = cluster.add_hosting_dispatcher("d1").await;
        let mut server = Self { cluster, directory, baseline: BTreeSet::new() };
        server.baseline = server.paths_on_disk();
        server.assert_serves().await;
        server
    }

    fn paths_on_disk(&self) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        list(self.directory.path(), self.directory.path(), &mut found);
        found
    }

    /// Returns a path next to the node's directories, at which no upload may create a file.
    pub(crate) fn outside_path(&self) -> String {
        self.directory.path().join("outside").display().to_string()
    }

    /// Waits until no record and no file is left of any upload. Panics with `case` otherwise.
    pub(crate) async fn until_clean(&self, case: &str) {
        testkit::eventually_async(WAIT_TIMEOUT, case, || async {
            let records =
                self.cluster.count("/icp/") + self.cluster.count("/jar/") + self.cluster.count("/run/");
            let paths_on_disk = self.paths_on_disk();
            if records == 0 && paths_on_disk == self.baseline {
                return Ok(());
            }
            let left: Vec<_> = paths_on_disk.symmetric_difference(&self.baseline).collect();
            Err(format!("{records} records and {left:?} are left"))
        })
        .await;
    }

    /// Checks that the dispatcher still works, by creating and removing an ordinary package.
    pub(crate) async fn assert_serves(&self) {
        let good = form(&[(b"lib/a.jar", b"good"), (b"b.jar", b"fine")]);
        let created = self.put("/icp/good/1.0.0", good).await;
        assert_eq!(created.status, 200, "{}", created.text);
        self.remove("/icp/good/1.0.0").await;
        self.until_clean("an ordinary package").await;
    }

    /// Removes a package and waits until it is gone.
    pub(crate) async fn remove(&self, path: &str) {
        assert_eq!(self.cluster.delete(D1, &format!("{path}?mode=force")).await.status, 200);
        self.cluster.until_true(|| async { self.cluster.get(D1, path).await.status == 404 }).await;
    }

    /// PUTs a multipart form and reads the response.
    pub(crate) async fn put(&self, path: &str, form: Vec<u8>) -> Reply {
        self.send(&request("PUT", path, &form), Then::Read).await
    }

    /// Sends raw bytes on a new connection.
    pub(crate) async fn send(&self, bytes: &[u8], then: Then) -> Reply {
        let exchange = exchange(self.cluster.dispatchers[0].rest_address, bytes, then);
        // The largest form makes the node write 4096 files.
        timeout(WAIT_TIMEOUT * 4, exchange).await.unwrap_or_else(|_| {
            panic!("no response to {}", String::from_utf8_lossy(&bytes[..bytes.len().min(300)]));
        })
    }
}

/// Collects the files and directories below `at`. Skips the blob store's directories, which remain when they are empty.
fn list(root: &Path, at: &Path, found: &mut BTreeSet<String>) {
    for entry in std::fs::read_dir(at).into_iter().flatten().flatten() {
        let name = entry.path().strip_prefix(root).unwrap().display().to_string();
        let is_dir = entry.file_type().unwrap().is_dir();
        if is_dir {
            list(root, &entry.path(), found);
        }
        if !(is_dir && name.contains("icp-store/blobs/")) {
            found.insert(name);
        }
    }
}

async fn exchange(address: std::net::SocketAddr, bytes: &[u8], then: Then) -> Reply {
    let socket = TcpStream::connect(address).await.unwrap();
    let (mut from, mut to) = socket.into_split();
    let writing = async {
        // The server may close the connection before it has read the whole request.
        let _ = to.write_all(bytes).await;
        if then != Then::Read {
            let _ = to.shutdown().await;
        }
        to
    };
    if then == Then::Disconnect {
        drop(writing.await);
        return Reply { status: NO_RESPONSE, text: String::new() };
    }
    let reading = read_reply(&mut from);
    let (_open, reply) = tokio::join!(writing, reading);
    reply
}

/// Reads one response, and skips a `100 Continue` before it.
pub(crate) async fn read_reply(from: &mut (impl AsyncReadExt + Unpin)) -> Reply {
    let mut read = Vec::new();
    loop {
        if let Some(reply) = parse(&read) {
            return reply;
        }
        let mut chunk = [0; 8192];
        match from.read(&mut chunk).await {
            Ok(count) if count > 0 => read.extend_from_slice(&chunk[..count]),
            _ => return Reply { status: NO_RESPONSE, text: String::from_utf8_lossy(&read).into_owned() },
        }
    }
}

fn parse(read: &[u8]) -> Option<Reply> {
    let text = String::from_utf8_lossy(read);
    let (head, rest) = text.split_once("\r\n\r\n")?;
    let status: u16 = head.split(' ').nth(1)?.parse().ok()?;
    if status == 100 {
        return parse(rest.as_bytes());
    }
    let length = head
        .lines()
        .find_map(|line| line.to_ascii_lowercase().strip_prefix("content-length: ")?.parse().ok());
    let length: usize = length.unwrap_or(0);
    (rest.len() >= length).then(|| Reply { status, text: rest.to_owned() })
}

/// Builds a complete request whose body is a multipart form.
pub(crate) fn request(method: &str, path: &str, form: &[u8]) -> Vec<u8> {
    with_headers(method, path, &format!("content-length: {}\r\n", form.len()), form)
}

/// Builds a request with these extra headers. The content type is a multipart form unless `headers` sets one.
pub(crate) fn with_headers(method: &str, path: &str, headers: &str, body: &[u8]) -> Vec<u8> {
    let form = format!("content-type: multipart/form-data; boundary={BOUNDARY}\r\n");
    let form = if headers.contains("content-type") { "" } else { &form };
    let head = format!("{method} {path} HTTP/1.1\r\nhost: localhost\r\n{form}{headers}\r\n");
    [head.as_bytes(), body].concat()
}

/// Builds a multipart form of files. The file names are not escaped.
pub(crate) fn form(files: &[(&[u8], &[u8])]) -> Vec<u8> {
    let parts = files.iter().map(|(name, content)| {
        let head: [&[u8]; 3] = [b"form-data; name=\"file\"; filename=\"", name, b"\""];
        part(&head.concat(), content)
    });
    form_of_parts(parts.collect())
}

/// Builds one part with this `Content-Disposition`.
pub(crate) fn part(disposition: &[u8], content: &[u8]) -> Vec<u8> {
    let head = format!("--{BOUNDARY}\r\ncontent-disposition: ");
    [head.as_bytes(), disposition, b"\r\n\r\n", content, b"\r\n"].concat()
}

/// Joins parts into a form, and adds the closing boundary.
pub(crate) fn form_of_parts(parts: Vec<Vec<u8>>) -> Vec<u8> {
    [parts.concat(), format!("--{BOUNDARY}--\r\n").into_bytes()].concat()
}

//! An HTTP/1 client that controls and exposes the chunks of both bodies.

use std::net::SocketAddr;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use crate::http::HttpResponse;
use crate::rig::within;

/// One request, whose body stays open until [`Exchange::finish`].
pub(crate) struct Exchange {
    stream: BufReader<TcpStream>,
    /// The response's head, in lower case.
    pub head: String,
}

impl Exchange {
    /// Connects and sends the request head.
    pub(crate) async fn open(addr: SocketAddr, method_and_path: &str) -> Self {
        Self::open_with_headers(addr, method_and_path, "").await
    }

    /// Like [`Self::open`], with extra headers. Each line in `headers` must end with CRLF.
    pub(crate) async fn open_with_headers(addr: SocketAddr, method_and_path: &str, headers: &str) -> Self {
        let host = if headers.contains("host:") { "" } else { "host: localhost\r\n" };
        let head = format!("{method_and_path} HTTP/1.1\r\n{host}transfer-encoding: chunked\r\n{headers}\r\n");
        let mut stream = BufReader::new(TcpStream::connect(addr).await.unwrap());
        stream.write_all(head.as_bytes()).await.unwrap();
        Self { stream, head: String::new() }
    }

    /// Sends a whole request to a route.
    pub(crate) async fn post(addr: SocketAddr, route: &str, body: &str) -> Self {
        Self::post_with_headers(addr, route, "", body).await
    }

    pub(crate) async fn post_with_headers(addr: SocketAddr, route: &str, headers: &str, body: &str) -> Self {
        let mut exchange = Self::open_with_headers(addr, &format!("POST /v3/{route}"), headers).await;
        if !body.is_empty() {
            exchange.send(body).await;
        }
        exchange.finish().await;
        exchange
    }

    /// Sends one chunk of the request body.
    pub(crate) async fn send(&mut self, text: &str) {
        self.stream.write_all(format!("{:x}\r\n{text}\r\n", text.len()).as_bytes()).await.unwrap();
    }

    /// Ends the request body with an empty chunk.
    pub(crate) async fn finish(&mut self) {
        self.send("").await;
    }

    /// Waits for the response's head and returns the status code.
    pub(crate) async fn status(&mut self) -> u16 {
        while !self.head.ends_with("\r\n\r\n") {
            let line = self.line().await;
            self.head += &line.to_lowercase();
        }
        self.head.split(' ').nth(1).unwrap().parse().unwrap()
    }

    /// Parses the next chunk as one message, as the Python client etcd3gw does. Returns null at the end of the response.
    pub(crate) async fn message(&mut self) -> Value {
        let chunk = self.chunk().await;
        assert!(chunk.is_empty() || chunk.ends_with('\n'), "a chunk of {} bytes is not a line", chunk.len());
        if chunk.is_empty() { Value::Null } else { serde_json::from_str(&chunk).unwrap() }
    }

    /// Returns the status and the whole body.
    pub(crate) async fn text(mut self) -> HttpResponse {
        let status = self.status().await;
        if let Some(length) = self.head.lines().find_map(|line| line.strip_prefix("content-length: ")) {
            let length = length.parse().unwrap();
            return HttpResponse { status, body: self.read(length).await };
        }
        let mut body = String::new();
        loop {
            match self.chunk().await {
                chunk if chunk.is_empty() => return HttpResponse { status, body },
                chunk => body += &chunk,
            }
        }
    }

    pub(crate) async fn json(self) -> HttpResponse<Value> {
        let HttpResponse { status, body: text } = self.text().await;
        HttpResponse { status, body: serde_json::from_str(&text).expect(&text) }
    }

    async fn chunk(&mut self) -> String {
        self.status().await;
        let length = usize::from_str_radix(self.line().await.trim(), 16).unwrap();
        let chunk = self.read(length).await;
        self.line().await; // The CRLF after the chunk.
        chunk
    }

    async fn read(&mut self, length: usize) -> String {
        let mut bytes = vec![0; length];
        within("a body", self.stream.read_exact(&mut bytes)).await.unwrap();
        String::from_utf8(bytes).unwrap()
    }

    async fn line(&mut self) -> String {
        let mut line = String::new();
        assert_ne!(
            within("a line", self.stream.read_line(&mut line)).await.unwrap(),
            0,
            "the connection closed"
        );
        line
    }
}

/// Calls a route, and returns the status and the JSON body.
pub(crate) async fn post(addr: SocketAddr, route: &str, body: &str) -> HttpResponse<Value> {
    Exchange::post(addr, route, body).await.json().await
}

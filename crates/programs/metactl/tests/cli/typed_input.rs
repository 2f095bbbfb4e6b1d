//! Tests that flags, environment variables and stdin tolerate what editors and shells add: byte order marks, UTF-16,
//! CRLF, quotes and spaces.

use std::io::Write as _;
use std::process::{Command, Stdio};

use replica::{Replica, ReplicaOptions};
use server_runtime::Shutdown;

use crate::{exit, lone};

const NO_INPUT: &[u8] = b"";

/// Returns the exit code, and stdout followed by stderr. The timeout is deliberately written with a space and a CR.
fn metactl(endpoints: &str, args: &[&str], stdin: &[u8]) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_metactl"));
    command.env("METACTL_ENDPOINTS", endpoints).env("METACTL_COMMAND_TIMEOUT", "15 seconds\r").args(args);
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(stdin).unwrap();
    let output = child.wait_with_output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[track_caller]
fn ok(endpoints: &str, args: &[&str], stdin: &[u8]) -> String {
    let (code, printed) = metactl(endpoints, args, stdin);
    assert_eq!(code, 0, "{endpoints:?} {args:?}: {printed}");
    printed
}

/// Encodes text as UTF-16 with a byte order mark.
fn utf16(text: &str) -> Vec<u8> {
    format!("\u{FEFF}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn endpoints_timeouts_and_transactions_are_parsed_leniently() {
    let (dir, host) = (tempfile::tempdir().unwrap(), testkit::own_address());
    let options = ReplicaOptions {
        data_dir: dir.path().join("r1"),
        listen_client: (host, 2379).into(),
        listen_peer: (host, 0).into(),
        ..ReplicaOptions::default()
    };
    let replica = Replica::start(options, None, &Shutdown::new()).await.unwrap();
    replica.ready().await;
    let endpoint = format!("{host}:2379");
    // The empty first line ends the comparisons of a transaction. Lines may end with CRLF or with CR alone.
    ok(&endpoint, &["txn"], &utf16("\r\nput k é\r\n"));
    assert!(ok(&endpoint, &["txn"], b"\rget k\r").ends_with("k\né\n"));
    // A host without a port; spaces and a trailing comma; a quoted list with an upper-case scheme and a trailing slash.
    for endpoints in
        [host.to_string(), format!(" {endpoint}, \r"), format!("\"HTTP://{endpoint}/,{endpoint}\"")]
    {
        assert_eq!(ok(&endpoints, &["get", "k"], NO_INPUT), "k\né\n");
    }
    // The largest possible timeout must not overflow.
    let forever = &format!("{}s", u64::MAX);
    ok(&endpoint, &["endpoint", "health", "--wait", forever, "--command-timeout", forever], NO_INPUT);

    // A mistake that cannot be tolerated gets an error that names the cause.
    let https = format!("https://{endpoint}");
    for (endpoints, args, cause) in [
        (&https, &["get", "k"][..], "does not speak TLS"),
        (&endpoint, &["mirror", "--once", "--from", &https], "does not speak TLS"),
        (&endpoint, &["member", "add", "r2", "--peer", &host.to_string()], "the port is missing"),
    ] {
        let (code, printed) = metactl(endpoints, args, NO_INPUT);
        assert!(code == exit::FAILED && printed.contains(cause), "{args:?}: {printed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_password_loses_its_byte_order_mark_and_line_ending_but_keeps_a_space() {
    let (_dir, replica) = lone::replica().await;
    let endpoint = replica.client_addr().to_string();
    ok(&endpoint, &["user", "add", "root"], &utf16("sésame\r\n"));
    ok(&endpoint, &["user", "grant-role", "root", "root"], NO_INPUT);
    // The input starts with a byte order mark. Its trailing space stays in the password, and causes a warning.
    assert!(ok(&endpoint, &["user", "add", "spaced"], b"\xEF\xBB\xBFpw \r\n").contains("whitespace"));
    // The first release stored the byte order mark of a file as part of the password. `metactl` strips the mark, so
    // create such a user through the API.
    let request = etcd_api::pb::etcdserverpb::AuthUserAddRequest {
        name: "marked".into(),
        password: "\u{FEFF}pw".into(),
        ..Default::default()
    };
    let auth =
        etcd_api::pb::etcdserverpb::auth_client::AuthClient::connect(format!("http://{endpoint}")).await;
    auth.unwrap().user_add(request).await.unwrap();
    ok(&endpoint, &["auth", "enable"], NO_INPUT);

    // A login succeeds if the password matches as typed, or without the byte order mark, line ending or whitespace around
    // it. A missing space is never added.
    for (login, accepted) in [
        ("root:sésame", true),
        ("root:\u{FEFF}sésame \r", true),
        ("spaced:\u{FEFF}pw \r", true),
        ("marked:\u{FEFF}pw", true),
        ("spaced:pw", false),
    ] {
        let (code, printed) = metactl(&endpoint, &["--user", login, "member", "list"], NO_INPUT);
        assert_eq!(code == 0, accepted, "{login:?}: {printed}");
    }
}

//! Tests context files, which hold a cluster's addresses and a credential: their precedence, their errors, and the
//! addresses to which their credential may be sent.

use crate::{
    exit, lone,
    user::{DEFAULT_CONTEXT, Mock, NO_RECORDS, User, closed_port},
};

/// What [`Mock::tokens`] returns for a request without a token, and if there was no request.
const NO_TOKEN: &str = "";
const NO_REQUESTS: [&str; 0] = [];

/// Returns the contents of a context file with one dispatcher and a token.
fn context(dispatcher: &Mock, token: &str) -> String {
    format!("dispatchers = [\"{}\"]\ntoken = \"{token}\"\n", dispatcher.url())
}

#[test]
fn flags_override_environment_variables_which_override_the_context() {
    let (user, dispatcher) = (User::new(), Mock::dispatcher());
    user.write(DEFAULT_CONTEXT, context(&dispatcher, "default"));
    user.write("xdg/metastore/context.toml", context(&dispatcher, "xdg"));
    user.write("a.toml", context(&dispatcher, "a"));
    // This context has its token in `team/t`, relative to the context file. The token has a byte order mark and CRLF.
    user.write("team/b.toml", format!("dispatchers = \"{}\"\ntoken-file = \"t\"", dispatcher.url()));
    user.write("team/t", "\u{FEFF}b\r\n");
    // This token file holds the token `file`: the prefix `Bearer` is stripped.
    user.write("t", "Bearer file\n");
    std::os::unix::fs::symlink(user.path("team"), user.path("linked")).unwrap();
    let xdg = format!("XDG_CONFIG_HOME={} ", user.path("xdg").display());
    // The token that the mock receives shows which source won.
    for (settings, token) in [
        ("", "default"),
        (&xdg, "xdg"),
        ("METACTL_CONTEXT=~/a.toml ", "a"),
        ("METACTL_CONTEXT=a.toml --context linked/b.toml ", "b"),
        ("METACTL_TOKEN=variable --context a.toml ", "variable"),
        ("METACTL_TOKEN= METACTL_TOKEN_FILE=t ", "file"),
        ("METACTL_TOKEN=variable --token-file t ", "file"),
    ] {
        let result = user.run(&format!("{settings}job list"));
        assert_eq!((result.code, result.stderr.as_str()), (0, ""), "{settings}");
        assert_eq!(dispatcher.tokens(), [token], "{settings}");
    }
    // Endpoints from a source with higher precedence replace the dispatchers, so the mock gets no request.
    let (store, url) = (closed_port(), dispatcher.url());
    user.expect(&format!("METACTL_ENDPOINTS={store} --context a.toml job list"), exit::UNAVAILABLE, &store);
    user.expect(&format!("METACTL_DISPATCHER={url} job list --endpoints {store}"), exit::UNAVAILABLE, &store);
    assert_eq!(dispatcher.tokens(), NO_REQUESTS);
}

#[test]
fn the_default_context_is_used_only_for_its_own_addresses() {
    let (user, own) = (User::new(), Mock::dispatcher());
    let other = Mock::start("401 Unauthorized", r#"{"errors":["authentication required"]}"#);
    user.write(DEFAULT_CONTEXT, context(&own, "sesame"));
    // The address matches that of the context despite the trailing slash.
    user.succeeds(&format!("--dispatcher {}/ job list", own.url()));
    assert_eq!(own.tokens(), ["sesame"]);
    // No token is sent if the context is disabled, or if any address is not in it.
    user.succeeds(&format!("METACTL_CONTEXT= --dispatcher {} job list", own.url()));
    user.succeeds(&format!("--dispatcher {},{} job list", own.url(), other.url()));
    assert_eq!(own.tokens(), [NO_TOKEN, NO_TOKEN]);

    let printed = user.expect(
        &format!("METACTL_DISPATCHER={} job list", other.url()),
        exit::FAILED,
        "set METACTL_TOKEN",
    );
    assert!(printed.contains("the default context does not list this address"), "{printed}");
    // A context that is named explicitly applies to any address. The mock rejects its token.
    user.expect(
        &format!("--context {DEFAULT_CONTEXT} --dispatcher {} job list", other.url()),
        exit::FAILED,
        "token create",
    );
    assert_eq!(other.tokens(), [NO_TOKEN, "sesame"]);
}

#[test]
fn a_write_to_a_remote_cluster_through_the_default_context_prints_a_notice() {
    // 0.0.0.0 stands in for a remote host: it is not a loopback address, but Linux connects it to 127.0.0.1.
    let port = testkit::loopback::PortBlock::reserve(1);
    let user = User::new();
    let dispatcher = Mock::start_at(([127, 0, 0, 1], port.first).into(), "200 OK", NO_RECORDS);
    let remote = dispatcher.url().replace("127.0.0.1", "0.0.0.0");
    let notice =
        format!("using the cluster at 0.0.0.0 (default context {})\n", user.path(DEFAULT_CONTEXT).display());
    user.write(DEFAULT_CONTEXT, format!("dispatchers = [\"{remote}\"]\n"));
    for change in ["deployment delete count", "run cancel t -o json", "secret delete s", "quota delete u"] {
        let result = user.run(change);
        assert!(
            result.stderr.starts_with(&notice) && !result.stdout.contains("using"),
            "{change}: {result:?}"
        );
    }
    // Reads, explicitly selected clusters and loopback addresses cause no notice.
    for quiet in [
        "job list",
        "deployment describe count",
        "completion bash",
        &format!("--context {DEFAULT_CONTEXT} secret delete s"),
        &format!("--dispatcher {remote} secret delete s"),
    ] {
        assert!(!user.run(quiet).stderr.contains("using the cluster"), "{quiet}");
    }
    user.write(DEFAULT_CONTEXT, format!("dispatchers = [\"{}\"]\n", dispatcher.url()));
    assert!(!user.run("secret delete s").stderr.contains("using the cluster"));
}

#[test]
fn a_token_is_sent_neither_in_plain_text_to_another_host_nor_after_a_redirect() {
    let (user, ports) = (User::new(), testkit::loopback::PortBlock::reserve(1));
    let target = Mock::start_at(([127, 0, 0, 1], ports.first).into(), "200 OK", NO_RECORDS);
    // 0.0.0.0 stands in for a remote host: it is not a loopback address, but Linux connects it to 127.0.0.1.
    let line = format!("METACTL_TOKEN=sesame --dispatcher http://0.0.0.0:{} job list", ports.first);
    user.expect(&line, exit::USAGE, "refusing to send a token over plain HTTP");
    let redirecting =
        Mock::start(&format!("307 Temporary Redirect\r\nlocation: {}/records", target.url()), "");
    user.expect(
        &format!("METACTL_TOKEN=sesame --dispatcher {} job list", redirecting.url()),
        exit::FAILED,
        "not redirected",
    );
    assert_eq!(target.tokens(), NO_REQUESTS);
}

#[test]
fn an_invalid_context_is_a_usage_error_that_prints_no_secret() {
    let (user, dispatcher) = (User::new(), Mock::dispatcher());
    // "sesame" stands for a secret. Each `content` starts on line 2 of the file.
    for (content, cause) in [
        ("ca_file = \"ca.crt\"", "c.toml:2: unknown key ca_file; did you mean ca-file?"),
        ("password = \"sesame\"", "did you mean password-file?"),
        ("token = sesame", "c.toml:2: invalid TOML"),
        ("token = [\"sesame\"]", "c.toml:2: token: expected a string"),
        ("token = \"open sesame\"", "one word"),
        ("token = \"sesame\"\ntoken-file = \"t\"", "remove one"),
        ("token-file = \"sesame0123456789abcdefgh\"", "not the token itself"),
        ("user = \"root:sesame\"", "password-file"),
        ("user = \"root\"", "has no password"),
        ("ca-file = \"none.crt\"", "none.crt\": cannot read the file"),
        ("cert-file = \"c.toml\"", "go together"),
        ("endpoints = [\"r1:2379/v3\"]", "c.toml: endpoints: a path"),
    ] {
        user.write("c.toml", format!("dispatchers = [\"{}\"]\n{content}\n", dispatcher.url()));
        let printed = user.expect("--context c.toml job list", exit::USAGE, cause);
        assert!(!printed.contains("sesame") && printed.lines().count() == 1, "{printed}");
    }
    user.write("c.toml", "# nothing");
    user.expect("--context c.toml job list", exit::USAGE, "the context is empty");
    user.expect("--context none.toml job list", exit::USAGE, "cannot read the context file none.toml");
    // A command that needs no cluster ignores the missing context.
    user.expect("--context none.toml completion bash", exit::OK, "metactl");
    user.expect(&format!("--dispatcher {} member list", dispatcher.url()), exit::USAGE, "needs the store");
    // An invalid default context causes only a warning if a flag gives the address.
    user.write(DEFAULT_CONTEXT, "broken");
    user.expect(
        &format!("--dispatcher {} job list", dispatcher.url()),
        exit::OK,
        "ignoring the default context",
    );
}

#[test]
fn a_token_file_that_other_users_can_read_causes_a_warning() {
    let (user, dispatcher) = (User::new(), Mock::dispatcher());
    // The context is saved as on Windows: in UTF-16, with a byte order mark and CRLF.
    let windows = format!("\u{FEFF}{}", context(&dispatcher, "sesame").replace('\n', "\r\n"));
    user.write("c.toml", windows.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
    user.write("t", "sesame");
    for (file, line) in
        [("c.toml", "--context c.toml job list"), ("t", "--context c.toml --token-file t job list")]
    {
        assert_eq!(user.run(line).stderr, "");
        user.chmod(file, 0o640);
        user.expect(
            line,
            exit::OK,
            &format!("other users can read the token in {file} (mode 0640): run chmod 600 {file}"),
        );
        user.chmod(file, 0o600);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_password_can_come_from_a_file_a_variable_or_the_context() {
    let user = User::new();
    let (_dir, replica) = lone::replica().await;
    let store = format!("--endpoints {}", replica.client_addr());
    let request = etcd_api::pb::etcdserverpb::AuthUserAddRequest {
        name: "root".into(),
        password: "sesame".into(),
        ..Default::default()
    };
    let url = format!("http://{}", replica.client_addr());
    let auth = etcd_api::pb::etcdserverpb::auth_client::AuthClient::connect(url).await;
    auth.unwrap().user_add(request).await.unwrap();
    user.succeeds(&format!("{store} user grant-role root root"));
    user.succeeds(&format!("{store} auth enable"));
    user.write("pw", "sesame\r\n");
    let context =
        format!("endpoints = [\"{}\"]\nuser = \"root\"\npassword-file = \"~/pw\"", replica.client_addr());
    user.write("c.toml", context);

    user.expect(&format!("{store} get k"), exit::FAILED, "requires authentication");
    // `get k` only shows whether the login succeeds; the key does not exist. A flag overrides a variable, and a variable
    // overrides the context. The context's password applies only to the context's user.
    user.succeeds(&format!("METACTL_USER=root:wrong {store} --password-file pw get k"));
    user.succeeds(&format!("METACTL_PASSWORD=sesame {store} --user root get k"));
    user.expect("--context c.toml --user other get k", exit::USAGE, "has no password");
    user.expect("METACTL_PASSWORD=wrong --context c.toml get k", exit::FAILED, "authentication failed");
    let status = user.expect("--context c.toml cluster status", exit::OK, "security: not secured");
    assert!(status.contains("store authentication is enabled, but any client of the peer port"), "{status}");
    replica.shutdown().await;
}

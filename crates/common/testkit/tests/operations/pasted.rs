//! Runs the `sh` blocks of the README and the first guides in one shell, as a user pastes them.
//!
//! Two things differ from a user's shell: `target/debug` links to the binaries under test, as after a build,
//! and servers get free addresses. Each line of a `text` block must appear in the output; `...` matches anything.
//! The pages describe the default setup on loopback, so the clusters are not secured.
//!
//! The simulated user also has another cluster, which the default context and environment variables name. No command may
//! connect to it.

use std::fs;
use std::ops::Range;
use std::os::unix::fs::symlink;
use std::process::Command;

use testkit::binaries;
use testkit::loopback::PortBlock;

/// The ports of the README's cluster.
const README_PORTS: Range<u16> = 12_000..12_012;

/// Shell code that runs before the pasted blocks. It replaces `cargo` with a function that accepts only
/// `cargo test` and does nothing, and it stops all servers on exit.
const PRELUDE: &str = r#"
set -e
exec 2>&1
mkdir target && ln -s "$METASTORE_BIN" target/debug
cargo() { [ "$*" = test ] || { echo "a second build: cargo $*"; return 1; }; }
# Stands for the default endpoint, which applies only if nothing else selects a cluster.
metactl() {
  if [ -z "${METACTL_CONTEXT-default}${METACTL_ENDPOINTS-}${METACTL_DISPATCHER-}" ]; then set -- --endpoints "$STANDALONE" "$@"; fi
  command metactl "$@"
}
clean_up() {
  kill $(jobs -p) 2> /dev/null || true
  kill -CONT $(jobs -p) 2> /dev/null || true
  wait
  for cluster in target/cluster target/first; do
    [ ! -d $cluster ] || deploy/local-cluster.sh stop --dir $cluster || true
  done
}
trap clean_up EXIT
"#;

/// Returns the contents of the page's fenced code blocks in `language`.
fn blocks<'a>(page: &'a str, language: &'a str) -> impl Iterator<Item = &'a str> {
    // Every second part is inside a fence.
    page.split("\n```").skip(1).step_by(2).filter_map(move |block| block.strip_prefix(language))
}

/// Runs the `sh` blocks of `files` in order in one shell, checks the output against the `text` blocks, and returns the
/// output. Returns `None` if the test is skipped because a program in `required_programs` is missing.
fn paste_and_check(files: &[&str], required_programs: &[&str]) -> Option<String> {
    if required_programs.iter().copied().any(testkit::lacks_program) {
        return None;
    }
    let file = files.join(", ");
    let mut page: String =
        files.iter().map(|file| fs::read_to_string(binaries::root().join(file)).unwrap()).collect();
    let ports = PortBlock::reserve(README_PORTS.len());
    for (documented, free) in README_PORTS.zip(ports.first..) {
        page = page.replace(&documented.to_string(), &free.to_string());
    }
    let checkout = tempfile::tempdir().unwrap();
    for folder in ["deploy", "examples", "conf"] {
        symlink(binaries::root().join(folder), checkout.path().join(folder)).unwrap();
    }

    // A listener stands in for the user's other cluster, and detects any connection to it.
    let host = testkit::loopback::own_address();
    let context = checkout.path().join(".config/metastore");
    fs::create_dir_all(&context).unwrap();
    let other_cluster = std::net::TcpListener::bind((host, 0)).unwrap();
    let other = other_cluster.local_addr().unwrap().to_string();
    fs::write(context.join("context.toml"), format!("endpoints = [\"{other}\"]\n")).unwrap();

    // Replace the documented addresses with free ones.
    let [client, peer, rest, node] = <[_; 4]>::try_from(testkit::closed_ports(4)).unwrap();
    let standalone = format!(
        "metastored standalone --set listen.client={client} --set listen.peer={peer} \
         --set listen.rest={rest} --set listen.node={node}"
    );
    let script: String = blocks(&page, "sh").collect();
    let script = script
        .replace("metastored standalone", &standalone)
        .replace("127.0.0.1:8081", &rest.to_string())
        .replace("127.0.0.1:2379", &client.to_string());

    let mut shell = Command::new("timeout");
    shell.args(["300", "bash", "-c", &format!("{PRELUDE}{script}")]).current_dir(checkout.path()).env_clear();
    shell.envs(std::env::vars().filter(|(name, _)| ["PATH", "JAVA_HOME", "TMPDIR"].contains(&name.as_str())));
    shell
        .env("METACTL_ENDPOINTS", &other)
        .env("METACTL_DISPATCHER", &other)
        .env("STANDALONE", client.to_string());
    let finished =
        shell.env("HOME", checkout.path()).env("METASTORE_BIN", binaries::directory()).output().unwrap();
    let output = String::from_utf8_lossy(&finished.stdout).into_owned();
    other_cluster.set_nonblocking(true).unwrap();
    assert!(other_cluster.accept().is_err(), "{file} reaches the user's other cluster:\n{output}");
    assert!(finished.status.success(), "{file} ended with {}:\n{output}", finished.status);

    // The documented output must appear in the same order.
    let mut unread = output.as_str();
    for part in blocks(&page, "text").flat_map(str::lines).flat_map(|line| line.split("...")) {
        let Some((_, after_part)) = unread.split_once(part) else {
            panic!("{file} shows {part:?}, but got:\n{output}")
        };
        unread = after_part;
    }
    Some(output)
}

#[test]
fn the_readme_works_as_pasted() {
    if let Some(output) = paste_and_check(&["README.md"], &["java", "curl"]) {
        // The README's last command lists the jobs.
        let jobs: serde_json::Value = serde_json::from_str(output.lines().last().unwrap()).unwrap();
        assert_eq!(jobs["jobs"].as_array().unwrap().len(), 1, "{output}");
        assert!(output.lines().all(|line| line.len() <= 200), "a line is too long to read:\n{output}");
    }
}

#[test]
fn getting_started_works_as_pasted() {
    paste_and_check(&["docs/learn/getting-started.md"], &["java", "curl"]);
}

#[test]
fn records_and_protocols_works_as_pasted() {
    paste_and_check(&["docs/learn/records.md"], &["java", "curl", "python3"]);
}

#[test]
fn the_walk_through_for_batch_work_works_as_pasted() {
    paste_and_check(&["docs/jobs/batch.md"], &["javac", "curl"]);
}

#[test]
fn the_pages_on_the_store_work_as_pasted() {
    let pages =
        ["data-model", "transactions", "watches", "leases"].map(|page| format!("docs/store/{page}.md"));
    paste_and_check(&pages.each_ref().map(String::as_str), &["curl", "python3"]);
}

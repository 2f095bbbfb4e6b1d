//! Tests that the `run`, `job` and `icp` commands work with only a dispatcher's URL, and print the same as with direct
//! access to the store.

use kv_types::PutRequest;

use crate::{
    exit,
    test_cluster::{start_with_package, stop_all},
    user::{Mock, User, closed_port},
};

const JAR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/hello.jar");

/// Returns the words of an output, except ages such as `5s` or `(1m2s`, which change between two calls.
fn without_ages(output: &str) -> Vec<&str> {
    let is_age = |word: &str| word.ends_with(['s', 'm']) && word.chars().all(|c| "(0123456789ms".contains(c));
    output.split_whitespace().filter(|word| !is_age(word)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_print_the_same_through_a_dispatcher_as_through_the_store() {
    let user = User::new();
    let (cluster, nodes) = start_with_package().await;
    let (url, store) = (cluster.url(), cluster.replica.client_addr());
    let admin = cluster.credential();
    // The first dispatcher's port is closed, so every command also fails over.
    let through_dispatcher = |line: &str| format!("{admin} --dispatcher {},{url} {line}", closed_port());
    // The version `1+b` and the trigger id `a/b,c` need escaping in a URL.
    user.write("tool/run.sh", "echo");
    user.chmod("tool/run.sh", 0o700);
    user.expect(&through_dispatcher("icp create tool:1+b tool"), exit::OK, "tool:1+b READY");
    user.expect(&through_dispatcher("icp export tool:1+b tool.tar"), exit::OK, "1 files");
    user.expect(&through_dispatcher("icp remove tool:1+b --wait"), exit::OK, "tool:1+b");
    user.expect(&through_dispatcher("icp import tool.tar"), exit::OK, "tool:1+b READY");
    // No node has the 9 slots that `-p 9` needs, so the job's state does not change between two reads.
    let submit = format!("run submit --trigger-id a/b,c -p 9 -C lib:1.0 --env PASSWORD=sesame {JAR} sesame");
    user.expect(&through_dispatcher(&submit), exit::OK, "a/b,c");
    user.expect(
        &through_dispatcher("run wait a/b,c --timeout 100ms"),
        exit::UNAVAILABLE,
        "has not ended yet",
    );
    let job = cluster.json("run status a/b,c").await["job"].as_str().unwrap().to_owned();
    user.expect(&through_dispatcher("job list -o json"), exit::OK, &job);
    // Lists have no run's variables or arguments.
    let http = cluster.http();
    for path in ["records/live", "records/runs", "records/jobs", "run-async?order=newest"] {
        let records = http.get(format!("{url}/{path}")).send().await.unwrap().text().await.unwrap();
        assert!(records.contains(&job) && !records.contains("sesame"), "{records}");
    }
    user.expect(&through_dispatcher(&format!("job cancel {job}")), exit::OK, "being cancelled");
    user.expect(&through_dispatcher("run wait a/b,c"), exit::JOB_CANCELLED, "CANCELED");
    // Store an unreadable run record, for `run status damaged` below.
    let damaged = PutRequest { key: "/run/damaged".into(), value: "{}".into(), ..PutRequest::default() };
    cluster.kv.put(damaged).await.unwrap();

    // Each command has the same output and exit code on both paths.
    let (status, missing) = (format!("job status {job}"), format!("job cancel {}", "0".repeat(32)));
    for (line, code) in [
        ("run list -o json", exit::OK),
        ("run status a/b,c -o json", exit::OK),
        ("run status damaged", exit::FAILED),
        ("run status none", exit::NOT_FOUND),
        ("job list -o json", exit::OK),
        (&status, exit::OK),
        (&missing, exit::NOT_FOUND),
        ("icp status lib", exit::OK),
        ("icp status lib:1.0 -o json", exit::OK),
        ("icp refs lib:1.0", exit::OK),
        ("icp wait lib:1.0", exit::OK),
        ("icp wait lib:1.0 --nodes none", exit::NOT_FOUND),
        ("icp check lib:1.0", exit::OK),
        ("icp remove lib:1.0 --dry-run", exit::OK),
        ("node list", exit::OK),
    ] {
        let indirect = user.run(&through_dispatcher(line));
        let direct = user.run(&format!("{admin} --endpoints {store} {line}"));
        assert_eq!(without_ages(&indirect.stdout), without_ages(&direct.stdout), "{line}");
        assert_eq!(indirect.stderr, direct.stderr, "{line}");
        assert_eq!(indirect.code, code, "{line}");
        assert_eq!(direct.code, code, "{line}");
    }
    user.expect(&through_dispatcher("icp list"), exit::OK, "lib:1.0");

    // A server without the route `/records` is skipped. If there is no other, the command uses
    // the store's endpoints.
    let foreign =
        Mock::start("404 Not Found", r#"{"errors":["Unable to load requested file /records."]}"#).url();
    user.expect(&format!("{admin} --dispatcher {foreign},{url} job list"), exit::OK, &job);
    user.expect(
        &format!("{admin} --dispatcher {foreign} job list"),
        exit::FAILED,
        "pass --endpoints instead",
    );
    user.expect(&format!("{admin} --dispatcher {foreign} --endpoints {store} job list"), exit::OK, &job);
    // An unreachable `--dispatcher` is an error, even if a variable names the store.
    user.expect(
        &format!("METACTL_ENDPOINTS={store} {admin} --dispatcher {} job list", closed_port()),
        exit::UNAVAILABLE,
        "refused",
    );
    stop_all(cluster, nodes).await;
}

//! Tests that `run files` lists and copies what a job has written, and nothing else.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use testkit::eventually;

use crate::exit::{CONFLICT, FAILED, NOT_FOUND, OK, UNAVAILABLE, USAGE};
use crate::process_cluster::{FakeJob, ProcessCluster, Submission, TIMEOUT, words};

/// Runs a script as the job `trigger`, and returns the job's id once it has finished.
fn run_script(cluster: &ProcessCluster, trigger: &str, flags: &[&str], script: &str) -> String {
    cluster.expect_submit(&Submission::new(trigger, FakeJob::Runs(script)).flags(flags), OK, "");
    cluster.wait_for_job_state(trigger, "FINISHED")
}

fn stdout(cluster: &ProcessCluster, line: &str) -> String {
    String::from_utf8(cluster.run(&words(line)).stdout).unwrap()
}

/// Sends a GET with this token and a range, and returns the status, the headers and the body.
fn get(cluster: &ProcessCluster, token: &str, path: &str) -> (u16, String, String) {
    let url = format!("{}{path}", cluster.processes.dispatchers[0]);
    let tls = cluster.processes.connector().config(&[]);
    let client = reqwest::Client::builder().tls_backend_preconfigured(tls).build().unwrap();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let response = client.get(url).bearer_auth(token).header("range", "bytes=2-").send().await.unwrap();
        (response.status().as_u16(), format!("{:?}", response.headers()), response.text().await.unwrap())
    })
}

fn token(cluster: &ProcessCluster, role: &str) -> String {
    stdout(cluster, &format!("token create {role} --role {role}")).trim().to_owned()
}

/// Returns the node and the directory of a job's first attempt.
fn attempt_dir(cluster: &ProcessCluster, job: &str) -> (String, PathBuf) {
    let node = cluster.ctl.json(&["job", "files", job])["node"].as_str().unwrap().to_owned();
    let dir = cluster.processes.path().join(&node).join("work/jobs").join(job).join("1");
    (node, dir)
}

#[test]
fn the_files_of_a_finished_job_are_listed_and_copied() {
    let cluster = ProcessCluster::start();
    let script = r#"
        mkdir -p out/deep out/none many
        echo total > out/report.csv; : > out/empty; seq 500000 > out/deep/large
        echo '<p>page' > 'out/<b>"ä+%&.html '; echo odd > "$(printf 'out/a\033[2J\nb')"
        ln -s ../../spec.json out/link; ln -s .. up; mkfifo out/fifo
        echo latin > "$(printf 'gr\374n')"
        cd many; seq 1001 | xargs touch
    "#;
    let job = run_script(&cluster, "report", &[], script);
    let listing = stdout(&cluster, "run files report -r");
    assert!(listing.contains(r#""out/a\u{1b}[2J\nb""#) && listing.contains("invalid-name"), "{listing}");
    assert_eq!(listing.lines().filter(|line| line.starts_with("many/")).count(), 1001);

    let local = cluster.path("local");
    let copy = |rest: &str| format!("run files report --to {} {rest}", local.display());
    let read = |path: &str| fs::read_to_string(local.join(path)).unwrap();
    cluster.expect(&copy("out"), OK, "copied 5 files");
    assert_eq!(read("out/deep/large"), String::from_iter((1..=500_000).map(|number| format!("{number}\n"))));
    assert_eq!(
        [read("out/empty"), read("out/a\x1b[2J\nb"), read("out/<b>\"ä+%&.html ")],
        ["", "odd\n", "<p>page\n"]
    );
    assert!(local.join("out/none").is_dir() && local.join("out/link").symlink_metadata().is_err());
    assert_eq!(stdout(&cluster, "job files report out/report.csv --attempt 1 --to -"), "total\n");

    // A local file is replaced only on request, and a local link is never followed.
    let elsewhere = cluster.path("elsewhere");
    fs::create_dir(&elsewhere).unwrap();
    symlink(&elsewhere, local.join("deep")).unwrap();
    symlink(elsewhere.join("a"), local.join("report.csv")).unwrap();
    cluster.expect(&copy("out"), FAILED, "exists: pass --overwrite");
    cluster.expect(&copy("out/report.csv"), CONFLICT, "exists: pass --overwrite");
    cluster.expect(&copy("out/report.csv --overwrite"), OK, "copied 1 file (6 B)");
    cluster.expect(&copy("out/deep --overwrite"), CONFLICT, "is a link");
    assert_eq!(fs::read_dir(&elsewhere).unwrap().count(), 0);

    for (path, code, error) in [
        ("out/link", CONFLICT, "is a symbolic link"),
        ("up/spec.json", CONFLICT, "\"up\" is a symbolic link"),
        ("out/fifo", CONFLICT, "is a FIFO"),
        ("out", CONFLICT, "is a directory"),
        ("../spec.json", USAGE, "relative to the working directory"),
        ("missing", NOT_FOUND, "has no \"missing\""),
        ("gr\u{fffd}n", NOT_FOUND, "not UTF-8"),
        ("out/empty --attempt 2", NOT_FOUND, "has no attempt 2"),
    ] {
        cluster.expect(&format!("run files report --to - {path}"), code, error);
    }

    let (admin, viewer) = (token(&cluster, "admin"), token(&cluster, "viewer"));
    let route = format!("/jobs/{job}/attempts/1/files");
    let page = format!("{route}?path=out%2F%3Cb%3E%22%C3%A4%2B%25%26.html%20&download=exact");
    let (status, headers, body) = get(&cluster, &admin, &page);
    assert_eq!((status, body.as_str()), (200, "<p>page\n"));
    for header in
        ["attachment; filename*=UTF-8''%3Cb%3E%22", "nosniff", "application/octet-stream", "sandbox"]
    {
        assert!(headers.contains(header), "{headers}");
    }
    assert_eq!(get(&cluster, &admin, &format!("{route}?path=..%2Fspec.json&download=exact")).0, 400);
    assert_eq!(get(&cluster, &viewer, &page).0, 403);
    let console = format!("/ui/jobs/{job}?files=out");
    eventually(TIMEOUT, "the console lists the files", || {
        let (_, _, html) = get(&cluster, &admin, &console);
        if html.contains("out/&lt;b&gt;") && html.contains("download=exact") { Ok(()) } else { Err(html) }
    });
    let (status, _, html) = get(&cluster, &viewer, &console);
    assert!(status == 200 && !html.contains("Files of attempt"), "{html}");

    // The node loses a part of the directory, then all of it, and then dies.
    let (node, dir) = attempt_dir(&cluster, &job);
    fs::write(dir.join("trimmed"), "").unwrap();
    cluster.expect(&copy("out/none"), FAILED, "to free disk space");
    fs::remove_dir_all(dir).unwrap();
    cluster.expect("run files report", NOT_FOUND, "its working directory was deleted");
    cluster.processes.kill(&node);
    cluster.expect("run files report", UNAVAILABLE, "node");
}

#[test]
fn no_file_and_no_name_reveals_a_secret() {
    let cluster = ProcessCluster::start();
    let put = |name: &str, value: &str| {
        fs::write(cluster.path(name), value).unwrap();
        let mut put = cluster.ctl.command(&["secret", "put", name]);
        assert!(put.stdin(File::open(cluster.path(name)).unwrap()).output().unwrap().status.success());
    };
    put("password", "hunter-two");
    put("pin", "471");
    let script = r#"
        echo fine > clean; echo "password=$PASSWORD" > early; cat pin > short; : > "of-$PASSWORD"
        { seq 400000; echo "$PASSWORD"; } > late
    "#;
    run_script(&cluster, "leaky", &["--secret-env", "PASSWORD=password", "--secret-file", "pin=pin"], script);
    let listing = stdout(&cluster, "run files leaky");
    assert!(listing.contains("of-******") && !listing.contains("hunter"), "{listing}");
    cluster.expect("run files leaky pin --to - --masked", CONFLICT, "is a secret file");
    for name in ["early", "short", "late"] {
        let line = format!("run files leaky {name} --to -");
        cluster.expect(&line, CONFLICT, "contains the value of a secret");
        assert!(!stdout(&cluster, &line).contains('h'), "{name}");
    }

    let local = cluster.path("local");
    let copy = format!("run files leaky --to {}", local.display());
    cluster.expect(&copy, FAILED, "the copy is incomplete: copied 1 file");
    assert_eq!(fs::read_dir(&local).unwrap().count(), 1, "no partial file stays");
    cluster.expect(&format!("{copy} --masked --overwrite"), FAILED, "named with the value of a secret");
    let read = |name: &str| fs::read_to_string(local.join(name)).unwrap();
    assert_eq!(["clean", "early", "short"].map(read), ["fine\n", "password=******\n", "******"]);
    assert!(read("late").ends_with("\n400000\n******\n"));

    // The value that the ended job had is no longer known.
    put("password", "another-value");
    cluster.expect("run files leaky early --to -", CONFLICT, "secret password has changed");
}

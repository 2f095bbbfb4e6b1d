//! `metactl run submit`: each flag arrives in the job that the run makes, with a JAR sent along and with the id of one
//! that was uploaded.

use std::time::Duration;

use serde_json::{Value, json};
use testkit::eventually_async;

use crate::site::{Site, end, with_lib};

const JAR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/hello.jar");

async fn spec_of(site: &Site, trigger: &str) -> Value {
    let status = site.json(&format!("run status {trigger}")).await;
    let job = status["job"].as_str().unwrap_or_else(|| panic!("{status}")).to_owned();
    let record = site.ok(&format!("get /job/{job} --print-value-only")).await;
    serde_json::from_str::<Value>(&record).unwrap()["spec"].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_flag_arrives_in_the_job() {
    let (site, nodes) = with_lib().await;
    let rest = site.rest();
    let id = rest.upload("hello.jar", std::fs::read(JAR).unwrap()).await;
    // More slots than there are: they wait, and nothing ends meanwhile.
    let short = format!("-c a.Main -C lib:1.0 -p 7 -s /tmp/sp-1 -n {JAR} -- --date 2025-01-01 -p 3");
    let long = format!(
        "--class a.Main --classpath lib:1.0 --parallelism 7 --savepoint /tmp/sp-1 --allow-non-restored-state {id} \
         --date 2025-01-01 -p 3"
    );
    for (trigger, line) in [("T1", &short), ("T2", &long)] {
        let did = site.ctl(&format!("run submit --trigger-id {trigger} {line}")).await;
        assert_eq!((did.code, did.out.contains(trigger)), (0, true), "{did:?}");
        let spec = spec_of(&site, trigger).await;
        let got = json!({
            "class": spec["entry_class"], "packages": spec["class_path"][0]["unit"]["name"], "parallelism": spec["parallelism"],
            "savepoint": spec["savepoint_path"], "drops": spec["allow_non_restored_state"], "args": spec["args"],
        });
        let wanted = json!({
            "class": "a.Main", "packages": "lib", "parallelism": 7,
            "savepoint": "/tmp/sp-1", "drops": true, "args": ["--date", "2025-01-01", "-p", "3"],
        });
        assert_eq!(got, wanted, "{line}: {spec}");
        // Again it is a retry; one flag less is another request under the same id.
        assert_eq!(site.ctl(&format!("run submit --trigger-id {trigger} {line}")).await.code, 0);
        let other = line.replace("-n ", "").replace("--allow-non-restored-state ", "");
        site.fails(&format!("run submit --trigger-id {trigger} {other}"), 4, "allowNonRestoredState").await;
    }
    site.fails("run submit ./nosuch.jar", 2, "there is no file ./nosuch.jar").await;
    site.fails("run submit /flink-web-upload/nosuch.jar", 5, "there is no JAR \"nosuch.jar\"").await;
    site.fails("run submit nosuch.jar", 5, "there is no JAR \"nosuch.jar\"").await;
    site.fails(&format!("run submit -p 0 {JAR}"), 2, "at least 1").await;

    // To force is to cancel, for what need not wait for its node.
    for (trigger, flag) in [("T1", ""), ("T2", " --force")] {
        let job = site.json(&format!("run status {trigger}")).await["job"].as_str().unwrap().to_owned();
        assert_eq!(site.ctl(&format!("job cancel {job}{flag}")).await.code, 0);
        // Whether the wait sees the run before its end or after it.
        site.fails(&format!("run wait {trigger}"), 11, "").await;
        let over = || async {
            let status = site.json(&format!("run status {trigger}")).await;
            if status["status"] == "COMPLETED" { Ok(()) } else { Err(status.to_string()) }
        };
        eventually_async(Duration::from_secs(60), "the run is over", over).await;
        site.fails(&format!("run wait {trigger}"), 11, "").await;
    }
    // Without an id one is made up and printed, once each.
    let made = [site.ok(&format!("run submit {JAR}")).await, site.ok(&format!("run submit {JAR}")).await];
    assert_ne!(made[0], made[1]);
    for trigger in made {
        site.ok(&format!("run status {}", trigger.trim())).await;
    }
    end(site, nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_before_the_jar_configure_the_run_and_after_it_are_arguments() {
    let (site, nodes) = with_lib().await;
    let flags = "-D a=1 -Da=2=3 -D env.java.opts.all=-Xmx1g --env TZ=UTC --env CARGO_PKG_NAME -p 7";
    let did = site.ctl(&format!("run submit --trigger-id T1 {flags} {JAR} -n --env prod -Dx=y")).await;
    assert_eq!((did.code, did.err.contains("before the JAR")), (0, true), "{did:?}");
    let spec = spec_of(&site, "T1").await;
    let expected = json!({
        "a": "2=3", "env.java.opts.all": "-Xmx1g",
        "containerized.master.env.TZ": "UTC", "containerized.master.env.CARGO_PKG_NAME": "metactl",
    });
    assert_eq!((&spec["configuration"], &spec["args"]), (&expected, &json!(["--env", "prod", "-Dx=y"])));

    site.fails(&format!("run submit --trigger-id T2 -p 7 {JAR} --follow --label x"), 0, "before the JAR")
        .await;
    assert_eq!(spec_of(&site, "T2").await["args"], json!(["--follow", "--label", "x"]));

    site.fails(&format!("run submit -D a {JAR}"), 2, "expected KEY=VALUE").await;
    site.fails(&format!("run submit --env NO_SUCH_VARIABLE {JAR}"), 2, "not set").await;
    site.fails(&format!("run submit --env JOB_ID=1 {JAR}"), 2, "JOB_ID is reserved").await;
    let listed = site.json("node list").await.to_string();
    assert!(listed.contains("placement") && listed.contains("jvm-options"), "{listed}");
    end(site, nodes).await;
}

//! Tests the comparison of run templates, and when a deployment or a schedule resolves its packages.
//!
//! A template has the client's request (`stated`), and the `spec` in which defaults and package versions are resolved.
//! A *pin* is a record that lets a deployment or a schedule keep using a package, unless that is removed by force.

use records::deployments::{Change, Difference, run_fields};
use records::keys::PinKey;
use records::record::{Capability, ENV_PREFIX, Overlap, PackageRef, RestoreMode, RunOptions, RunTemplate};

use crate::world::World;
use crate::{deployments, due_times};

/// Puts `package` on the class path of a run whose request names it as `named`.
fn with_lib(mut run: RunTemplate, named: &str, package: &PackageRef) -> RunTemplate {
    run.stated.packages = Some(vec![named.into()]);
    run.spec.class_path = vec![package.clone()];
    run
}

fn listed(differences: &[Difference]) -> Vec<String> {
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    differences
        .iter()
        .map(|difference| {
            format!("{}: {} -> {}", difference.field, text(&difference.old), text(&difference.new))
        })
        .collect()
}

fn pinned_libs(world: &World) -> Vec<String> {
    let pins = world.view().keys::<PinKey>().unwrap().into_iter();
    pins.filter(|pin| pin.package.name == "lib").map(|pin| pin.package.version).collect()
}

#[test]
fn run_fields_are_named_as_in_a_spec_file() {
    let model = due_times::model::Model::new(Overlap::Skip);
    let mut run = with_lib(model.run, "p:latest", &model.program);
    run.stated.jar_id = Some("id".into());
    run.stated.jar_digest = Some("d".repeat(64));
    run.stated.entry_class = Some("A".into());
    run.stated.parallelism = Some(2);
    run.stated.program_args = Some(vec!["x".into()]);
    run.stated.savepoint_path = Some("/s".into());
    run.stated.restore_mode = Some(RestoreMode::Claim);
    run.spec.allow_non_restored_state = true;
    // `aB_c` shows that a config key keeps its spelling, whereas field names are converted to kebab case.
    let config = [("engine", "process"), ("aB_c", ""), (&format!("{ENV_PREFIX}TZ"), "UTC")];
    run.stated.flink_configuration = Some(config.map(|(key, value)| (key.into(), value.into())).into());
    run.options.time_limit = Some("1m".parse().unwrap());
    run.options.secret_env.insert("DB_PASS".into(), "db".into());
    let fields: Vec<_> =
        run_fields(&run).into_iter().map(|(name, value)| format!("{name}={value}")).collect();
    let expected = [
        "run.allow-non-restored-state=true",
        r#"run.args=["x"]"#,
        "run.class=A",
        r#"run.classpath=["p:latest"]"#,
        // The version that `p:latest` was resolved to.
        "run.classpath.p=1",
        "run.config.aB_c=",
        "run.engine=process",
        "run.env.TZ=UTC",
        // The digest is cut to 32 digits.
        &format!("run.jar={}", "d".repeat(32)),
        "run.parallelism=2",
        "run.restore-mode=CLAIM",
        "run.savepoint=/s",
        "run.secret-env.DB_PASS=db",
        "run.time-limit=1m",
    ];
    assert_eq!(fields, expected);
}

#[test]
fn every_option_counts_as_a_difference_between_runs() {
    let run = due_times::model::Model::new(Overlap::Skip).run;
    // One value of each type that an option can have. Each option is set to the first one that it accepts.
    let values = serde_json::json!([{ "a": "b" }, 2, "1GiB", "1m", "session", ["a:1"]]);
    for name in RunOptions::default().fields().keys() {
        let parse = |value| serde_json::from_value(serde_json::json!({ name: value })).ok();
        let mut other = run.clone();
        other.options = values.as_array().unwrap().iter().find_map(parse).expect(name);
        assert_ne!(run_fields(&other), run_fields(&run), "{name}");
    }
}

#[test]
fn a_schedule_stores_a_new_template_only_if_apply_reports_a_difference() {
    let mut model = due_times::model::Model::new(Overlap::Skip);
    model.run = with_lib(model.run, "lib", &model.world.package("lib:1.0.0", &model.node, "l1"));
    model.apply().unwrap();
    model.run.spec.class_path = vec![model.world.package("lib:2.0.0", &model.node, "l2")];
    assert_eq!(listed(&model.apply().unwrap().differences), ["run.classpath.lib: 1.0.0 -> 2.0.0"]);
    assert_eq!(model.record().run, model.run.clone());
    assert_eq!(pinned_libs(&model.world), ["2.0.0"]);

    // Neither another copy of the same JAR nor another default parallelism of the dispatcher is a difference. A JAR is
    // compared by the digest in the request, which is still `d`.
    model.run.spec.program = model.world.package("copy:1", &model.node, "c");
    model.run.spec.parallelism = 2;
    let revision = model.world.view().revision();
    assert!(model.apply().unwrap().differences.is_empty());
    assert_eq!(model.world.view().revision(), revision);

    // The other copy does count once the stored JAR's package `p:1` has lost its pin, as after a forced removal.
    let pins = model.world.view().keys::<PinKey>().unwrap();
    let pin = pins.iter().find(|pin| pin.package == model.program.id).unwrap();
    model
        .world
        .must(|view| Ok(records::TxnBuilder::new().if_unchanged_since(view, pin).delete(pin).returning(())));
    assert_eq!(listed(&model.apply().unwrap().differences), ["run.jar: d (p:1 was removed) -> d"]);
    assert_eq!(model.record().run, model.run);
}

#[test]
fn a_restart_of_a_run_without_a_jar_keeps_nothing_of_the_earlier_version() {
    let mut model = deployments::model::Model::new();
    let holder = model.world.node("holder");
    let first = model.world.package("lib:1.0.0", &holder, "l1");
    let mut run = with_lib(model.template("v1"), "lib", &first);
    run.spec.program = first;
    run.spec.jar_file.clear();
    model.request(Change::Apply(model.policy.clone(), Box::new(run))).unwrap();
    let second = model.world.package("lib:2.0.0", &holder, "l2");
    model.request(Change::Restart).unwrap();
    let spec = model.record().generations.last().unwrap().run.spec.clone();
    assert_eq!((spec.program, spec.class_path), (second.clone(), vec![second]));
}

#[test]
fn a_restart_resolves_packages_again_and_a_rollback_does_not() {
    let mut model = deployments::model::Model::new();
    let holder = model.world.node("holder");
    let first = model.world.package("lib:1.0.0", &holder, "l1");
    let apply = |model: &mut deployments::model::Model, named, package| {
        let run = with_lib(model.template("v1"), named, package);
        model.request(Change::Apply(model.policy.clone(), Box::new(run))).unwrap()
    };
    apply(&mut model, "lib", &first);
    let second = model.world.package("lib:2.0.0", &holder, "l2");
    let restarted = model.request(Change::Restart).unwrap();
    assert_eq!(listed(&restarted.differences), ["run.classpath.lib: 1.0.0 -> 2.0.0"]);
    assert_eq!(pinned_libs(&model.world), ["1.0.0", "2.0.0"]);
    // The restart has already moved to 2.0.0, so applying that version creates no new generation.
    assert!(!apply(&mut model, "lib", &second).is_new);

    // Generation 1 is the first apply, which used 1.0.0.
    let rolled_back = model.request(Change::Rollback(Some(1))).unwrap();
    assert_eq!(listed(&rolled_back.differences), ["run.classpath.lib: 2.0.0 -> 1.0.0"]);
    assert!(apply(&mut model, "lib", &second).is_new);

    // A restart keeps a version that the request names explicitly.
    apply(&mut model, "lib:1.0.0", &first);
    assert!(model.request(Change::Restart).unwrap().differences.is_empty());
}

#[test]
fn a_run_whose_keys_become_system_properties_is_another_run() {
    let mut stored = due_times::model::Model::new(Overlap::Skip).run;
    stored.spec.configuration.insert("db.url".into(), "x".into());
    let mut applied = stored.clone();
    applied.requires.insert(Capability::SYSTEM_PROPERTIES);
    let mut fields = run_fields(&applied);
    assert_eq!(fields.remove("run.system-properties").as_deref(), Some("db.url"));
    assert_eq!(fields, run_fields(&stored));
}

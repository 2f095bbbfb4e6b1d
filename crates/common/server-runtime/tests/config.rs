//! Tests config loading. The four sources are, by rising priority: defaults, the TOML file, environment variables and
//! `--set` flags.

use std::{io::Write as _, time::Duration};

use server_runtime::{
    Config,
    config::{ConfFile, ConfigError, Note, Source, Sources, load, render},
};

server_runtime::config! {
    /// A config that resembles a real server's.
    struct RoleConfig {
        include { log: server_runtime::telemetry::LogConfig }
        /// Name of the node.
        "node.name" => node_name: String = "n1".to_owned(),
        /// Members at the first start.
        "cluster.initial" => initial: Vec<String> = vec![],
        /// How long.
        "lease.ttl" => ttl: Duration = Duration::from_secs(15),
        /// A key whose name starts with the name of another key.
        "lease.ttl.margin" => margin: Duration = Duration::from_secs(1),
        /// An optional number.
        "slots" => slots: Option<u32> = None,
        /// A boolean with a deeply nested name.
        "jobmanager.jobmaster.single.enable" => single: bool = false,
    }
}

server_runtime::config! {
    /// Two sections that share keys.
    struct BothConfig {
        include { first: RoleConfig, second: OtherConfig }
    }
}

server_runtime::config! {
    /// Another section.
    struct OtherConfig {
        /// A key that `RoleConfig` also has.
        "node.name" => node_name: String = "n2".to_owned(),
        /// A key that only this section has.
        "other" => other: u16 = 1,
    }
}

#[test]
fn a_key_shared_by_two_sections_sets_both_and_is_listed_once() {
    let loaded = load::<BothConfig>(&from_set_flags(&["node.name=x", "other=2"])).unwrap();
    assert_eq!(loaded.config.first.node_name, "x");
    assert_eq!(loaded.config.second.node_name, "x");
    assert_eq!(loaded.config.second.other, 2);
    assert_eq!(loaded.shown.iter().filter(|shown| shown.key == "node.name").count(), 1);
}

fn file(text: &str) -> tempfile::NamedTempFile {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(text.as_bytes()).unwrap();
    file
}

fn from_file(file: &tempfile::NamedTempFile) -> Sources {
    sources(Some(file), &[], &[])
}

fn from_env(env: &[(&str, &str)]) -> Sources {
    sources(None, env, &[])
}

fn from_set_flags(sets: &[&str]) -> Sources {
    sources(None, &[], sets)
}

/// Builds the config sources from a file, environment variables, and the arguments of `--set` flags.
fn sources(file: Option<&tempfile::NamedTempFile>, env: &[(&str, &str)], sets: &[&str]) -> Sources {
    Sources {
        file: file.map(|file| file.path().to_owned()),
        env: env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
        env_prefix: "METASTORED_",
        sets: sets.iter().map(|set| (*set).to_owned()).collect(),
    }
}

#[test]
fn flag_beats_variable_beats_file_beats_default() {
    let file = file("node.name = \"from-file\"\nlease.ttl = \"20s\"\nslots = 3\n");
    let env = [("METASTORED_NODE_NAME", "from-env"), ("METASTORED_SLOTS", "4")];
    let loaded = load::<RoleConfig>(&sources(Some(&file), &env, &["slots=5"])).unwrap();
    assert_eq!(loaded.config.node_name, "from-env");
    assert_eq!(loaded.config.ttl, Duration::from_secs(20));
    assert_eq!(loaded.config.slots, Some(5));
    assert_eq!(loaded.config.log.level, "info,openraft=warn");
    let source = |key| loaded.shown.iter().find(|shown| shown.key == key).unwrap().source.clone();
    assert_eq!(source("lease.ttl"), Source::File { path: file.path().to_owned(), line: 2 });
    assert_eq!(source("log.level"), Source::Default);
    // Setting a key by both a flag and a variable is not an error. A note reports which source was used.
    let overridden = Note::Overridden {
        key: "slots".into(),
        winner: Source::Flag,
        loser: Source::Env("METASTORED_SLOTS".into()),
    };
    assert_eq!(loaded.notes, vec![overridden]);
}

#[test]
fn tables_dotted_keys_and_quoted_keys_are_equivalent() {
    for text in [
        "jobmanager.jobmaster.single.enable = true",
        "\"jobmanager.jobmaster.single.enable\" = true",
        "[jobmanager.jobmaster]\nsingle.enable = true",
        "jobmanager = { jobmaster = { single = { enable = true } } }",
    ] {
        let file = file(text);
        assert!(load::<RoleConfig>(&from_file(&file)).unwrap().config.single, "{text}");
    }
}

#[test]
fn a_key_may_begin_with_the_name_of_another() {
    for text in
        ["lease.ttl = \"20s\"\nlease.ttl.margin = \"2s\"", "[lease]\nttl.margin = \"2s\"\nttl = \"20s\""]
    {
        let file = file(text);
        let config = load::<RoleConfig>(&from_file(&file)).unwrap().config;
        assert_eq!(config.ttl.as_secs(), 20, "{text}");
        assert_eq!(config.margin.as_secs(), 2, "{text}");
    }
}

#[test]
fn an_unknown_key_is_rejected_with_file_line_and_nearest_name() {
    let file = file("# a comment\n[node]\nname = \"a\"\nnmae = \"b\"\n");
    let error = load::<RoleConfig>(&from_file(&file)).unwrap_err().to_string();
    assert_eq!(error, format!("{}:4: unknown key node.nmae; did you mean node.name?", file.path().display()));
    let error = load::<RoleConfig>(&from_set_flags(&["clustr.initial=a"])).unwrap_err().to_string();
    assert_eq!(error, "--set: unknown key clustr.initial; did you mean cluster.initial?");
}

#[test]
fn the_error_for_a_bad_value_names_its_source_key_and_expected_type() {
    let file = file("\nlease.ttl = 15\n");
    let error = load::<RoleConfig>(&from_file(&file)).unwrap_err().to_string();
    assert!(error.contains(":2: lease.ttl = 15: expected a duration such as 15s"), "{error}");
    let env = [("METASTORED_SLOTS", "many")];
    let error = load::<RoleConfig>(&from_env(&env)).unwrap_err().to_string();
    assert!(error.starts_with("METASTORED_SLOTS: slots = \"many\": expected a whole number"), "{error}");
}

#[test]
fn kubernetes_service_variables_are_ignored_and_a_misspelled_variable_warns() {
    let env = [
        // Kubernetes sets these three for a service named `metastored`.
        ("METASTORED_PORT", "tcp://10.0.0.1:2379"),
        ("METASTORED_SERVICE_HOST", "10.0.0.1"),
        ("METASTORED_PORT_2379_TCP", "tcp://10.0.0.1:2379"),
        // Names the config file, and is not a key.
        ("METASTORED_CONFIG", "x.toml"),
        ("METASTORED_NODE_NAEM", "x"),
        ("HOME", "/nowhere"),
    ];
    let loaded = load::<RoleConfig>(&from_env(&env)).unwrap();
    let misspelled = Note::UnknownVariable {
        name: "METASTORED_NODE_NAEM".into(),
        nearest: Some("METASTORED_NODE_NAME".into()),
    };
    assert_eq!(loaded.notes, vec![misspelled]);
}

#[test]
fn errors_name_the_line_of_invalid_toml_and_the_path_of_a_missing_file() {
    let broken = file("a = 1\nb = = 2\n");
    let error = load::<RoleConfig>(&from_file(&broken)).unwrap_err();
    assert!(matches!(error, ConfigError::Syntax { line: 2, .. }), "{error}");
    let missing = Sources { file: Some("/nonexistent/x.toml".into()), ..from_set_flags(&[]) };
    let error = load::<RoleConfig>(&missing).unwrap_err().to_string();
    assert!(error.contains("/nonexistent/x.toml"), "{error}");
    assert!(load::<RoleConfig>(&from_set_flags(&["slots"])).is_err(), "a flag needs KEY=VALUE");
}

#[test]
fn a_printed_config_and_a_rendered_sample_file_load_again() {
    let sets = ["cluster.initial=a=1,b=2", "node.name=x\"y", "slots=7"];
    let first = load::<RoleConfig>(&from_set_flags(&sets)).unwrap();
    let printed = file(&first.print());
    let again = load::<RoleConfig>(&from_file(&printed)).unwrap();
    assert_eq!(again.config.initial, ["a=1", "b=2"]);
    assert_eq!(again.config.node_name, "x\"y");
    // `render` writes a sample file in which each key has its doc comment, and unset keys are commented out.
    let conf = ConfFile {
        head: "The role.\n\nSecond line.",
        rows: RoleConfig::rows(),
        set: &[("jobmanager.jobmaster.single.enable", "true")],
    };
    let text = render(&conf);
    assert!(text.contains("\njobmanager.jobmaster.single.enable = true\n"), "{text}");
    assert!(text.contains("\n# How long.\n#lease.ttl = \"15s\"\n"), "{text}");
    let rendered = file(&text);
    assert!(load::<RoleConfig>(&from_file(&rendered)).unwrap().config.single);
}

#[test]
fn the_password_of_a_url_is_never_printed() {
    let load = |set: &str| load::<RoleConfig>(&from_set_flags(&[set]));
    let loaded = load("cluster.initial=h:1,http://user:s3cret@h:2").unwrap();
    assert_eq!(loaded.config.initial[1], "http://user:s3cret@h:2");
    assert!(loaded.print().contains(r#"["h:1", "http://user:******@h:2"]"#), "{}", loaded.print());
    // Errors also hide the password: here for a value of the wrong type, and for a flag without "=".
    for set in ["slots=http://user:s3cret@h", "cluster.initial http://user:s3cret@h"] {
        let error = load(set).unwrap_err().to_string();
        assert!(error.contains("user:******@h"), "{error}");
    }
}

server_runtime::config! {
    /// One key of each type.
    struct TypedConfig {
        /// A string.
        "a.text" => text: String = "default".to_owned(),
        /// A duration.
        "a.time" => time: Duration = Duration::ZERO,
        /// A size.
        "a.size" => size: server_runtime::ByteSize = server_runtime::ByteSize(0),
        /// A number.
        "a.count" => count: Option<u32> = None,
        /// A switch.
        "a.switch" => switch: bool = false,
        /// An address.
        "a.listen" => listen: Option<std::net::SocketAddr> = None,
        /// Addresses.
        "a.also" => also: Vec<std::net::SocketAddr> = vec![],
        /// Strings.
        "a.list" => list: Vec<String> = vec![],
        /// A path.
        "a.dir" => dir: std::path::PathBuf = std::path::PathBuf::new(),
    }
}

/// Loads a `TypedConfig`, and returns each key with its value as text.
fn settings(sources: &Sources) -> Vec<(&'static str, String)> {
    load::<TypedConfig>(sources).unwrap_or_else(|error| panic!("{error}")).config.settings()
}

#[test]
fn a_loosely_written_value_equals_its_canonical_form_in_every_source() {
    for (key, loose, canonical) in [
        ("text", "3", "\"3\""),
        ("text", "1.10", "\"1.10\""),
        ("text", "'flink'", "\"flink\""),
        ("time", "'1 min 30 Seconds'", "\"90s\""),
        ("time", "0", "\"0s\""),
        ("size", "'1 GB'", "\"1GiB\""),
        ("size", "'1.5g'", "\"1536MiB\""),
        ("count", "'20_000 '", "20000"),
        ("switch", "'Yes'", "true"),
        ("switch", "1", "true"),
        ("listen", "'http://localhost:8081/'", "\"127.0.0.1:8081\""),
        ("listen", "':8081'", "\"0.0.0.0:8081\""),
        ("also", "['localhost:1 ']", "[\"127.0.0.1:1\"]"),
        ("list", "'[::1]:1, [::2]:1'", "[\"[::1]:1\", \"[::2]:1\"]"),
        ("list", "'[a:1, b:1]'", "[\"a:1\", \"b:1\"]"),
    ] {
        let line = |value| format!("a.{key} = {value}");
        let expected = settings(&from_file(&file(&line(canonical))));
        let variable = format!("METASTORED_A_{}", key.to_uppercase());
        let loose_file = file(&line(loose));
        // The variable also ends with a space and a carriage return, which must be ignored.
        for loose_sources in [
            from_file(&loose_file),
            from_env(&[(&variable, &format!("{loose} \r"))]),
            from_set_flags(&[&line(loose)]),
        ] {
            assert_eq!(settings(&loose_sources), expected, "{loose_sources:?}");
        }
    }
}

#[test]
fn byte_order_marks_line_endings_and_utf16_do_not_change_the_config() {
    let expected = settings(&from_file(&file("a.text = 'é'")));
    // U+FEFF is the byte order mark. The empty `dir` equals its default.
    let text = "\u{FEFF}# comment\r\n[a]\r\ntext = 'é '\r\ndir = ''\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let only_carriage_returns = text.replace('\n', "");
    for bytes in [text.as_bytes(), &utf16, only_carriage_returns.as_bytes()] {
        let saved = file("");
        std::fs::write(&saved, bytes).unwrap();
        assert_eq!(settings(&from_file(&saved)), expected);
    }
    // A table whose keys are all commented out is not an unknown key.
    assert_eq!(settings(&from_file(&file("[a]\n#text = 'x'"))), TypedConfig::default().settings());
    let error = load::<TypedConfig>(&from_file(&file("a.text = “x”"))).unwrap_err().to_string();
    assert!(error.contains("U+201C, replace it with an ASCII quote"), "{error}");
}

#[test]
fn a_file_is_not_repaired_and_its_error_names_the_cause() {
    let cases: [(&[u8], &str); 6] = [
        ("[a]\n\u{A0}text = 'x'".as_bytes(), "U+00A0, replace it with an ASCII space"),
        ("[a]\n\u{FEFF}text = 'x'".as_bytes(), "U+FEFF"),
        ("a.text = '\u{FEFF}x'".as_bytes(), "remove the byte order mark"),
        (b"[a]\ntext = '\xE9'", "line 2 is not valid UTF-8; save the text as UTF-8"),
        (b"[\0a\0]\0", "UTF-16 without a byte order mark; save the text as UTF-8"),
        (b"\xFF\xFE\0\0#\0\0\0", "UTF-32"),
    ];
    for (bytes, cause) in cases {
        let saved = file("");
        std::fs::write(&saved, bytes).unwrap();
        let error = load::<TypedConfig>(&from_file(&saved)).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn a_log_filter_defaults_to_warn_and_an_unknown_level_is_rejected() {
    let filter = |level: &str| {
        let config = server_runtime::telemetry::LogConfig { level: level.to_owned(), ..Default::default() };
        config.filter().map(|filter| filter.to_string()).map_err(|error| error.to_string())
    };
    for (loose, canonical) in [
        ("Warning", "warn"),
        ("", "warn"),
        ("raft-storage = debug", "warn,raft_storage=debug"),
        ("info, dispatcher", "info,dispatcher=trace"),
    ] {
        assert_eq!(filter(loose).unwrap(), filter(canonical).unwrap());
    }
    for loose in ["verbose", "inf", "info debug", "info,openraft=loud"] {
        assert!(filter(loose).unwrap_err().contains("unknown level"), "{loose}");
    }
}

server_runtime::config! {
    /// A config with one key for each rule by which processes combine a cluster-wide setting.
    struct ClusterWideConfig {
        include { other: OtherConfig }
        /// The largest value applies, and zero means unlimited.
        #[cluster_wide(ZeroOrLargest)]
        "retention" => retention: Duration = Duration::ZERO,
        /// The largest value applies.
        #[cluster_wide(Largest)]
        "grace" => grace: Duration = Duration::ZERO,
        /// All processes that set it must use the same value.
        #[cluster_wide(SameIfSet)]
        "url" => url: String = String::new(),
    }
}

#[test]
fn cluster_wide_keys_are_published_and_documented_as_such() {
    let published = |sets: &[&str]| {
        serde_json::json!(load::<ClusterWideConfig>(&from_set_flags(sets)).unwrap().config.cluster_wide())
    };
    // "caution" ranks a value: the larger, the less data it deletes, and processes pick the largest. For a duration it is
    // the milliseconds, except that an unlimited retention (zero) ranks highest.
    let defaults = serde_json::json!({
        "values": { "grace": "0ms", "retention": "0ms" }, "caution": { "grace": 0, "retention": u64::MAX },
    });
    assert_eq!(published(&[]), defaults);
    let set = published(&["retention=24h", "url=s3://key:s3cret@bucket"]);
    assert_eq!(set["values"]["retention"], "1d");
    assert_eq!(set["caution"]["retention"], 86_400_000);
    assert_eq!(set["values"]["url"], "s3://key:******@bucket");
    let rows = ClusterWideConfig::rows();
    let marked = rows.iter().filter(|row| row.text.concat().contains("Cluster-wide")).map(|row| row.key);
    assert_eq!(marked.collect::<Vec<_>>(), ["retention", "grace", "url"]);
}

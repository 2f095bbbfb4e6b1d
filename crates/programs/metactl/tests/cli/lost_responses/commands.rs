//! Lists the commands whose response is lost, and the reason why each other command is left out.

use Recovery::{Repeats, Reports, Resends};

/// What a command does after it has lost a response.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Recovery {
    /// It sends the request again. If that fails, it says that the command is safe to repeat.
    Repeats,
    /// It sends its transaction to the store again. If that fails, it names a command that shows the outcome.
    Resends,
    /// It fails, and names a command that shows the outcome.
    Reports,
}

/// The commands, in order: each needs the effects of those before it. The runs require a label that no node has, so they
/// stay active. The node `gone` has stopped. `Scene::expand` replaces the words in capitals.
pub(crate) const COMMANDS: &[(&str, Recovery)] = &[
    ("node cordon n2", Resends),
    ("node drain n2", Resends),
    ("node uncordon n2", Resends),
    ("node declare-dead gone", Repeats),
    ("node forget gone", Resends),
    ("token create ci --role viewer", Resends),
    ("token revoke ci", Resends),
    ("icp create lib:1.0 DIR/tree", Repeats),
    ("icp import DIR/exported.tar --as imported:1", Repeats),
    ("icp register registered:1", Repeats),
    ("icp pull lib:1.0 --node n1", Repeats),
    ("icp check lib:1.0 --repair", Repeats),
    ("icp remove lib:1.0", Repeats),
    // The last word is an argument of the program. It must not be mistaken for the flag `--trigger-id`.
    ("run submit --require gpu=yes JAR --trigger-id-of-the-program", Repeats),
    ("run submit --trigger-id first --require gpu=yes JAR", Repeats),
    ("run cancel first", Repeats),
    ("run delete first", Repeats),
    ("run submit --trigger-id second --require gpu=yes JAR", Repeats),
    ("job cancel second", Repeats),
    ("jar upload JAR", Reports),
    ("jar delete UPLOADED", Repeats),
    ("schedule apply -f DIR/schedule.yaml", Repeats),
    ("schedule pause nightly", Repeats),
    ("schedule resume nightly", Repeats),
    ("schedule trigger nightly", Repeats),
    ("schedule backfill nightly --from 2020-01-01 --to 2020-01-01", Repeats),
    ("schedule dismiss nightly --all", Repeats),
    ("schedule delete nightly", Repeats),
    ("apply -f DIR/deployment.yaml", Repeats),
    ("deployment restart service", Repeats),
    ("deployment suspend service", Repeats),
    ("deployment resume service", Repeats),
    ("deployment apply -f DIR/upgrade.yaml", Repeats),
    ("deployment rollback service --to 4", Repeats),
    ("deployment delete service --force", Repeats),
    ("quota set bob --waiting 5", Repeats),
    ("quota delete bob", Repeats),
    ("team create pay", Repeats),
    ("team add pay bob --role viewer", Repeats),
    ("team remove pay bob", Repeats),
    ("team transfer pay --from bob", Repeats),
    ("team delete pay", Repeats),
    ("secret put password", Repeats),
    ("secret reencrypt", Repeats),
    ("secret delete password", Repeats),
    ("sso revoke alice", Repeats),
    ("sso connect ISSUER --client-id metastore --role platform=admin", Repeats),
    ("sso link alice --subject 42", Repeats),
    ("sso forget alice", Repeats),
    ("sso disconnect", Repeats),
    ("sso trust deployer --issuer ISSUER --audience metastore --claim repository=example/prices", Repeats),
    ("sso untrust deployer", Repeats),
];

/// The last words of the commands that only read.
const READING_VERBS: &str =
    "describe doctor files list logs people preview refs sessions show status top wait whoami";

/// The other commands and groups of commands that the table leaves out, each with its reason.
const LEFT_OUT: [(&str, &[&str]); 5] = [
    ("they change only local files", &["backup", "completion", "icp export", "secret key", "snapshot"]),
    (
        "they are etcd's calls, which are never repeated",
        &[
            "alarm",
            "auth",
            "compact",
            "defrag",
            "del",
            "endpoint",
            "get",
            "lease",
            "member",
            "move-leader",
            "put",
            "role",
            "txn",
            "user",
            "watch",
        ],
    ),
    ("they have their own tests of an interruption", &["cluster", "mirror"]),
    (
        "they need a Flink job or its state",
        &["deployment savepoint", "deployment scale", "deployment state", "run savepoint", "run stop"],
    ),
    ("they need an outage of the store, or an account at a provider", &["job kill", "login", "logout"]),
];

#[test]
fn every_command_is_in_the_table_or_has_a_reason() {
    // The page is generated from the command tree.
    let page = std::fs::read_to_string(testkit::binaries::root().join("docs/reference/metactl.md")).unwrap();
    let headings = page.lines().filter(|line| line.starts_with("##"));
    let names: Vec<_> = headings.filter_map(|line| Some(line.split_once(" metactl ")?.1)).collect();
    let begins_with = |line: &str, words: &str| format!("{line} ").starts_with(&format!("{words} "));
    let left_out = || LEFT_OUT.iter().flat_map(|(_, commands)| *commands);
    for name in &names {
        let is_group = names.iter().any(|other| other != name && begins_with(other, name));
        let only_reads = READING_VERBS.split(' ').any(|verb| name.rsplit(' ').next() == Some(verb));
        let is_listed = COMMANDS.iter().any(|(line, _)| begins_with(line, name))
            || left_out().any(|command| begins_with(name, command));
        assert!(is_group || only_reads || is_listed, "add `{name}` to COMMANDS");
    }
    for command in left_out() {
        assert!(names.contains(command), "there is no command `{command}`");
    }
}

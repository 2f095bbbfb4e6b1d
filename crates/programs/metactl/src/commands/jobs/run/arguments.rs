//! Tells the flags of `run submit` from the JAR and the arguments of its program, and rejects words that may be either.

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};
use clap::{Args, Error};
use ctl_client::{context::flags::GlobalFlags, show};

use super::submit::Submit;
use crate::errors::may_be_secret;

/// The flags that users also write directly after the JAR, where either meaning can do harm. A new flag does not join
/// these lists, because that would reject command lines that work.
const AMBIGUOUS_SWITCHES: [&str; 3] = ["--allow-non-restored-state", "--help", "--wait"];
const AMBIGUOUS_WITH_VALUE: [&str; 18] = [
    "--cacert",
    "--cert",
    "--class",
    "--classpath",
    "--command-timeout",
    "--context",
    "--crl",
    "--dispatcher",
    "--endpoints",
    "--key",
    "--output",
    "--parallelism",
    "--password-file",
    "--savepoint",
    "--team",
    "--token-file",
    "--trigger-id",
    "--user",
];
const AMBIGUOUS_SHORT_SWITCHES: &str = "hn";
const AMBIGUOUS_SHORT_WITH_VALUE: &str = "Ccops";

/// The words from the JAR on. They are one argument, so that clap looks for no flag among them.
#[derive(Debug, Args)]
pub(crate) struct Program {
    /// Local JAR file to upload, or the id of an uploaded JAR, and then the arguments of main(). All flags of metactl come
    /// before the JAR. Put -- after the JAR if the program's first argument is also a flag of metactl. To run a class
    /// of a package, give -c and -C, omit the JAR, and put -- before the arguments.
    #[arg(required_unless_present_all = ["class", "class_path"], num_args = 1.., trailing_var_arg = true, value_names = ["JAR", "ARGS"])]
    words: Vec<String>,
    /// True if a `--` precedes the arguments.
    #[arg(skip)]
    is_separated: bool,
    /// True if all words are arguments, of a class that a package has.
    #[arg(skip)]
    lacks_jar: bool,
}

impl Program {
    /// Drops the `--` after the JAR, and rejects an ambiguous command line. `line` is what clap has parsed.
    /// With `may_lack_jar`, a `--` before all words means that there is no JAR.
    pub(crate) fn separate(&mut self, line: &[OsString], may_lack_jar: bool) -> Result<(), Error> {
        let before = Vec::from_iter(line[..line.len() - self.words.len()].iter().map(lossy));
        before.iter().find_map(|word| java_option(word)).map_or(Ok(()), Err)?;
        if self.words.is_empty() || before.last().is_some_and(|word| word == "--") {
            self.is_separated = true;
            self.lacks_jar = may_lack_jar;
        } else if self.arguments().first().is_some_and(|word| word == "--") {
            self.words.remove(1);
            self.is_separated = true;
        } else if self.arguments().first().and_then(|word| ambiguous_words(word)).is_some() {
            return Err(self.ambiguity(&before));
        }
        Ok(())
    }

    pub(crate) fn jar(&self) -> Option<&str> {
        self.words.first().map(String::as_str).filter(|_| !self.lacks_jar)
    }

    pub(crate) fn arguments(&self) -> &[String] {
        &self.words[usize::from(self.jar().is_some())..]
    }

    /// Returns a warning if an argument looks like a misplaced flag. A misplaced `--trigger-id` would let each retry
    /// start another job.
    pub(crate) fn warning(&self) -> Option<String> {
        if self.is_separated || !self.arguments().iter().any(|word| word.starts_with('-')) {
            return None;
        }
        let command = GlobalFlags::augment_args(Submit::augment_args(clap::Command::new("submit")));
        let names = command.get_arguments().flat_map(|flag| {
            [
                flag.get_long().map(|long| format!("--{long}")),
                flag.get_short().map(|short| format!("-{short}")),
            ]
        });
        let names: Vec<String> = names.flatten().collect();
        let words = self.arguments().iter().take_while(|word| *word != "--");
        let flag = words.map(|word| flag_name(word)).find(|name| names.iter().any(|known| known == name))?;
        Some(format!(
            "{flag} follows the JAR, so it goes to main() and does not apply to the run; put it before the JAR, or put \
             -- after the JAR to silence this warning"
        ))
    }

    /// Returns the error for an ambiguous first argument, with the command line for each meaning.
    fn ambiguity(&self, before: &[String]) -> Error {
        let (jar, arguments) = self.words.split_at(1);
        let flag = flag_name(&arguments[0]);
        let mut count = 0;
        while let Some(words) = arguments.get(count).and_then(|word| ambiguous_words(word)) {
            count += words;
        }
        let (flags, rest) = arguments.split_at(count.min(arguments.len()));
        let (as_flag, as_argument) = if before[1..].iter().chain(arguments).any(|word| may_be_secret(word)) {
            let jar = command_line(&[jar]);
            (
                format!("metactl run submit {flag} ... {jar} ..."),
                format!("metactl run submit ... {jar} -- {flag} ..."),
            )
        } else {
            (
                command_line(&[before, flags, jar, rest]),
                command_line(&[before, jar, &["--".to_owned()], arguments]),
            )
        };
        let text = format!(
            "{flag} after the JAR is ambiguous: it is a flag of metactl, and may be an argument of the program\n\n  \
             for metactl:     {as_flag}\n\n  for the program: {as_argument}\n"
        );
        Error::raw(ErrorKind::ArgumentConflict, text)
    }
}

/// Replaces clap's error about an unknown flag of `run submit`, if that flag is an option of `java`.
pub(crate) fn explain_java_option(error: Error, line: &[OsString]) -> Error {
    let unknown = error.get(ContextKind::InvalidArg).filter(|_| error.kind() == ErrorKind::UnknownArgument);
    let Some(unknown) = unknown.map(ToString::to_string) else { return error };
    let words = line.iter().map(lossy).skip_while(|word| word != "run").skip_while(|word| word != "submit");
    let word = words.take_while(|word| word != "--").find(|word| word.starts_with(&unknown));
    word.and_then(|word| java_option(&word)).unwrap_or(error)
}

/// Returns the error for an option of `java` before the JAR. clap would read `-server` as the savepoint `erver`.
fn java_option(word: &str) -> Option<Error> {
    const PREFIXES: [&str; 8] =
        ["-X", "-agentlib:", "-agentpath:", "-javaagent:", "-splash:", "-verbose", "--add-", "--enable-"];
    const NAMES: [&str; 6] = ["-client", "-da", "-ea", "-enableassertions", "-server", "-showversion"];
    let name = word.split(['=', ':']).next().unwrap_or(word);
    let advice = match name {
        "-jar" => "omit it",
        "-cp" | "-classpath" | "--class-path" => "add JARs and directories to the class path with -C",
        _ if NAMES.contains(&name) || PREFIXES.iter().any(|prefix| word.starts_with(prefix)) => {
            "pass JVM options as -D env.java.opts.all='OPTIONS'"
        }
        _ => return None,
    };
    let text = format!("{} is an option of java, not of metactl: {advice}\n", show::one_line(name));
    Some(Error::raw(ErrorKind::UnknownArgument, text))
}

/// For an ambiguous flag, returns the number of words that it has with its value.
fn ambiguous_words(word: &str) -> Option<usize> {
    if word.starts_with("--") {
        let name = flag_name(word);
        if AMBIGUOUS_WITH_VALUE.contains(&name) {
            return Some(if name == word { 2 } else { 1 });
        }
        return AMBIGUOUS_SWITCHES.contains(&name).then_some(1);
    }
    // `-ns` is two flags, but `-name` is a word of the program.
    let letters = word.strip_prefix('-').filter(|letters| !letters.is_empty())?;
    let is_switch = |letter| AMBIGUOUS_SHORT_SWITCHES.contains(letter);
    let are_flags =
        letters.chars().all(|letter| is_switch(letter) || AMBIGUOUS_SHORT_WITH_VALUE.contains(letter));
    are_flags.then(|| if letters.trim_start_matches(is_switch).len() == 1 { 2 } else { 1 })
}

/// Returns a flag without its attached value.
fn flag_name(word: &str) -> &str {
    if word.starts_with("-D") { "-D" } else { word.split('=').next().unwrap_or(word) }
}

fn command_line(parts: &[&[String]]) -> String {
    show::one_line(
        &Vec::from_iter(parts.iter().copied().flatten().map(|word| syntax::shell::quote(word))).join(" "),
    )
}

fn lossy(word: &OsString) -> String {
    word.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{Cli, Command, jobs::run::Run};

    fn read(words: &str) -> Result<Program, String> {
        let line = shlex::split(&format!("metactl run submit {words}")).unwrap();
        match Cli::read(line.into_iter().map(Into::into).collect())
            .map_err(|error| error.to_string())?
            .command
        {
            Command::Run(Run::Submit(submit)) => Ok(submit.program),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_class_and_a_package_need_no_jar() {
        for (line, jar, arguments) in [
            ("-C app -c Main", None, ""),
            ("-C app -c Main --", None, ""),
            ("-C app -c Main -- a.jar -- -n", None, "a.jar -- -n"),
            ("-C app -c Main a.jar -- -n", Some("a.jar"), "-n"),
            ("-C app -- a.jar -n", Some("a.jar"), "-n"),
        ] {
            let program = read(line).unwrap();
            assert_eq!((program.jar(), program.arguments().join(" ").as_str()), (jar, arguments), "{line}");
        }
        for line in ["-C app", "-c Main"] {
            assert!(read(line).unwrap_err().contains("required arguments"), "{line}");
        }
    }

    #[test]
    fn the_words_after_the_jar_reach_main_and_a_flag_among_them_gets_a_warning() {
        for (line, arguments, warned) in [
            ("--wait a.jar", "", None),
            ("a.jar -name '' --waiting -p2 - @f -Xmx1g -cp", "-name '' --waiting -p2 - @f -Xmx1g -cp", None),
            ("a.jar x -- -n", "x -- -n", None),
            ("a.jar -- -n --wait", "-n --wait", None),
            ("a.jar -- -- x", "-- x", None),
            ("-- a.jar -n", "-n", None),
            ("a.jar 1 --trigger-id nightly", "1 --trigger-id nightly", Some("--trigger-id")),
            ("a.jar --date 1 -n", "--date 1 -n", Some("-n")),
            ("a.jar 1 --team=pay -h", "1 --team=pay -h", Some("--team")),
            ("a.jar --env prod -n", "--env prod -n", Some("--env")),
            ("a.jar -Da=b", "-Da=b", Some("-D")),
        ] {
            let program = read(line).unwrap();
            assert_eq!(
                (program.jar().unwrap(), program.arguments()),
                ("a.jar", &shlex::split(arguments).unwrap()[..])
            );
            let warning = program.warning();
            assert_eq!(warning.as_deref().and_then(|text| text.split(' ').next()), warned, "{line}");
        }
    }

    #[test]
    fn an_ambiguous_flag_is_rejected_with_both_forms() {
        for (line, as_flag, as_argument) in [
            ("a.jar -n orders", "-n a.jar orders", "a.jar -- -n orders"),
            ("a.jar -h", "-h a.jar", "a.jar -- -h"),
            ("a.jar -ns '$x y' -e 1", "-ns '$x y' a.jar -e 1", "a.jar -- -ns '$x y' -e 1"),
            (
                "-p 2 a.jar --wait --team=t x",
                "-p 2 --wait --team=t a.jar x",
                "-p 2 a.jar -- --wait --team=t x",
            ),
            ("a.jar --output", "--output a.jar", "a.jar -- --output"),
            ("a.jar --user=scott:tiger", "--user ... a.jar ...", "... a.jar -- --user ..."),
        ] {
            let error = read(line).unwrap_err();
            let forms = error.lines().filter_map(|line| Some(line.split_once("metactl run submit ")?.1));
            assert_eq!(Vec::from_iter(forms), [as_flag, as_argument], "{error}");
            assert!(!error.contains("tiger"), "{error}");
        }
    }

    #[test]
    fn an_option_of_java_before_the_jar_is_rejected_by_name() {
        for (option, advice) in [
            ("-Xmx1g", "env.java.opts.all"),
            ("-server", "env.java.opts.all"),
            ("-ea", "env.java.opts.all"),
            ("--add-opens", "env.java.opts.all"),
            ("-cp", "with -C"),
            ("-jar", "omit it"),
        ] {
            let error = read(&format!("{option} a.jar")).unwrap_err();
            assert!(
                error.contains(&format!("{option} is an option of java")) && error.contains(advice),
                "{error}"
            );
        }
    }
}

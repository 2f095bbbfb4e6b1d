//! Generates the manual's Markdown reference of a binary's commands, by running and parsing their `--help`.

use std::collections::BTreeMap;

use super::{list, one_line, stdout};

/// Commands whose help is free text. The manual documents them on another page.
const DOCUMENTED_ELSEWHERE: [(&str, &str); 1] =
    [("metastored etcd", "Runs a replica with etcd's flags: see [etcd compatibility](etcd-compat.md).")];

#[derive(Debug, Default, PartialEq)]
struct Help {
    about: String,
    commands: Vec<(String, String)>,
    options: Vec<(String, String)>,
}

/// Maps an argument's name and description to the first command that has the argument.
type FirstUses = BTreeMap<(String, String), String>;

/// Returns the page of a binary, with `intro` after its description. Examples are left to `--help`.
pub(crate) fn page(binary: &str, intro: &str) -> anyhow::Result<String> {
    let help = parse(&stdout(binary, &["--help"])?);
    let links: Vec<_> =
        help.commands.iter().map(|(name, _)| link(name, &format!("{binary} {name}"))).collect();
    let mut page =
        format!("# {binary}\n\n{} {intro}\n\nCommands: {}.\n\n", sentence(&help.about), links.join(", "));
    let mut first_uses = FirstUses::new();
    let global = options(binary, help.options, &mut first_uses);
    if !global.is_empty() {
        page += &format!("## Global options\n\n{global}");
    }
    for (name, _) in &help.commands {
        page += &section(binary, &[name], &mut first_uses)?;
    }
    Ok(page.trim_end().to_owned() + "\n")
}

fn section(binary: &str, path: &[&str], first_uses: &mut FirstUses) -> anyhow::Result<String> {
    let title = [&[binary], path].concat().join(" ");
    let mut text = format!("{} {}\n\n", "#".repeat(path.len() + 1), title);
    if let Some((_, about)) = DOCUMENTED_ELSEWHERE.iter().find(|(command, _)| *command == title) {
        return Ok(format!("{text}{about}\n\n"));
    }
    let help = parse(&stdout(binary, &[path, &["--help"]].concat())?);
    text += &format!("{}\n\n{}", sentence(&help.about), options(&title, help.options, first_uses));
    for (name, _) in &help.commands {
        text += &section(binary, &[path, &[name.as_str()]].concat(), first_uses)?;
    }
    Ok(text)
}

/// Lists a command's arguments. If an earlier command has the same option, the entry links to that command.
fn options(title: &str, arguments: Vec<(String, String)>, first_uses: &mut FirstUses) -> String {
    let mut items: Vec<(String, String)> = Vec::new();
    for (name, text) in
        arguments.into_iter().filter(|(name, _)| !name.ends_with("--help") && !name.ends_with("--version"))
    {
        let first = first_uses.entry((name.clone(), text.clone())).or_insert_with(|| title.to_owned());
        if first == title || !name.starts_with('-') {
            items.push((format!("`{name}`"), text));
            continue;
        }
        // A repeated option loses its `<VALUE>`. Adjacent options that link to the same command share one entry.
        let name = format!("`{}`", name.split(" <").next().unwrap_or_default());
        let text = format!("as in {}", link(first.split_once(' ').map_or(first, |(_, path)| path), first));
        match items.last_mut().filter(|(_, last)| *last == text) {
            Some((names, _)) => *names += &format!(", {name}"),
            None => items.push((name, text)),
        }
    }
    list(items)
}

fn link(text: &str, title: &str) -> String {
    format!("[`{text}`](#{})", title.replace(' ', "-"))
}

fn sentence(text: &str) -> String {
    format!("{}.", one_line(text).trim_end_matches('.')) // clap removes a description's final period.
}

fn parse(text: &str) -> Help {
    let (about, rest) = text.split_once("Usage: ").unwrap_or((text, ""));
    let (_usage, rest) = rest.split_once("\n\n").unwrap_or_default();
    let mut help = Help { about: about.trim().to_owned(), ..Help::default() };
    let lines: Vec<_> = rest.lines().collect();
    let mut entries = &mut help.options;
    for (index, line) in lines.iter().enumerate() {
        let content = line.trim();
        match line.len() - line.trim_start().len() {
            _ if content.is_empty() => {}
            0 if content == "Commands:" || content.ends_with(" commands:") => entries = &mut help.commands,
            // An unindented line is a heading. The global options are listed once, so a subcommand's copy is skipped.
            0 if content.starts_with("Global options (") => break,
            0 if lines.get(index + 1).is_some_and(|next| is_option(next)) => entries = &mut help.options,
            0 => break, // Free text, such as examples.
            // An indent of up to six starts an entry, and a deeper one continues its description.
            1..=6 => {
                let (name, text) = content.split_once("  ").unwrap_or((content, ""));
                entries.push((name.to_owned(), text.trim().replace("=]", "]"))); // Tidies `[env: NAME=]`.
            }
            _ => {
                if let Some((_, text)) = entries.last_mut() {
                    *text = format!("{text} {}", content.replace("=]", "]")).trim().to_owned();
                }
            }
        }
    }
    help.commands.retain(|(name, _)| name != "help");
    help
}

fn is_option(line: &str) -> bool {
    line.starts_with(' ') && line.trim_start().starts_with(['-', '<', '['])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_of_claps_layouts_are_parsed() {
        let text = "Manage keys\n\nUsage: ctl [OPTIONS]\n\nCommands:\n  put   Write a key\n  help  Print this\n\n\
                    Connection:\n      --user <NAME>\n          The user\n          \n          [env: USER=]\n\n  \
                    -v  Verbose\n\nExamples:\n  ctl put a\n";
        let pair = |name: &str, text: &str| (name.to_owned(), text.to_owned());
        let expected = Help {
            about: "Manage keys".into(),
            commands: vec![pair("put", "Write a key")],
            options: vec![pair("--user <NAME>", "The user [env: USER]"), pair("-v", "Verbose")],
        };
        assert_eq!(parse(text), expected);
    }

    #[test]
    fn the_commands_of_all_groups_are_listed_in_order() {
        let text = "Manage\n\nUsage: ctl <COMMAND>\n\nJob commands:\n  run  Submit\n\nStore data commands:\n  \
                    put  Write\n\nOptions:\n  -v  Verbose\n";
        let help = parse(text);
        let names: Vec<_> = help.commands.iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["run", "put"]);
        assert_eq!(help.options.len(), 1);
    }

    #[test]
    fn a_repeated_option_links_to_its_first_description() {
        let help = "Get\n\nUsage: ctl get\n\nOptions:\n  --rev <N>  Revision\n  --all  All keys\n  -h, --help  Help\n\n\
                    Global options (see ctl --help):\n      --user\n";
        let mut first_uses = FirstUses::new();
        let mut list = |title| options(title, parse(help).options, &mut first_uses);
        assert_eq!(list("ctl get"), "- `--rev <N>`: Revision\n- `--all`: All keys\n\n");
        assert_eq!(list("ctl del"), "- `--rev`, `--all`: as in [`get`](#ctl-get)\n\n");
    }
}

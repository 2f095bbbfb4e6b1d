//! Generates the reference of a binary's commands from their `--help`.

use super::{inline, stdout, table};

/// Commands whose help is free text. The manual documents them on another page.
const DOCUMENTED_ELSEWHERE: [(&str, &str); 1] =
    [("metastored etcd", "Runs a replica with etcd's flags: see [etcd compatibility](etcd-compat.md).")];

/// The parts of one command's help.
#[derive(Debug, Default, PartialEq)]
struct Help {
    about: String,
    usage: String,
    commands: Vec<(String, String)>,
    options: Vec<(String, String)>,
    /// The text after the options, such as examples.
    trailer: String,
}

/// Returns the page of a binary. Global options appear only in its first section.
pub fn page(binary: &str) -> anyhow::Result<String> {
    let mut page = String::new();
    section(binary, &[], &[], &mut page)?;
    Ok(page.trim_end().to_owned() + "\n")
}

fn section(
    binary: &str,
    path: &[&str],
    global: &[(String, String)],
    page: &mut String,
) -> anyhow::Result<()> {
    let title = [&[binary], path].concat().join(" ");
    *page += &format!("{} {title}\n\n", "#".repeat(path.len() + 1));
    if let Some((_, text)) = DOCUMENTED_ELSEWHERE.iter().find(|(command, _)| *command == title) {
        *page += &format!("{text}\n\n");
        return Ok(());
    }
    let help = parse(&stdout(binary, &[path, &["--help"]].concat())?);
    *page += &format!("{}\n\n```text\n{}\n```\n\n", inline(&help.about), help.usage);
    if path.is_empty() {
        let link = |(name, text): &(String, String)| [format!("[`{name}`](#{binary}-{name})"), text.clone()];
        *page += &table(["command", "description"], help.commands.iter().map(link));
    }
    let own = help.options.iter().filter(|option| !global.contains(option) && !option.0.ends_with("--help"));
    *page += &table(["argument", "description"], own.map(|(name, text)| [format!("`{name}`"), text.clone()]));
    if !help.trailer.is_empty() {
        *page += &format!("```text\n{}\n```\n\n", help.trailer);
    }
    let global = if path.is_empty() { &help.options } else { global };
    for (name, _) in &help.commands {
        section(binary, &[path, &[name.as_str()]].concat(), global, page)?;
    }
    Ok(())
}

fn parse(text: &str) -> Help {
    let (about, rest) = text.split_once("Usage: ").unwrap_or((text, ""));
    let (usage, rest) = rest.split_once("\n\n").unwrap_or((rest, ""));
    let usage = usage.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let mut help = Help { about: about.trim().to_owned(), usage, ..Help::default() };
    let lines: Vec<_> = rest.lines().collect();
    let mut entries = &mut help.options;
    for (index, line) in lines.iter().enumerate() {
        let content = line.trim();
        match line.len() - line.trim_start().len() {
            _ if content.is_empty() => {}
            0 if content == "Commands:" => entries = &mut help.commands,
            0 if lines.get(index + 1).is_some_and(|next| is_option(next)) => entries = &mut help.options,
            0 => {
                lines[index..].join("\n").trim_end().clone_into(&mut help.trailer);
                break;
            }
            1..=6 => {
                let (name, text) = content.split_once("  ").unwrap_or((content, ""));
                entries.push((name.to_owned(), text.trim().replace("=]", "]")));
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
            usage: "ctl [OPTIONS]".into(),
            commands: vec![pair("put", "Write a key")],
            options: vec![pair("--user <NAME>", "The user [env: USER]"), pair("-v", "Verbose")],
            trailer: "Examples:\n  ctl put a".into(),
        };
        assert_eq!(parse(text), expected);
    }
}

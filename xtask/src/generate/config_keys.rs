//! Generates the reference of configuration keys from the commented example config and the defaults of each server role.

use std::collections::BTreeMap;

use anyhow::Context as _;

use super::list;

pub(crate) struct Role {
    pub name: &'static str,
    /// The output of `metastored conf ROLE`.
    pub annotated: String,
    /// The output of `metastored ROLE --print-config`.
    pub defaults: String,
}

const INTRO: &str = "# Configuration keys

[Configuration](configuration.md) describes how to set a key, and the syntax of values. `metastored ROLE --print-config` shows the
values in effect. The default follows each key in parentheses, unless it is empty or unset.

";

/// Returns the page, with one section for each set of roles that shares keys.
pub(crate) fn page(roles: &[Role]) -> anyhow::Result<String> {
    let mut roles_by_row: BTreeMap<[String; 3], Vec<&str>> = BTreeMap::new();
    for role in roles {
        for row in rows(role)? {
            roles_by_row.entry(row).or_default().push(role.name);
        }
    }
    let mut sections: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (row, names) in roles_by_row {
        // Sorting by the number of missing roles puts the most widely shared sections first.
        sections.entry((roles.len() - names.len(), names)).or_default().push(row);
    }
    let mut page = INTRO.to_owned();
    for ((_, names), rows) in sections {
        let items = rows.into_iter().map(|[key, default, text]| match default.as_str() {
            "" | "\"\"" | "[]" => (format!("`{key}`"), text),
            _ => (format!("`{key}` (`{default}`)"), text),
        });
        page += &format!("## Keys of {}\n\n{}", names.join(", "), list(items));
    }
    Ok(page.trim_end().to_owned() + "\n")
}

/// Returns the key, default and description of each key. After its header, the annotated file has one paragraph for each key.
fn rows(role: &Role) -> anyhow::Result<Vec<[String; 3]>> {
    let row = |paragraph: &str| {
        let (comment, setting) = paragraph.trim_end().rsplit_once('\n').context("a key has no comment")?;
        let (key, _) = setting.trim_start_matches('#').split_once(" =").context("a comment has no key")?;
        // The annotated file sets some keys to an example, so the default comes from --print-config.
        let line = role.defaults.lines().find_map(|line| line.strip_prefix(&format!("{key} = ")));
        let default = line.and_then(|line| line.rsplit_once("  #")).map(|(value, _)| value.trim());
        let text: Vec<_> = comment.lines().map(|line| line.trim_start_matches("# ")).collect();
        Ok([key.to_owned(), default.unwrap_or_default().to_owned(), text.join(" ")])
    };
    role.annotated.split("\n\n").skip(1).map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_keys_are_listed_once_with_their_real_default() {
        let role = |name, extra_keys: &str| Role {
            name,
            annotated: format!("# Head.\n\n# The data\n# directory.\ndir = \"/example\"\n{extra_keys}"),
            defaults: "dir = \"data\"  # default\n#port =  # default\n".to_owned(),
        };
        let page = page(&[role("a", ""), role("b", "\n# The port.\n#port =\n")]).unwrap();
        let lines: Vec<_> =
            page.lines().filter(|line| line.starts_with("- `") || line.starts_with("##")).collect();
        let dir = "- `dir` (`\"data\"`): The data directory.";
        assert_eq!(lines, ["## Keys of a, b", dir, "## Keys of b", "- `port`: The port."]);
    }
}

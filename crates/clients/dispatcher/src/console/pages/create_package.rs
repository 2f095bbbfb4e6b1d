//! Renders the form that creates a package.

use maud::html;

use super::PageResult;
use crate::console::context::Context;
use crate::console::html::{Page, Section, field, team_field, upload_footer};

pub(in crate::console) async fn show(context: Context) -> PageResult {
    context.app.check_submit_enabled()?;
    let content = html! {
        header.page-head { h1 { "Create a package" } }
        form #create-package .card.form method="dialog" autocomplete="off" {
            (field("Name", "", html! { input name="name" required placeholder="lib" spellcheck="false"; }))
            (field("Version", "", html! { input name="version" required placeholder="1.0.0" spellcheck="false"; }))
            (field("Files", "Archives are not unpacked. For executable files, use metactl icp create.", html! {
                input name="files" type="file" multiple;
            }))
            (field("Folder", "Its files keep their paths below the folder.", html! { input name="folder" type="file" webkitdirectory; }))
            (field("Ready when it is on", "", html! {
                select name="nodes" { option value="all" { "all nodes" } option value="majority" { "a majority of the nodes" } }
            }))
            (team_field(&context, None))
            (upload_footer("Create", &context.url("/ui/packages")))
        }
    };
    Ok(Page::new(Section::Packages, "Create a package", content).without_refresh().render(&context))
}

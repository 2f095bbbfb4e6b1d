//! Renders the names of the secrets, and for a submitter the form that puts one.

use maud::{Html, html};
use records::keys::encode_segment;
use rest_types::SecretRow;

use super::PageResult;
use crate::console::context::Context;
use crate::console::html::format::ago;
use crate::console::html::{Action, Page, Paging, Section, empty, field, table, team_field, upload_footer};
use crate::services::sharing;

pub(in crate::console) async fn show(context: Context) -> PageResult {
    let secrets = sharing::secrets(&context.app).await?.secrets;
    let paging = Paging::of(&context, "page", &secrets);
    let rows = html! { @for secret in paging.rows { (row(&context, secret)) } };
    let content = html! {
        header.page-head { h1 { "Secrets" } }
        section #secrets .card {
            @if secrets.is_empty() {
                (empty("There is no secret. Try:", "metactl secret put db < password.txt"))
            } @else {
                (table("Secrets", &["Name", "~Owner", "~Also allowed", "~Updated", "Actions"], rows))
                (paging.links)
            }
        }
        @if context.may_create() {
            form #put-secret .card.form method="dialog" autocomplete="off" data-keep {
                h2 { "Create or replace a secret" }
                (field("Name", "", html! { input name="name" list="secret-names" required maxlength="128" spellcheck="false"; }))
                datalist #secret-names {
                    @for secret in secrets.iter().filter(|secret| context.may_change(secret.owner().as_deref())) {
                        option value=(secret.name) data-team=[&secret.team] {}
                    }
                }
                (field("Value", "It cannot be shown again. For a file, use metactl secret put.", html! {
                    input name="value" type="password" required autocomplete="new-password";
                }))
                (field("Also allowed", "Users and team:NAME, separated by commas. If it is empty, the list stays.", html! {
                    input name="allow" spellcheck="false";
                }))
                (team_field(&context, None))
                (upload_footer("Store secret", &context.url("/ui/secrets")))
            }
        }
    };
    Ok(Page::new(Section::Secrets, "Secrets", content).render(&context))
}

fn row(context: &Context, secret: &SecretRow) -> Html {
    let delete = Action {
        label: "Delete",
        method: "DELETE",
        url: context.url(&format!("/secrets/{}", encode_segment(&secret.name))),
        subject: secret.name.clone(),
        confirm: "Running attempts keep the value. A job that refers to it waits before its next attempt."
            .to_owned(),
        done: "The secret is deleted.".to_owned(),
        ..Action::default()
    };
    html! {
        tr id={ "secret-" (secret.name) } {
            td.name { (secret.name) }
            td.wide { bdi { (secret.owner().unwrap_or_default()) } }
            td.wide { (secret.allowed.join(", ")) }
            td.wide.nowrap { (ago(secret.updated_at, context.now_ms)) }
            td { @if context.may_change(secret.owner().as_deref()) { (delete) } }
        }
    }
}

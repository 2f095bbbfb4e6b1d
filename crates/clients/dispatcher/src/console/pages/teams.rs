//! Renders the teams with their members, and for an admin the people who have signed in.

use maud::{Html, html};
use records::keys::encode_segment;
use records::record::UserRole;
use rest_types::{PersonRow, TeamRow};

use super::PageResult;
use crate::console::context::Context;
use crate::console::html::format::printable;
use crate::console::html::{Action, Page, Paging, Section, card, empty, table};
use crate::services::{logins, teams};

pub(in crate::console) async fn show(context: Context) -> PageResult {
    let teams = teams::list(&context.app, &context.actor).await?.teams;
    let paging = Paging::of(&context, "page", &teams);
    let people =
        if context.actor.is_restricted() { Vec::new() } else { logins::people(&context.app).await?.people };
    let content = html! {
        header.page-head { h1 { "Teams" } }
        @if teams.is_empty() { section.card { (empty("There is no team. Try:", "metactl team create payments")) } }
        @for team in paging.rows { (team_card(&context, team)) }
        (paging.links)
        @if !people.is_empty() { (people_card(&context, &people)) }
    };
    Ok(Page::new(Section::Teams, "Teams", content).render(&context))
}

fn team_card(context: &Context, TeamRow { name, private, members, .. }: &TeamRow) -> Html {
    let (id, title) =
        (format!("team-{name}"), if *private { format!("{name} (private)") } else { name.clone() });
    let Some(members) = members else {
        return card(&id, &title, html! {}, empty("Only its members see what it owns.", ""));
    };
    let remove = |member: &String| Action {
        label: "Remove",
        method: "DELETE",
        url: context.url(&format!("/teams/{}/members/{}", encode_segment(name), encode_segment(member))),
        subject: member.clone(),
        confirm: format!("The member loses its role in team {name}. The team's jobs keep running."),
        done: "The member is removed.".to_owned(),
        ..Action::default()
    };
    let rows = html! {
        @for (member, role) in members {
            tr {
                td.name { bdi { (printable(member.as_bytes(), &[])) } }
                td { (role) }
                td { @if context.actor.has_team_role(name, UserRole::Admin) { (remove(member)) } }
            }
        }
    };
    let content = match members.is_empty() {
        true => {
            empty("It has no member. Try:", &format!("metactl team add {name} group:GROUP --role submitter"))
        }
        false => table(&format!("Members of {name}"), &["Member", "Role", "Actions"], rows),
    };
    card(&id, &title, html! { a href=(context.url_with("/ui/runs", &[("team", name)])) { "Runs" } }, content)
}

fn people_card(context: &Context, people: &[PersonRow]) -> Html {
    let paging = Paging::of(context, "people", people);
    let rows = html! {
        @for person in paging.rows {
            tr {
                @for text in [Some(&person.user), person.issuer.as_ref(), person.subject.as_ref()] {
                    td.name { bdi { (printable(text.map_or("-", String::as_str).as_bytes(), &[])) } }
                }
                td { @if person.linked { "yes" } @else { "no" } }
            }
        }
    };
    let content = html! { (table("People", &["User", "Issuer", "Subject", "Linked"], rows)) (paging.links) };
    card("people", "People", html! {}, content)
}

//! Renders the form that submits a run. With `from`, it repeats an earlier job, with the package versions that ran.
//!
//! The trigger id is chosen when the form opens, so sending the form twice creates one job.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use flink_api::RestError;
use http::StatusCode;
use kv_client::Stored;
use maud::{Html, html};
use records::keys::{JarKey, PackageKey};
use records::ownership::Owned as _;
use records::record::{Jar, Mode, PackageOrigin, PackageRef, PackageState, RunOptions, StatedRequest};
use records::{Rejection, View};
use serde_json::{Value, json};

use super::PageResult;
use crate::console::context::Context;
use crate::console::data::repeat::{self, JarSource, Repeat};
use crate::console::data::run_details;
use crate::console::html::format::{quoted, utc};
use crate::console::html::{Page, Section, arguments_field, field, repeat_parts, team_field, upload_footer};
use crate::error::ApiError;
use crate::state::Freshness;

/// The most uploaded JARs, and the most packages, that the form suggests.
const MAX_CHOICES: usize = 100;

/// The value of the choice of a JAR that is stored only with the earlier run. `forms.js` attaches that JAR again.
const EARLIER_JAR: &str = "earlier";

/// The values that the form opens with.
#[derive(Default)]
struct Draft {
    stated: StatedRequest,
    options: RunOptions,
    /// The run that is repeated.
    source: Option<Repeat>,
}

impl Draft {
    fn of(repeat: Repeat) -> Self {
        let versions = |packages: &[PackageRef]| packages.iter().map(|it| it.id.to_string()).collect();
        let (mut stated, mut options) = (repeat.stated.clone(), repeat.job.options.clone());
        stated.jar_id = if let JarSource::Uploaded(key) = &repeat.jar { Some(key.jar.clone()) } else { None };
        stated.packages = Some(versions(repeat.job.libraries()));
        options.files = versions(repeat.job.file_packages());
        Self { stated, options, source: Some(repeat) }
    }

    /// Describes the JAR or script that `forms.js` attaches for [`EARLIER_JAR`].
    fn earlier_jar(&self, context: &Context) -> Option<Value> {
        let repeat = self.source.as_ref()?;
        match &repeat.jar {
            JarSource::Attached { name, digest } => {
                let package = context.package_url("/icp", &repeat.job.spec.program.id);
                Some(json!({ "name": name, "url": format!("{package}/files/{digest}") }))
            }
            JarSource::Script { name, text } => Some(json!({ "name": name, "text": text })),
            JarSource::Package | JarSource::Uploaded(_) | JarSource::Missing(_) => None,
        }
    }

    /// Returns the team to propose. A personal run stays personal, unless it would publish the output of a private team's code.
    fn team(&self, context: &Context, view: &View, jar: Option<&Jar>) -> Result<Option<String>, Rejection> {
        let of_jar = jar.and_then(Jar::team);
        let Some(Repeat { job: source, .. }) = &self.source else { return Ok(of_jar.map(str::to_owned)) };
        let mut packages = view.all::<PackageKey>()?;
        packages.retain(|(key, _)| source.libraries().iter().any(|library| library.id == key.package));
        let mut of_code = of_jar.into_iter().chain(packages.iter().filter_map(|(_, package)| package.team()));
        let teams = context.app.cached_teams().unwrap_or_default();
        let private = of_code.find(|name| teams.get(name).is_some_and(|team| team.private));
        Ok(source.team().or(private).map(str::to_owned))
    }
}

pub(in crate::console) async fn show(context: Context) -> PageResult {
    context.app.check_submit_enabled()?;
    let view = context.app.packages_and_nodes(Freshness::Linearizable).await?;
    let draft = Box::pin(draft(&context, &view)).await?;
    let title =
        draft.source.as_ref().map_or("Submit a run".to_owned(), |it| format!("Run {} again", it.job.trigger));
    let page = |content: Html| {
        let content = html! { header.page-head { h1 { (title) } } (content) };
        Page::new(Section::Runs, "Submit a run", content).without_refresh().render(&context)
    };
    if context.params.text("copy").is_none()
        && let Some(offer) = draft.source.as_ref().and_then(|it| repeat_parts::through_schedule(&context, it))
    {
        return Ok(page(offer));
    }
    let (stated, jars) = (&draft.stated, view.all::<JarKey>()?);
    let jar = jars.iter().find(|(key, _)| stated.jar_id.as_ref() == Some(&key.jar));
    let team = draft.team(&context, &view, jar.map(|(_, jar)| &jar.value))?;
    // Text fields lose details such as line breaks in values, so the script sends these for unchanged fields.
    // It also sends the options for which the form has no field.
    let original = json!({
        "programArgsList": stated.program_args, "flinkConfiguration": stated.flink_configuration, "labels": draft.options.labels,
        "restoreMode": stated.restore_mode, "allowNonRestoredState": stated.allow_non_restored_state,
        "jar": draft.earlier_jar(&context), "options": draft.options.stated(),
    });
    let content = html! {
        @if let Some(repeat) = &draft.source { (repeat_parts::missing(repeat)) (repeat_parts::outside_schedule(&context, repeat)) }
        form #submit-run .card.form method="dialog" autocomplete="off" data-original=(original.to_string())
            data-max-bytes=(context.app.options.upload_max_bytes.0) {
            (jar_fields(&context, &draft, &jars, jar.map(|(key, _)| key)))
            (arguments_field(
                "Separated by spaces. Put quotes around an argument that contains spaces or quotes.",
                &quoted(stated.program_args.as_deref().unwrap_or_default()),
            ))
            (field("Packages", "For the class path: NAME:VERSION, or NAME for the latest version. Separated by commas.", html! {
                input name="packages" list="package-names" value=(stated.packages.as_deref().unwrap_or_default().join(", "));
            }))
            (package_names(&view)?)
            (field("Labels", "One KEY=VALUE on each line. You can filter runs by them.", pairs("labels", &draft.options.labels)))
            (field("Trigger id", "Sending this form again with the same id starts no second job.", html! {
                input name="triggerId" value=(format!("run-{:016x}", rand::random::<u64>())) required maxlength="64" spellcheck="false";
            }))
            (team_field(&context, team.as_deref()))
            (resources(&draft.options))
            (options(stated))
            (upload_footer("Submit", &context.url("/ui/runs")))
        }
    };
    Ok(page(content))
}

async fn draft(context: &Context, view: &View) -> Result<Draft, ApiError> {
    let Some(from) = context.params.text("from") else {
        let stated = StatedRequest { jar_id: context.params.text("jar"), ..StatedRequest::default() };
        return Ok(Draft { stated, ..Draft::default() });
    };
    let run = run_details::read(&context.app, &from.parse()?, context.now_ms).await?;
    if !context.may_see_inputs(run.job.job.owned_by()) {
        let text =
            format!("job {from} belongs to another user or team: running it again requires the role admin");
        return Err(RestError::new(StatusCode::FORBIDDEN, text).into());
    }
    Ok(Draft::of(repeat::read(context, run, view).await?))
}

fn jar_fields(
    context: &Context,
    draft: &Draft,
    jars: &[(JarKey, Stored<Jar>)],
    chosen: Option<&JarKey>,
) -> Html {
    let mut jars = Vec::from_iter(jars);
    jars.sort_by_key(|(key, jar)| Reverse((Some(key) == chosen, jar.uploaded_at_ms)));
    let source = draft.source.as_ref().map(|repeat| &repeat.jar);
    let earlier = match source {
        Some(JarSource::Attached { name, .. } | JarSource::Script { name, .. }) => Some(name),
        _ => None,
    };
    let needs_file = source.is_some_and(|source| !matches!(source, JarSource::Package));
    let hint = if needs_file {
        ""
    } else {
        "To run a class of a package, choose no file, and fill in Packages and Entry class."
    };
    html! {
        @if !jars.is_empty() || earlier.is_some() {
            (field("JAR", "", html! {
                select name="jarId" {
                    option value="" { "Upload a file" }
                    @if let Some(name) = earlier { option value=(EARLIER_JAR) selected { (name) ", as it ran" } }
                    @for (key, jar) in jars.iter().take(MAX_CHOICES) {
                        option value=(key.jar) data-team=[jar.team()] selected[Some(key) == chosen] {
                            (jar.file_name) ", uploaded " (utc(jar.uploaded_at_ms))
                            @if let Some(user) = jar.created_by().filter(|_| context.gate.is_some()) { " by " (user) }
                        }
                    }
                }
            }))
        }
        fieldset #new-jar disabled[chosen.is_some() || earlier.is_some()] {
            (field("JAR file", hint, html! { input name="jarfile" type="file" accept=".jar,.sql,.py" required[needs_file]; }))
            label.check { input name="keep" type="checkbox" checked; "Keep the JAR, so that it can be run again" }
        }
    }
}

/// Renders the list of packages that a form suggests, newest first.
pub(super) fn package_names(view: &View) -> Result<Html, Rejection> {
    let mut packages = view.all::<PackageKey>()?;
    packages.retain(|(_, package)| {
        package.state == PackageState::Ready
            && matches!(package.origin, PackageOrigin::Icp | PackageOrigin::Register)
    });
    packages.sort_by_key(|(_, package)| Reverse(package.created_at_ms));
    packages.truncate(MAX_CHOICES);
    Ok(html! {
        datalist #package-names { @for (key, package) in packages { option value=(key.package) data-team=[package.team()] {} } }
    })
}

fn pairs(name: &str, pairs: &BTreeMap<String, String>) -> Html {
    html! { textarea name=(name) rows="2" spellcheck="false" { @for (key, value) in pairs { (key) "=" (value) "\n" } } }
}

fn resources(options: &RunOptions) -> Html {
    let input =
        |name: &str, value: Option<String>| html! { input name=(name) value=[value] spellcheck="false"; };
    html! {
        details open[options.stated().keys().any(|name| name != "labels")] {
            summary { "Resources and secrets" }
            (field("Flink mode", "An application gets its own JobManager and TaskManagers. Memory and CPUs are then those of each TaskManager.", html! {
                select name="mode" {
                    option value="" { "Default" }
                    @for mode in [Mode::Session, Mode::Application] { option selected[options.mode == Some(mode)] { (mode.as_str()) } }
                }
            }))
            (field("Flink version", "For an application, such as 1.20.", input("flinkVersion", options.flink_version.clone())))
            (field("Standby", "For an application: the number of spare TaskManagers. With any, it also gets a standby JobManager.", input("standby", options.standby.map(|it| it.to_string()))))
            (field("Memory", "Reserved for the job, and its limit, such as 2GiB.", input("memory", options.memory.map(|it| it.to_string()))))
            (field("CPUs", "Reserved for the job, and its limit, such as 1.5.", input("cpus", options.cpus.map(|it| it.to_string()))))
            (field("Time limit", "The job fails if it runs for longer, such as 2h.", input("timeLimit", options.time_limit.map(|it| it.to_string()))))
            (field("Priority", "From 1 to 100; the default is 50. A higher one starts first.", html! {
                input name="priority" type="number" min="1" max="100" value=[options.priority];
            }))
            (field("Required of the node", "One KEY=VALUE of its node.labels on each line.", pairs("require", &options.require)))
            (field("Files", "Packages whose files are in the job's working directory, as NAME:VERSION.", input("files", Some(options.files.join(" ")))))
            (field("Secret variables", "One VARIABLE=SECRET on each line, with the secret's name.", pairs("secretEnv", &options.secret_env)))
            (field("Secret files", "One FILE=SECRET on each line. The file is in the job's working directory.", pairs("secretFiles", &options.secret_files)))
        }
    }
}

fn options(stated: &StatedRequest) -> Html {
    let configuration = stated.flink_configuration.clone().unwrap_or_default();
    let is_used =
        stated.entry_class.is_some() || stated.parallelism.is_some() || stated.savepoint_path.is_some();
    html! {
        details open[is_used || !configuration.is_empty()] {
            summary { "More options" }
            (field("Entry class", "For a class of a package, or another one than the JAR's manifest names.", html! {
                input name="entryClass" value=[&stated.entry_class] spellcheck="false";
            }))
            (field("Parallelism", "The number of slots that the job takes.", html! {
                input name="parallelism" type="number" min="1" value=[stated.parallelism];
            }))
            (field("Savepoint", "The path of the state that a Flink job starts from.", html! {
                input name="savepointPath" value=[&stated.savepoint_path] spellcheck="false";
            }))
            (field("Configuration", "One KEY=VALUE on each line, such as restart-strategy.type=fixed-delay. Under the engine process, your own keys become system properties.", pairs("configuration", &configuration)))
        }
    }
}

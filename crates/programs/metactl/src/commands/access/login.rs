//! Implements `metactl login` and `metactl logout`.

use std::io::Read as _;
use std::net::Ipv4Addr;
use std::process::Stdio;
use std::time::Duration;

use axum::extract::RawQuery;
use clap::Args;
use ctl_client::{
    address::protects_token,
    cli::Globals,
    context::{bearer, default_location, portable::PortableContext, sessions},
    exit::{CommandResult, Failure},
    show,
};
use records::record::UserRole;
use rest_types::{Exchange, LoginRequest, SessionToken};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

const EXAMPLES: &str = "Examples:
  metactl login --dispatcher https://metastore.example.com:8081 --cacert ca.crt
  metactl login --device
  echo \"$CI_ID_TOKEN\" | metactl login --pipeline deployer

The session is stored in ~/.config/metastore/sessions, where the Python client also finds it. Without a default context,
the login writes one. A token or a client certificate takes precedence over a session.";

const MAX_TOKEN_BYTES: u64 = 128 << 10;

/// Sign in at the cluster's identity provider, or exchange the signed token of a CI system.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Login {
    /// Approve the login in a browser on another machine. This is the default without a display or BROWSER.
    #[arg(long, conflicts_with = "pipeline")]
    device: bool,
    /// Log in as this user of sso trust, with the CI system's signed token on stdin.
    #[arg(long, value_name = "USER")]
    pipeline: Option<String>,
    /// Port at which the browser returns. The provider must allow http://127.0.0.1:PORT/callback.
    #[arg(long, value_name = "PORT", default_value_t = 8251)]
    callback_port: u16,
    /// Print the session's token, for METACTL_TOKEN or another client, and store nothing.
    #[arg(long)]
    print: bool,
}

/// End the session of metactl login, and delete it.
#[derive(Debug, Args)]
pub(crate) struct Logout {}

/// Returns the program that opens a URL, unless this machine seems to have no browser.
fn opener() -> Option<String> {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let has_display = variable("DISPLAY").or_else(|| variable("WAYLAND_DISPLAY")).is_some();
    variable("BROWSER").or_else(|| has_display.then(|| "xdg-open".to_owned()))
}

impl Login {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        if globals.dispatchers.is_empty() {
            return Err(Failure::usage("a login needs a dispatcher: pass --dispatcher https://HOST:PORT"));
        }
        if let Some(url) = globals.dispatchers.iter().find(|url| !protects_token(url)) {
            return Err(Failure::usage(format!("refusing to log in over plain HTTP at {url}: use https://")));
        }
        if !self.print {
            sessions::prepare()?;
        }
        let anonymous = Globals { token: None, has_session: false, ..globals.clone() };
        let session = match (&self.pipeline, opener().filter(|_| !self.device)) {
            (Some(user), _) => exchange(&anonymous, user).await?,
            (None, Some(opener)) => in_browser(&anonymous, &opener, self.callback_port).await?,
            (None, None) => on_device(&anonymous).await?,
        };
        let (user, expires) = (show::one_line(&session.user), show::time(session.expires_at));
        if self.print {
            return show::result(
                globals,
                &json!({ "user": user, "expiresAt": expires, "token": session.token }),
                &session.token,
            );
        }
        sessions::write(&globals.dispatchers, &session.token)?;
        if (globals.token.is_some() && !globals.has_session) || globals.tls.identity().is_some() {
            eprintln!(
                "warning: the token or the certificate that you have set takes precedence over the session"
            );
        }
        let logged_in = Globals { token: Some(bearer(&session.token)?), has_session: true, ..anonymous };
        let (_, caller) = logged_in.client().whoami().await?;
        // A runner's default context would outlive its pipeline.
        if self.pipeline.is_none() {
            let mut own = caller.teams.iter().filter(|(_, role)| **role >= UserRole::Submitter);
            let only =
                own.next().filter(|_| own.next().is_none() && caller.role.as_deref() == Some("viewer"));
            write_context(globals, globals.team.as_ref().or(only.map(|(team, _)| team)))?;
        }
        let teams: String =
            caller.teams.iter().map(|(team, role)| format!(", {role} of team {team}")).collect();
        let text = format!(
            "logged in as {user} until {expires}: {}{teams}",
            caller.role.as_deref().unwrap_or_default()
        );
        show::result(
            globals,
            &json!({ "user": user, "expiresAt": expires, "role": caller.role, "teams": caller.teams }),
            text,
        )
    }
}

/// Creates the default context unless there is one, so that later commands need no flag.
fn write_context(globals: &Globals, team: Option<&String>) -> Result<(), Failure> {
    let Some(path) = default_location().filter(|path| path.symlink_metadata().is_err()) else {
        return Ok(());
    };
    PortableContext::prepare(&path, &globals.dispatchers, &globals.tls)?
        .finish(team.map(|team| ("team", team.as_str())))?;
    eprintln!(
        "wrote the default context {}{}",
        path.display(),
        team.map(|team| format!(", with team {team}")).unwrap_or_default()
    );
    Ok(())
}

async fn exchange(globals: &Globals, user: &str) -> Result<SessionToken, Failure> {
    let mut bytes = Vec::new();
    std::io::stdin().take(MAX_TOKEN_BYTES + 1).read_to_end(&mut bytes)?;
    let text = syntax::text::decode(&bytes).map_err(|error| Failure::usage(format!("stdin: {error}")))?;
    let request = Exchange { user: user.to_owned(), token: syntax::text::unquote(&text).to_owned() };
    if request.token.is_empty() || bytes.len() as u64 > MAX_TOKEN_BYTES {
        return Err(Failure::usage(format!(
            "pass the CI system's token on stdin, as text of at most {MAX_TOKEN_BYTES} bytes"
        )));
    }
    globals.client().exchange(&request).await
}

async fn in_browser(globals: &Globals, opener: &str, port: u16) -> Result<SessionToken, Failure> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(|error| {
        Failure::failed(format!(
            "failed to listen on 127.0.0.1:{port}: {error}; pass --callback-port or --device"
        ))
    })?;
    let request = LoginRequest { redirect_uri: Some(format!("http://{}/callback", listener.local_addr()?)) };
    let mut started = globals.client().start_login(&request).await?;
    eprintln!("Sign in with your browser. If none opens, go to:\n\n  {}\n", show::one_line(&started.url));
    let mut open = tokio::process::Command::new(opener);
    // The browser may keep running, and the URL is printed if it does not start.
    let _ = open.arg(&started.url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();

    let (sender, mut responses) = mpsc::channel(1);
    let receive = move |RawQuery(query): RawQuery| async move {
        let _ = sender.try_send(query.unwrap_or_default());
        "You can close this tab. metactl shows the outcome of the login."
    };
    tokio::spawn(
        axum::serve(listener, axum::Router::new().route("/callback", axum::routing::get(receive)))
            .into_future(),
    );
    let response = timeout(Duration::from_secs(started.expires_in), responses.recv()).await;
    started.proof.response = Some(response.ok().flatten().ok_or_else(not_approved)?);
    globals.client().finish_login(&started.proof).await?.session.ok_or_else(not_approved)
}

async fn on_device(globals: &Globals) -> Result<SessionToken, Failure> {
    let started = globals.client().start_login(&LoginRequest::default()).await?;
    let (url, code) =
        (show::one_line(&started.url), show::one_line(started.user_code.as_deref().unwrap_or_default()));
    eprintln!("Open this page in any browser, and confirm the code {code}:\n\n  {url}\n");
    let (began, mut interval) = (Instant::now(), started.interval.max(1));
    // A request that failed may have spent the code, which the next one would report in place of the cause.
    let mut earlier = None;
    let with_cause = |failure: Failure, earlier: Option<Failure>| match earlier {
        Some(earlier) => failure.with_note(&format!("before that: {earlier}")),
        None => failure,
    };
    while began.elapsed().as_secs() < started.expires_in {
        sleep(Duration::from_secs(interval)).await;
        match globals.client().finish_login(&started.proof).await {
            Ok(progress) => match progress.session {
                Some(session) => return Ok(session),
                None => {
                    interval = interval.saturating_add(progress.slow_down);
                    earlier = None;
                }
            },
            // The user may still be signing in when the dispatcher is back.
            Err(failure) if failure.is_unknown() || failure.code == ctl_client::exit::UNAVAILABLE => {
                earlier = earlier.or(Some(failure))
            }
            Err(failure) => return Err(with_cause(failure, earlier)),
        }
    }
    Err(with_cause(not_approved(), earlier))
}

fn not_approved() -> Failure {
    Failure::unavailable("the login was not approved in time: run metactl login again")
}

impl Logout {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let token = sessions::read(&globals.dispatchers)
            .ok_or_else(|| Failure::not_found("you are not logged in to this cluster"))?;
        let ended = Globals { token: Some(bearer(&token)?), has_session: true, ..globals.clone() }
            .client()
            .log_out()
            .await;
        sessions::remove(&globals.dispatchers)?;
        match ended {
            // The session has already expired, or was revoked.
            Err(failure) if !failure.is_about_access() || failure.is_tls() => {
                Err(failure.with_note("the session was deleted here, but stays valid until it expires"))
            }
            _ => show::done(globals, "logged out".to_owned()),
        }
    }
}

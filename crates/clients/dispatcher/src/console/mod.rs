//! Serves the web console at `/ui/`.
//!
//! Pages are rendered here and only read. Their buttons and forms call the REST API from the browser, so every change
//! passes the same handlers, roles and audit log as any other client's. The stylesheet and the scripts are in this
//! crate's `console/assets`.
//!
//! | modules | role |
//! |---|---|
//! | `pages`, `start_page`, `responses` | handlers; `GET /`; security headers and error pages |
//! | `html` | the layout and the elements that pages share |
//! | `data` | reads that no REST route has: health, search, counts over time |
//! | `context`, `params`, `assets` | the user and the URLs of a request; its query; the embedded files |

mod assets;
mod context;
mod data;
mod html;
mod pages;
mod params;
mod responses;
mod start_page;

use axum::routing::{get, post};
use axum::{Extension, Router, middleware};

use self::data::cluster_report::HealthCache;
use self::pages::store;
use crate::access::{self, Gate};
use crate::api::lists::{self, Lists};
use crate::state::AppState;

/// Adds the console to the REST API's router, unless `web.console.enable` is false.
pub(crate) fn attach(rest: Router, app: &AppState, gate: Option<Gate>) -> Router {
    if !app.options.web_console {
        return rest;
    }
    let error_pages = || middleware::from_fn_with_state(app.clone(), responses::render_errors);
    let console = routes()
        .layer(middleware::from_fn(responses::limit_time))
        .layer(middleware::from_fn_with_state(Lists::new(app), lists::limit))
        // The inner layer knows the user, and the outer one renders denials.
        .layer(error_pages())
        .layer(middleware::from_fn_with_state(gate.clone(), access::enforce))
        .layer(error_pages())
        .layer(middleware::from_fn(responses::add_headers))
        .layer(Extension(HealthCache::default()))
        .layer(Extension(gate))
        .with_state(app.clone());
    console.merge(rest.layer(middleware::from_fn_with_state(app.clone(), start_page::serve)))
}

/// `access::policy` has the role of each route.
fn routes() -> Router<AppState> {
    Router::new()
        .route("/ui", get(pages::overview::show))
        .route("/ui/assets/{version}/{file}", get(assets::serve))
        .route("/ui/login", get(pages::login::show).post(pages::login::log_in))
        .route("/ui/login/sso", get(pages::login::start_sso))
        .route("/ui/login/callback", get(pages::login::finish_sso))
        .route("/ui/logout", post(pages::login::log_out))
        .route("/ui/runs", get(pages::runs::show))
        .route("/ui/runs/{*trigger}", get(pages::run::by_trigger))
        .route("/ui/jobs/{jobid}", get(pages::run::by_job))
        .route("/ui/jobs/{jobid}/output", get(pages::output::read))
        .route("/ui/schedules", get(pages::schedules::show))
        .route("/ui/schedules/{name}", get(pages::schedule::show))
        .route("/ui/deployments", get(pages::deployments::show))
        .route("/ui/deployments/{name}", get(pages::deployment::show))
        .route("/ui/submit", get(pages::submit::show))
        .route("/ui/packages", get(pages::packages::show))
        .route("/ui/packages/{name}/{version}", get(pages::package::show))
        .route("/ui/jars", get(pages::jars::show))
        .route("/ui/create-package", get(pages::create_package::show))
        .route("/ui/nodes", get(pages::nodes::show))
        .route("/ui/nodes/{node}", get(pages::node::show))
        .route("/ui/outage", get(pages::outage::show))
        .route("/ui/quotas", get(pages::quotas::show))
        .route("/ui/secrets", get(pages::secrets::show))
        .route("/ui/teams", get(pages::teams::show))
        .route("/ui/store", get(store::keys::show))
        .route("/ui/store/key", get(store::versions::show))
        .route("/ui/store/leases", get(store::leases::show))
        .route("/ui/store/alarms", get(store::alarms::show))
        .route("/ui/{*unknown}", get(responses::not_found))
}

//! Serves the REST API (Flink's routes, `/run-async`, `/icp`) and reconciles runs, job placement and packages.
//!
//! A dispatcher is stateless. It reads every response from the store and writes through guarded transactions. The runs
//! that it drives are attached to its lease, so another dispatcher adopts them when it fails. With
//! `single.enable = false` its process also runs a node. `metastored` composes the two, so this crate does not depend on the node.
//!
//! Start one with [`Dispatcher::bind`]. Each module imports only from the rows below its own:
//!
//! | modules | role |
//! |---|---|
//! | `server` | startup and shutdown; [`StatusService`], which a replica serves |
//! | `console` | the web console |
//! | `api` | routers and handlers |
//! | `access`, `admission` | authentication and authorization; admitting runs |
//! | `flink_proxy`, `reconcilers` | subsystems |
//! | `services`, `params`, `body` | shared operations; request parameters and bodies |
//! | `state` | application state |
//! | `oidc` | the client of identity providers |
//! | `config`, `error`, `limits`, `public_url` | configuration, error responses, limits, the URL that clients see |

mod access;
mod admission;
mod api;
mod body;
mod config;
mod console;
mod error;
mod flink_proxy;
mod flink_reads;
pub mod limits;
mod oidc;
mod params;
mod public_url;
mod reconcilers;
mod server;
mod services;
mod state;

pub use api::router::{RestService, flink_routes_debug, openapi_json};
pub use config::{DispatcherOptions, JobDefaults};
pub use server::registrar::LockedDirectory;
pub use server::status::StatusService;
pub use server::{BoundDispatcher, Dispatcher, Membership, ProcessSettings, StartError};

//! Parses the query of a filtered list of runs or jobs, and links each page to the next.

use axum::extract::Request;
use axum::response::Response;
use flink_rest::query::Query as Parameters;
use flink_rest::{RestError, respond};
use http::{HeaderValue, header};
use records::listing::{self, Kind, Order, Page, Query};
use serde::Serialize;

use crate::error::ApiError;
use crate::params::{actor_of, known_parameters, stale_of};
use crate::public_url::PublicUrl;
use crate::state::reader::StoreReader;
use crate::state::{AppState, Freshness};

/// The parameters that only a filtered list has.
pub(crate) const FILTER_PARAMETERS: [&str; 8] =
    ["cursor", "label", "node", "order", "state", "submitter", "team", "until"];

/// True if the query has one of these parameters.
pub(crate) fn has_parameter(request: &Request, names: &[&str]) -> bool {
    pairs_of(request).is_ok_and(|pairs| pairs.iter().any(|(name, _)| names.contains(&name.as_str())))
}

/// Decodes each parameter on its own, because `label` may be repeated.
fn pairs_of(request: &Request) -> Result<Vec<(String, String)>, RestError> {
    let mut pairs = Vec::new();
    for text in request.uri().query().unwrap_or_default().split('&') {
        let pair = Parameters::parse(Some(text))?;
        pairs.extend(pair.iter().map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
    Ok(pairs)
}

/// A request for one page of a filtered list.
pub(crate) struct PageRequest {
    query: Query,
    freshness: Freshness,
    /// The route's path as the client sees it.
    path: String,
}

impl PageRequest {
    /// Parses the request. `order` is the route's default.
    pub(crate) fn parse(request: &Request, kind: Kind, order: Order) -> Result<Self, ApiError> {
        let pairs = pairs_of(request).map_err(RestError::in_own_words)?;
        let (labels, others): (Vec<_>, Vec<_>) = pairs.into_iter().partition(|(name, _)| name == "label");
        let mut known = [&FILTER_PARAMETERS[..], &["limit", "since", "stale"]].concat();
        known.extend((kind == Kind::Runs).then_some("status"));
        let others =
            known_parameters(&Parameters::of_pairs(others).map_err(RestError::in_own_words)?, &known)?;
        let mut query = Query::new(kind, order);
        query.filter.audience = actor_of(request).audience();
        let labels = labels.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        for (name, value) in labels.chain(others.iter().filter(|(name, _)| *name != "stale")) {
            query.set(name, value)?;
        }
        let path = format!("{}{}", PublicUrl::of(request).prefix(), request.uri().path());
        Ok(Self { query, freshness: stale_of(&others)?, path })
    }

    /// Reads the page from the store.
    pub(crate) async fn read(&self, app: &AppState) -> Result<Page, ApiError> {
        listing::page(&StoreReader::new(app, self.freshness), &self.query).await
    }

    /// Responds with `body`, and with a `Link` header if `page` is not the last.
    pub(crate) fn respond(mut self, page: &Page, body: &impl Serialize) -> Response {
        let mut response = respond::ok(body);
        if page.next.is_some() {
            self.query.cursor.clone_from(&page.next);
            let stale = if self.freshness == Freshness::Stale { "&stale=true" } else { "" };
            link_next(&mut response, &format!("{}?{}{stale}", self.path, self.query.to_query_string()));
        }
        response
    }
}

/// Adds the `Link` header that points to the next page.
pub(crate) fn link_next(response: &mut Response, url: &str) {
    if let Ok(link) = HeaderValue::from_str(&format!("<{url}>; rel=\"next\"")) {
        response.headers_mut().insert(header::LINK, link);
    }
}

//! Passes the user for whom a dispatcher creates a package to the coordinating node, in the query string.
//!
//! A node that does not know the parameters rejects the request, so an ownership check is never skipped.

use records::keys::encode_value;
use records::ownership::Actor;

/// Returns the parameters to append to a query, each with a leading `&`.
pub fn actor_query(actor: &Actor) -> String {
    let query = |name| format!("&user={}&admin={}", encode_value(name), !actor.is_restricted());
    let team = actor.team().map(|team| format!("&team={}", encode_value(team)));
    actor.name().map(query).into_iter().chain(team).collect()
}

/// Reads the parameters `user` and `admin` of [`actor_query`].
pub fn actor_from_query(user: Option<&str>, admin: Option<bool>) -> Actor {
    match (user, admin) {
        (None, _) => Actor::ANONYMOUS,
        (Some(name), Some(true)) => Actor::admin(name),
        (Some(name), _) => Actor::restricted(name),
    }
}

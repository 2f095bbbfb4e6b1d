//! Registers files that are already on the nodes as a package, across the loss of dispatchers and coordinators.

use std::time::Duration;

use records::{Class, PackageId, Scope, keys::encode_value, packages::is_coordinated};
use reqwest::Method;
use rest_types::{ErrorResponse, Registered};
use tokio::time::{Instant, sleep, timeout_at};

use super::{coordinator_watch::CoordinatorWatch, path_of, progress::Progress};
use crate::{
    client::Client,
    client::rest::Reply,
    exit::{Failure, UNAVAILABLE},
};

/// Added to the request timeout, so that the dispatcher can report the timeout itself.
const RESPONSE_GRACE: Duration = Duration::from_secs(30);

/// How often the request is repeated after a loss.
const MAX_REPEATS: usize = 3;

/// Interval between reads of the package's records while waiting to repeat the request.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A request to register a package.
pub struct Registration {
    /// The id that the package gets.
    pub package: PackageId,
    /// The directory on each node to copy the files from.
    pub from: Option<String>,
    /// The nodes that must have the files: all, or a comma-separated list of names.
    pub nodes: String,
    /// The digest that the files must have.
    pub expect: Option<String>,
    /// How long the registration may take, including repeated requests.
    pub timeout: Duration,
}

/// The response to a registration. A rejection comes with its body, which may have the nodes' findings.
type Outcome = Result<Registered, (Failure, Option<ErrorResponse>)>;

impl Registration {
    /// Sends the request, and repeats it if the dispatcher or the coordinator is lost. The next coordinator then resumes
    /// the registration.
    pub async fn send(&self, client: Client<'_>) -> Result<Outcome, Failure> {
        let (package, deadline) = (&self.package, Instant::now() + self.timeout);
        let (mut watch, mut progress) = (CoordinatorWatch::new(client, package), Progress::new(package));
        // An earlier request may have been applied, whatever has become of the last one.
        let unknown = |failure: Failure| {
            let failure = if failure.is_unknown() { failure } else { failure.with_unknown_outcome() };
            failure.with_check_command(&format!("icp status {package}")).safe_to_repeat()
        };
        let (mut left, mut repeats) = (self.timeout, 0);
        loop {
            let failure = match watch.unless_lost(self.send_once(client, left)).await {
                Ok(Ok(reply)) if reply.status.is_success() => return reply.parse().map(Ok),
                Ok(Ok(reply)) => {
                    let failure = reply.failure();
                    // The dispatcher may have resumed the first request meanwhile.
                    let is_resumed = repeats > 0 && failure.has_code(Class::InProgress.code());
                    if !is_resumed && !failure.is_node_lost() {
                        if repeats > 0 && failure.code == UNAVAILABLE {
                            return Err(unknown(failure));
                        }
                        return Ok(Err((failure, reply.parse().ok())));
                    }
                    failure
                }
                Ok(Err(failure)) if failure.is_unknown() => failure,
                Ok(Err(failure)) if repeats > 0 => return Err(unknown(failure)),
                Ok(Err(failure)) => return Err(failure),
                Err(lost) => Failure::unknown(format!("coordinator {} was lost", lost.node)),
            };
            repeats += 1;
            if repeats > MAX_REPEATS {
                return Err(unknown(failure));
            }
            progress.retrying(&failure);
            if !matches!(timeout_at(deadline, self.until_uncoordinated(client)).await, Ok(Ok(()))) {
                return Err(unknown(failure));
            }
            left = deadline.saturating_duration_since(Instant::now());
        }
    }

    async fn send_once(&self, client: Client<'_>, within: Duration) -> Result<Reply, Failure> {
        let (dispatchers, path) = (client.dispatchers().await?, self.path(within));
        let sent =
            dispatchers.send(Method::POST, &path, false, async |it| Ok(it.timeout(within + RESPONSE_GRACE)));
        let mut reply = Reply::read(sent.await?).await;
        reply.broken.take().map_or(Ok(reply), |error| Err(Failure::unknown(error)))
    }

    /// Waits until the registration has ended, or its coordinator's lease has.
    async fn until_uncoordinated(&self, client: Client<'_>) -> Result<(), Failure> {
        while is_coordinated(&client.load(Scope::version(&self.package)).await?, &self.package)? {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn path(&self, within: Duration) -> String {
        let nodes = encode_value(&self.nodes).replace("%2C", ",");
        let mut path =
            format!("{}/register?nodes={nodes}&timeout_ms={}", path_of(&self.package), within.as_millis());
        for (name, value) in [("from", &self.from), ("expect", &self.expect)] {
            if let Some(value) = value {
                path.push_str(&format!("&{name}={}", encode_value(value)));
            }
        }
        path
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_request_names_all_that_was_asked() {
        let register = Registration {
            package: "lib:1.0".parse().unwrap(),
            from: Some("/opt/my libs".into()),
            nodes: "a,b".into(),
            expect: Some("abc".into()),
            timeout: Duration::from_secs(5),
        };
        let path = register.path(register.timeout);
        assert!(path.starts_with("/icp/lib/1.0/register?nodes=a,b&timeout_ms=5000&from="), "{path}");
        assert!(path.ends_with("my%20libs&expect=abc"), "{path}");
    }
}

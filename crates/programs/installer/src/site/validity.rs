//! Checks that the certificates of the cluster directory are valid by the clock of every host, before they are installed.
//!
//! A process does not start with a certificate that is invalid by its host's clock, and its peers reject one that is invalid
//! by theirs. A certificate that its host already has is not checked, so that a wrong clock blocks no revocation and no start.

use ctl_client::{
    exit::{CONFLICT, Failure},
    show,
};
use tls_kit::pki;

use super::Site;
use crate::{
    installation::survey::Survey,
    setup::{Process, members},
};

/// Two clocks that differ by less are not blamed. The reading of a host's clock is a few seconds old.
const CLOCK_TOLERANCE_MS: u64 = 10_000;

impl Site {
    /// Fails if the host of any of `processes` would reject the new certificate of one of them as not yet valid or expired.
    pub(crate) fn check_validity(&self, survey: &Survey, processes: &[&Process]) -> Result<(), Failure> {
        let Some(directory) = &self.directory else { return Ok(()) };
        let reachable = || processes.iter().filter_map(|it| Some((*it, survey.host(&it.host)?.clock?)));
        for (process @ Process { name, .. }, _) in reachable() {
            // The step that copies the files reports a missing one.
            let path = directory.join("processes").join(name).join("tls.crt");
            let Ok(certificate) = std::fs::read_to_string(&path) else { continue };
            let validity =
                pki::validity(certificate.as_bytes()).map_err(|error| Failure::of_file(&path, error))?;
            let objection = reachable().find_map(|(peer, clock)| {
                objection(validity, &peer.host, clock.now_ms(), cluster_clock::host_ms())
            });
            if let Some(objection) = objection
                && !members::revoked(directory)?.contains(name)
                && self.read_secrets(survey, process)?[0] != certificate
            {
                return Err(Failure::new(CONFLICT, format!("the certificate of {name} {objection}")));
            }
        }
        Ok(())
    }
}

/// Says why a host whose clock shows `host_ms` rejects a certificate, and what to do. `own_ms` is this machine's clock.
fn objection(validity: (i64, i64), host: &str, host_ms: u64, own_ms: u64) -> Option<String> {
    let [start_ms, end_ms] = [validity.0, validity.1].map(|seconds| seconds.max(0).cast_unsigned() * 1000);
    let problem = if host_ms < start_ms {
        format!("is not valid before {}", show::time(start_ms))
    } else if host_ms > end_ms {
        format!("expired at {}", show::time(end_ms))
    } else {
        return None;
    };
    let renew = "run metactl cluster cert renew";
    let difference_ms = host_ms.abs_diff(own_ms);
    let remedy = if difference_ms > CLOCK_TOLERANCE_MS {
        let direction = if own_ms > host_ms { "ahead of" } else { "behind" };
        let difference = show::span((difference_ms + 500) / 1000 * 1000);
        format!(
            "this machine's clock is {difference} {direction} that: correct the clock that is wrong, and if it is this \
             machine's, {renew}"
        )
    } else if host_ms < start_ms {
        format!(
            "this machine's clock agrees, so the certificate was issued with a clock that was ahead: {renew}"
        )
    } else {
        format!("this machine's clock agrees: {renew}")
    };
    Some(format!("{problem}, and the clock of {host} shows {}; {remedy}", show::time(host_ms)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_objection_names_the_clock_that_differs() {
        let at =
            |host: u64, own: u64| objection((8 * 3600, 20 * 3600), "b", host * 3_600_000, own * 3_600_000);
        assert_eq!(at(8, 99), None);
        for (host, own, problem, cause) in [
            (0, 9, "is not valid before 1970-01-01T08:00:00Z, and the clock of b", "is 9h ahead of that"),
            (0, 0, "is not valid before", "issued with a clock that was ahead"),
            (21, 9, "expired at 1970-01-01T20:00:00Z", "is 12h behind that"),
            (21, 21, "expired at", "agrees: run metactl cluster cert renew"),
        ] {
            let text = at(host, own).unwrap();
            assert!(text.starts_with(problem) && text.contains(cause), "{text}");
        }
    }
}

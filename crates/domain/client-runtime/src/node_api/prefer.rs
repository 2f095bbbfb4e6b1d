//! Reads and writes the header `Prefer: wait=SECONDS` of RFC 7240, which turns a read of a job's output into a long poll.
//!
//! A server that does not know the header responds at once, whereas it would reject an unknown query parameter.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};

const PREFER: HeaderName = HeaderName::from_static("prefer");
/// The longest wait. It is below the idle timeouts of common proxies.
const MAX_WAIT_SECONDS: u64 = 30;

/// Returns how long the caller lets the response wait. That is zero if it states no valid time.
pub fn preferred_wait(headers: &HeaderMap) -> Duration {
    let values = headers.get_all(PREFER).iter().filter_map(|value| value.to_str().ok());
    let seconds = values.flat_map(|value| value.split(',')).find_map(|preference| {
        let (name, seconds) = preference.split_once('=')?;
        seconds.trim().parse::<u64>().ok().filter(|_| name.trim().eq_ignore_ascii_case("wait"))
    });
    Duration::from_secs(seconds.unwrap_or(0).min(MAX_WAIT_SECONDS))
}

/// Returns the headers of a request that may wait for the whole seconds of `wait`.
pub fn prefer_wait(wait: Duration) -> HeaderMap {
    let value = HeaderValue::try_from(format!("wait={}", wait.as_secs()));
    value.into_iter().map(|value| (PREFER, value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_is_found_among_other_preferences_and_capped() {
        for (text, seconds) in
            [("wait=5", 5), ("respond-async, Wait = 7", 7), ("wait=999", 30), ("wait=1s", 0), ("x=1", 0)]
        {
            let headers = HeaderMap::from_iter([(PREFER, HeaderValue::from_static(text))]);
            assert_eq!(preferred_wait(&headers).as_secs(), seconds, "{text}");
        }
        assert_eq!(preferred_wait(&prefer_wait(Duration::from_secs(9))).as_secs(), 9);
    }
}

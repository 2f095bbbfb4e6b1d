//! Parses a trigger id, which a client sends as a field, in a path, or in the header `Idempotency-Key`.

use flink_api::RestError;
use http::HeaderMap;
use records::TriggerId;

use crate::error::bad_request;

/// The header that can carry the trigger id.
const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// Returns the `Idempotency-Key` header, without the quotes that the standard puts around it.
pub(crate) fn idempotency_key(headers: &HeaderMap) -> Result<Option<String>, RestError> {
    let mut values = headers.get_all(IDEMPOTENCY_KEY).iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.any(|other| other != value) {
        return Err(bad_request("the request has two different Idempotency-Key headers"));
    }
    let text = value
        .to_str()
        .map_err(|_| bad_request("Idempotency-Key: expected 1 to 64 visible ASCII characters"))?
        .trim();
    let bare = text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text);
    Ok(Some(bare.to_owned()))
}

/// Returns the id of the field `triggerId` or of the header, which must agree.
pub(super) fn trigger_of(stated: Option<&str>, header: Option<&str>) -> Result<Option<TriggerId>, RestError> {
    if let (Some(stated), Some(header)) = (stated, header)
        && stated != header
    {
        return Err(bad_request(format!(
            "triggerId is \"{stated}\" in the request and \"{header}\" in the Idempotency-Key header; send one of them"
        )));
    }
    stated.or(header).map(parse_trigger).transpose()
}

/// Parses a trigger id. It must be safe in a path, so no segment may be `.` or `..`.
pub(crate) fn parse_trigger(text: &str) -> Result<TriggerId, RestError> {
    let trigger: TriggerId =
        text.parse().map_err(|rejection: records::Rejection| bad_request(rejection.text))?;
    if text.split('/').any(|step| step == "." || step == "..") {
        return Err(bad_request(format!(
            "triggerId \"{text}\" has \".\" or \"..\" between slashes; choose another"
        )));
    }
    Ok(trigger)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_trigger_ids_are_rejected() {
        for bad in ["", "a b", "\u{f6}", "../x", "a/../b", ".", "..", "./x", "x/.", &"t".repeat(65), "a\n"] {
            assert_eq!(parse_trigger(bad).unwrap_err().status(), 400, "{bad:?}");
        }
        for good in ["T1", "a/b", "...", "~!@#$%^&*()", &"t".repeat(64)] {
            assert_eq!(parse_trigger(good).unwrap().as_str(), good);
        }
    }

    #[test]
    fn the_header_is_a_third_form_of_the_trigger_id() {
        let mut headers = HeaderMap::new();
        assert_eq!(idempotency_key(&headers).unwrap(), None);
        headers.insert(IDEMPOTENCY_KEY, "\"T1\"".parse().unwrap());
        assert_eq!(idempotency_key(&headers).unwrap().as_deref(), Some("T1"));
        assert_eq!(trigger_of(None, Some("T1")).unwrap().unwrap().as_str(), "T1");
        assert_eq!(trigger_of(Some("T1"), Some("T1")).unwrap().unwrap().as_str(), "T1");
        assert_eq!(trigger_of(Some("T1"), Some("T2")).unwrap_err().status(), 400);
    }
}

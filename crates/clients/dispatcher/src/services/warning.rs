//! Adds `Warning` headers (RFC 7234) to successful responses. `metactl` prints them.

use axum::response::Response;
use http::{HeaderValue, header};

/// The maximum length of a warning in bytes, because proxies limit the size of response headers.
const MAX_TEXT_BYTES: usize = 400;

/// Appends a warning with code 199, "miscellaneous". Characters outside printable ASCII become `?`.
pub(crate) fn add_warning(response: &mut Response, text: &str) {
    let printable = text.chars().map(|c| if matches!(c, ' '..='~') { c } else { '?' });
    let text: String = printable.take(MAX_TEXT_BYTES).collect();
    let quoted = text.replace('\\', "\\\\").replace('"', "\\\"");
    if let Ok(value) = HeaderValue::from_str(&format!("199 metastore \"{quoted}\"")) {
        response.headers_mut().append(header::WARNING, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_is_a_quoted_ascii_string() {
        let mut response = Response::default();
        add_warning(&mut response, "say \"x\u{a0}\"\n");
        assert_eq!(response.headers()[header::WARNING], "199 metastore \"say \\\"x?\\\"?\"");
    }
}

//! Parses and rebuilds the query of a page. Values are bytes, because keys of the store need not be UTF-8.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

/// Leaves readable what is safe in a query.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'/').remove(b':');

/// The non-empty parameters of a query or a form, in order.
#[derive(Debug, Clone, Default)]
pub(super) struct Params(Vec<(String, Vec<u8>)>);

impl Params {
    pub(crate) fn parse(query: &str) -> Self {
        let decode = |text: &str| percent_decode_str(&text.replace('+', " ")).collect::<Vec<u8>>();
        let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        let pairs = pairs.filter(|(_, value)| !value.is_empty());
        Self(
            pairs
                .map(|(name, value)| (String::from_utf8_lossy(&decode(name)).into(), decode(value)))
                .collect(),
        )
    }

    pub(crate) fn bytes(&self, name: &str) -> Option<&[u8]> {
        self.0.iter().find(|(found, _)| found == name).map(|(_, value)| &value[..])
    }

    /// Iterates over a parameter's values, without the white space and invisible characters that pasting adds.
    pub(crate) fn all(&self, name: &str) -> impl Iterator<Item = String> {
        let values = self.0.iter().filter(move |(found, _)| found == name);
        let texts = values.map(move |(_, value)| {
            syntax::text::trim(&encoding_rs::UTF_8.decode_with_bom_removal(value).0).to_owned()
        });
        texts.filter(|text| !text.is_empty())
    }

    pub(crate) fn text(&self, name: &str) -> Option<String> {
        self.all(name).next()
    }

    /// Returns a copy in which `name` has only this value. An empty value removes it.
    pub(crate) fn with(&self, name: &str, value: impl AsRef<[u8]>) -> Self {
        let others = self.0.iter().filter(|(found, _)| found != name).cloned();
        let own = Some((name.to_owned(), value.as_ref().to_vec())).filter(|(_, value)| !value.is_empty());
        Self(others.chain(own).collect())
    }

    /// Appends the query to a path.
    pub(crate) fn on(&self, path: &str) -> String {
        self.0.iter().enumerate().fold(path.to_owned(), |url, (at, (name, value))| {
            let separator = if at == 0 { '?' } else { '&' };
            format!(
                "{url}{separator}{}={}",
                percent_encode(name.as_bytes(), ESCAPED),
                percent_encode(value, ESCAPED)
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_survives_a_link() {
        let value: Vec<u8> = (0..=255).collect();
        let url = Params::default().with("key", &value).with("other", "a b+c&d=e").on("/p");
        let parsed = Params::parse(url.strip_prefix("/p?").unwrap());
        assert_eq!(parsed.bytes("key"), Some(&value[..]));
        assert_eq!(parsed.text("other").unwrap(), "a b+c&d=e");
    }

    #[test]
    fn empty_fields_and_padding_are_dropped() {
        let parsed = Params::parse("state=&q=%EF%BB%BF+a+b%C2%A0%0D%0A&label=+&flag");
        assert_eq!((parsed.text("state"), parsed.text("label")), (None, None));
        assert_eq!(parsed.text("q").unwrap(), "a b");
    }
}

//! Reads the XML that `object_store` does not handle: error documents, and the root and the keys of a listing.
//!
//! Elements are found by a text search, because an error document arrives inside the text of another error.

use object_store::path::Path;
use quick_xml::Reader;
use quick_xml::escape::unescape;
use quick_xml::events::Event;

/// The root element of Azure's listings.
pub(super) const AZURE_LISTING: &str = "EnumerationResults";

/// Returns the name of the root element, unless the text is no XML document or ends before that element does.
pub(super) fn root(document: &str) -> Option<String> {
    let mut reader = Reader::from_str(document);
    loop {
        match reader.read_event().ok()? {
            Event::Empty(tag) => return Some(tag.name().0.to_owned()),
            Event::Start(tag) => return reader.read_to_end(tag.name()).ok().map(|_| tag.name().0.to_owned()),
            Event::Decl(_) | Event::PI(_) | Event::Comment(_) => {}
            Event::Text(text) if text.trim().is_empty() => {}
            _ => return None,
        }
    }
}

/// The text of the first element with this name. An invalid entity stays as it is.
pub(super) fn element(document: &str, name: &str) -> Option<String> {
    let pieces = escaped_text(document, name)?.split_inclusive(';');
    Some(pieces.map(|piece| unescape(piece).unwrap_or(piece.into())).collect())
}

fn escaped_text<'a>(document: &'a str, name: &str) -> Option<&'a str> {
    Some(document.split_once(&format!("<{name}>"))?.1.split_once(&format!("</{name}>"))?.0)
}

/// Returns the start tag and the end tag of an object in this listing, and the element that holds its key.
fn object_elements(listing: &str) -> (&'static str, &'static str, &'static str) {
    match root(listing).as_deref() {
        Some(AZURE_LISTING) => ("<Blob>", "</Blob>", "Name"),
        _ => ("<Contents>", "</Contents>", "Key"),
    }
}

/// Returns the keys of the objects in a listing.
pub(super) fn keys(listing: &str) -> impl Iterator<Item = String> {
    let (start, _, key) = object_elements(listing);
    listing.split(start).skip(1).filter_map(move |object| element(object, key))
}

/// Removes from a listing the objects whose keys `object_store` cannot represent, such as `a//b` or `folder/`. One such
/// key would make `object_store` fail the whole listing. The archive's own objects never have such keys.
pub(super) fn without_invalid_keys(listing: &str) -> String {
    let (start, end, key) = object_elements(listing);
    let is_valid =
        |key| unescape(key).is_ok_and(|key| Path::parse(&key).is_ok_and(|path| path.as_ref() == key));
    let mut pieces = listing.split(start);
    let mut kept = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        match piece.split_once(end) {
            Some((object, rest)) if escaped_text(object, key).is_some_and(|key| !is_valid(key)) => {
                kept.push_str(rest)
            }
            _ => kept.extend([start, piece]),
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn entities_are_decoded() {
        let document = "<Error><Message>expecting &#39;a&#x27; &amp;lt; b & c &nope;</Message></Error>";
        assert_eq!(element(document, "Message").unwrap(), "expecting 'a' &lt; b & c &nope;");
        assert_eq!(element(document, "Code"), None);
    }

    #[test]
    fn only_invalid_keys_are_removed() {
        let s3 = |keys: &[&str]| {
            let objects: String =
                keys.iter().map(|key| format!("<Contents><Key>{key}</Key></Contents>")).collect();
            format!("<ListBucketResult>{objects}<Next>t</Next></ListBucketResult>")
        };
        let all = s3(&["a//b", "it&#39;s/1", "a/./b", "a/", "a&#xA;b", "a&#x0;b", "a/b", "/a"]);
        assert_eq!(without_invalid_keys(&all), s3(&["it&#39;s/1", "a/b"]));
        let azure = "<EnumerationResults><Blobs><Blob><Name>a//b</Name></Blob></Blobs></EnumerationResults>";
        assert_eq!(without_invalid_keys(azure), "<EnumerationResults><Blobs></Blobs></EnumerationResults>");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn filtering_any_text_only_removes(text in "(</?Contents>|</?Key>|&#?x?[0-9a-f]{0,9};?|/|é|a){0,30}") {
            prop_assert!(without_invalid_keys(&text).len() <= text.len());
        }
    }
}

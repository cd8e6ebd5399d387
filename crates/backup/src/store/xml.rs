//! Minimal XML parsing for what `object_store` does not handle: error documents, and the root and the keys of a
//! listing.

use object_store::path::Path;

/// The root element of Azure's listings.
pub(super) const AZURE_LISTING: &str = "EnumerationResults";

/// Returns the name of the root element, unless the text is no XML document or ends before that element does.
pub(super) fn root(document: &str) -> Option<&str> {
    let mut text = document.trim_start_matches('\u{feff}').trim();
    for (start, end) in [("<?", "?>"), ("<!--", "-->")] {
        while let Some(rest) = text.strip_prefix(start) {
            text = rest.split_once(end)?.1.trim_start();
        }
    }

    let (tag, content) = text.strip_prefix('<')?.split_once('>')?;
    let name = tag.split(|c: char| c == '/' || c.is_whitespace()).next()?;
    let is_closed = tag.ends_with('/') || content.contains(&format!("</{name}>"));
    is_closed.then_some(name)
}

/// The text of the first element with this name.
pub(super) fn element(document: &str, name: &str) -> Option<String> {
    let text = document.split_once(&format!("<{name}>"))?.1.split_once(&format!("</{name}>"))?.0;
    Some(unescape(text))
}

fn unescape(text: &str) -> String {
    let mut pieces = text.split('&');
    let mut plain = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        match piece.split_once(';').and_then(|(name, rest)| Some((entity(name)?, rest))) {
            Some((character, rest)) => plain.extend([character].into_iter().chain(rest.chars())),
            None => plain.extend(["&", piece]),
        }
    }
    plain
}

fn entity(name: &str) -> Option<char> {
    match name {
        "amp" => Some('&'),
        "lt" => Some('<'),
        "gt" => Some('>'),
        "quot" => Some('"'),
        "apos" => Some('\''),
        _ => char::from_u32(match name.strip_prefix("#x") {
            Some(digits) => u32::from_str_radix(digits, 16).ok()?,
            None => name.strip_prefix('#')?.parse().ok()?,
        }),
    }
}

/// Returns the start tag and the end tag of an object in this listing, and the element that holds its key.
fn object_elements(listing: &str) -> (&'static str, &'static str, &'static str) {
    match root(listing) {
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
    let is_valid = |key: String| Path::parse(&key).is_ok_and(|path| path.as_ref() == key);
    let mut pieces = listing.split(start);
    let mut kept = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        match piece.split_once(end) {
            Some((object, rest)) if element(object, key).is_some_and(|key| !is_valid(key)) => {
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
        let all = s3(&["a//b", "it&#39;s/1", "a/./b", "a/", "a&#xA;b", "a/b", "/a"]);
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

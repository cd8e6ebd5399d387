//! Decides which prefix a key is counted under.
//!
//! A key is counted under its first three directories: `/registry/pods/default/`. The first two are its *resource*, and
//! the third is its *namespace*. The root may have any name. The resource is longer in these cases:
//!
//! | Case | Resource |
//! |---|---|
//! | An API group, which contains a dot | `/registry/example.com/widgets/` |
//! | Services and endpoints | `/registry/services/specs/` |
//! | A root of up to three directories that ends in `registry` | `/clusters/a/registry/pods/` |
//!
//! A key without a directory is counted under its stem: `user:17` under `user:`, and `job-0042` under `job-`.
//!
//! Each decision depends only on the bytes before it. All keys that start with a directory prefix are therefore counted
//! under that prefix or a longer one.

/// The maximum length of a row's name. Only this many bytes of a key are examined.
pub(super) const MAX_NAME_BYTES: usize = 127;

/// The prefixes of a key. Both are empty if the key has neither a directory nor a stem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Prefixes<'a> {
    pub resource: &'a [u8],
    /// The resource followed by the namespace, if the key has one.
    pub full: &'a [u8],
}

pub(super) fn prefixes(key: &[u8]) -> Prefixes<'_> {
    let key = &key[..key.len().min(MAX_NAME_BYTES)];
    let mut ends = directory_ends(key);
    let Some(mut resource_end) = ends.next() else {
        let stem = stem(key);
        return Prefixes { resource: stem, full: stem };
    };
    let mut has_root = matches!(&key[..resource_end], b"/registry/" | b"/kubernetes.io/");
    let (mut has_group, mut has_resource) = (false, false);
    for (depth, end) in ends.enumerate() {
        let directory = &key[resource_end..end - 1];
        if !has_root && depth < 2 && directory == b"registry" {
            (has_root, has_group, has_resource) = (true, false, false);
        } else if has_resource {
            return Prefixes { resource: &key[..resource_end], full: &key[..end] };
        } else if !has_group && (directory == b"services" || directory.contains(&b'.')) {
            has_group = true;
        } else {
            has_resource = true;
        }
        resource_end = end;
    }
    Prefixes { resource: &key[..resource_end], full: &key[..resource_end] }
}

/// Returns the position after each slash that ends a directory. A leading slash ends none.
pub(super) fn directory_ends(key: &[u8]) -> impl Iterator<Item = usize> {
    memchr::memchr_iter(b'/', key).filter(|at| *at > 0).map(|at| at + 1)
}

/// Returns the directory that contains `prefix`, or an empty slice if there is none.
pub(super) fn parent(prefix: &[u8]) -> &[u8] {
    let inside = &prefix[..prefix.len().saturating_sub(1)];
    match memchr::memrchr(b'/', inside) {
        None | Some(0) => &[],
        Some(at) => &prefix[..=at],
    }
}

/// Returns the start of `key`, up to the first digit or byte that is not printable ASCII, or through the first colon.
fn stem(key: &[u8]) -> &[u8] {
    let end = match key.iter().position(|byte| matches!(byte, b'0'..=b':') || !byte.is_ascii_graphic()) {
        Some(at) if key[at] == b':' => at + 1,
        Some(at) => at,
        None => key.len(),
    };
    // A lone slash would read as the sum of all directories.
    if &key[..end] == b"/" { &[] } else { &key[..end] }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_grouped_by_resource_and_namespace() {
        for (key, resource, namespace) in [
            ("/registry/pods/default/web-1", "/registry/pods/", "default/"),
            ("/registry/pods/registry/web-1", "/registry/pods/", "registry/"),
            ("/registry/pods/", "/registry/pods/", ""),
            ("/registry/minions/node-1.example.com", "/registry/minions/", ""),
            ("/registry/health", "/registry/", ""),
            ("/registry/services/specs/dev/web", "/registry/services/specs/", "dev/"),
            ("/registry/example.com/widgets/dev/a", "/registry/example.com/widgets/", "dev/"),
            (
                "/registry/serving.knative.dev/services/dev/a",
                "/registry/serving.knative.dev/services/",
                "dev/",
            ),
            ("/kubernetes.io/secrets/registry/a", "/kubernetes.io/secrets/", "registry/"),
            ("/tenant-a/example.com/widgets/dev/a", "/tenant-a/example.com/widgets/", "dev/"),
            ("/a/registry/pods/dev/x", "/a/registry/pods/", "dev/"),
            (
                "/clusters/a/registry/example.com/widgets/dev/x",
                "/clusters/a/registry/example.com/widgets/",
                "dev/",
            ),
            ("app/a/b/c/d", "app/a/", "b/"),
            ("////", "///", "/"),
            ("compact_rev_key", "compact_rev_key", ""),
            ("user:alice", "user:", ""),
            ("/job-0042", "/job-", ""),
            ("/42", "", ""),
            ("\0", "", ""),
            ("", "", ""),
        ] {
            let full = format!("{resource}{namespace}");
            let expected = Prefixes { resource: resource.as_bytes(), full: full.as_bytes() };
            assert_eq!(prefixes(key.as_bytes()), expected, "{key}");
            assert_eq!(prefixes(expected.full), expected, "the prefix of {key} is its own prefix");
        }
    }

    #[test]
    fn a_long_key_is_counted_under_the_directories_that_fit() {
        let long = "x".repeat(1 << 20);
        assert_eq!(prefixes(format!("/app/{long}/a").as_bytes()).full, b"/app/");
        assert_eq!(prefixes(long.as_bytes()).full.len(), MAX_NAME_BYTES);
    }

    #[test]
    fn parents_end_at_the_root() {
        for (prefix, expected) in [("/a/b/", "/a/"), ("a/b/", "a/"), ("/a/", ""), ("/job-", ""), ("", "")] {
            assert_eq!(parent(prefix.as_bytes()), expected.as_bytes(), "{prefix}");
        }
    }
}

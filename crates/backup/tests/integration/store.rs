//! Tests the storage layer against a directory, and against a mock S3 server on loopback that enforces the rules of
//! real ones.

use std::iter::repeat_n;
use std::time::Duration;

use backup::Moment;
use backup::layout::{MarkName, Name};
use backup::records::{self, Manifest};
use backup::store::{Created, Missing, Requests, Store};
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use types::ClusterId;

use crate::support::s3::{Conditions, Fault, KEYS, S3};

pub fn variables<'a>(more: &'a [(&str, &str)]) -> impl Fn(&str) -> Option<String> + 'a {
    move |name| {
        KEYS.iter().chain(more).find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
    }
}

fn open(url: &str) -> Store {
    Store::open(url, Missing::Made, &variables(&[])).unwrap()
}

fn open_patient(url: &str) -> Store {
    Store::open_patient(url, Missing::Made, &variables(&[])).unwrap()
}

pub fn manifest() -> Bytes {
    records::write(&Manifest { archive: "a".to_owned(), cluster: ClusterId(7), created: Moment(1) })
}

pub async fn paths(store: &Store, prefix: &str, after: Option<&str>, limit: usize) -> Vec<String> {
    store.list(prefix, after, limit).await.unwrap().into_iter().map(|object| object.path).collect()
}

#[tokio::test]
async fn listings_are_ordered_and_bounded_in_every_kind_of_store() {
    let all = [
        "lines/1.json",
        "lines/10.json",
        "lines/2.json",
        "log/0/20261220T072503.123Z-r1-i1-1-l1.log",
        "log/0/20261220T082503.123Z-r2-i2-2-l1.log",
        "log/1/20261220T072503.123Z-r1-i1-1-l1.log",
        "retcd-backup.json",
        "shipper/1-1.json",
    ];
    let (directory, s3) = (tempfile::tempdir().unwrap(), S3::start().await);
    s3.insert("a-neighbour/lines/3.json");
    for store in [Store::in_memory(), open(directory.path().to_str().unwrap()), open(&s3.archive("a"))] {
        for path in all.iter().rev() {
            store.put(&Name::parse(path).unwrap(), "x".into()).await.unwrap();
        }
        for prefix in ["", "l", "lines/1", "log/", "log/0/", "log/2/", "retcd-backup.json"] {
            for after in [None, Some("a"), Some("lines/1.json"), Some("log/0/20261220T08"), Some("z")] {
                for limit in [0, 1, 3, usize::MAX] {
                    let selected =
                        all.into_iter().filter(|path| path.starts_with(prefix) && Some(*path) > after);
                    let expected: Vec<_> = selected.take(limit).collect();
                    let found = paths(&store, prefix, after, limit).await;
                    assert_eq!(found, expected, "{} {prefix} {after:?} {limit}", store.url());
                }
            }
        }
    }
}

#[tokio::test]
async fn foreign_objects_do_not_disturb_a_listing() {
    use std::os::unix::ffi::OsStrExt as _;
    use std::os::unix::fs::{PermissionsExt as _, symlink};
    let (directory, s3) = (tempfile::tempdir().unwrap(), S3::start().await);
    let root = directory.path();
    let stores = [open(root.to_str().unwrap()), open(&s3.archive("a"))];
    for folder in ["lost+found", ".snapshot/lines", "lines/0.json"] {
        std::fs::create_dir_all(root.join(folder)).unwrap();
    }
    std::fs::set_permissions(root.join("lost+found"), std::fs::Permissions::from_mode(0o000)).unwrap();
    symlink(".", root.join("loop")).unwrap();
    symlink("self", root.join("lines/self")).unwrap();
    for file in [&b"lines/\xff"[..], b"lines/0.json#1", b".snapshot/lines/2.json", b"two\nlines"] {
        std::fs::write(root.join(std::ffi::OsStr::from_bytes(file)), "").unwrap();
    }
    for key in ["a/", "a/lines/", "a//b", "a/lines/../b", "a/two\nlines"] {
        s3.insert(key);
    }
    for store in stores {
        store.put(&Name::Line(1), "x".into()).await.unwrap();
        assert_eq!(Vec::from_iter(store.catalog().await.unwrap().lines), [1]);
        assert_eq!(paths(&store, "lines/", None, 1).await, ["lines/1.json"]);
    }
    std::fs::remove_dir(root.join("lost+found")).unwrap();
}

#[tokio::test]
async fn requests_are_counted_by_kind() {
    let s3 = S3::start().await;
    s3.inject([Fault::Status(503, "SlowDown")]);
    for (store, put) in [(open(&s3.archive("a")), 2), (Store::in_memory(), 1)] {
        store.clone().put(&Name::Manifest, manifest()).await.unwrap();
        store.get(&Name::Manifest).await.unwrap();
        store.get(&Name::Line(1)).await.unwrap_err();
        store.catalog().await.unwrap();
        store.delete(&Name::Manifest).await.unwrap();
        assert_eq!(store.requests(), Requests { put, get: 2, list: 1, delete: 1 });
    }
}

#[tokio::test]
async fn the_region_of_the_bucket_is_found_once() {
    for (parameter, status) in [("", 400), ("", 301), ("&region=us-west-2", 307)] {
        let s3 = S3::start().await;
        s3.set_region("eu-central-1", status);
        let store = open(&(s3.archive("a") + parameter));
        store.put(&Name::Manifest, manifest()).await.unwrap();
        assert_eq!(store.get(&Name::Manifest).await.unwrap(), manifest());
        assert_eq!(s3.requests().len(), 3);
    }
}

#[tokio::test]
async fn errors_keep_the_message_of_the_store() {
    let s3 = S3::start().await;
    let store = open(&s3.archive("a"));
    for (status, code, reason) in [
        (400, "InvalidRequest", "400"),
        (301, "PermanentRedirect", "301"),
        (404, "NoSuchBucket", "it does not exist"),
    ] {
        s3.inject([Fault::Status(status, code)]);
        let error = store.catalog().await.unwrap_err().to_string();
        assert!(error.contains(reason) && error.ends_with(&format!(" ({code}: no - no)")), "{error}");
    }
    let error = open(&s3.archive("a").replace("http://", "")).catalog().await.unwrap_err().to_string();
    assert!(error.ends_with("if the server has no TLS, begin the endpoint with http://"), "{error}");
}

/// The mock server also requires a checksum for each part.
#[tokio::test]
async fn parts_are_equal_and_survive_a_short_outage() {
    let s3 = S3::start().await;
    let store = open(&s3.archive("a"));
    let content = (0..=250).collect::<Vec<u8>>().repeat(140_000);
    let name = Name::parse("full/20261220T072503.123Z-r1-i1-l1.db.zst").unwrap();
    let mut upload = store.upload(name.clone()).await.unwrap();
    s3.inject(repeat_n(Fault::Status(503, "SlowDown"), 4));
    for piece in [&content[..17_764_776], &content[17_764_776..34_546_088], &content[34_546_088..]] {
        upload.write(piece).await.unwrap();
    }
    assert_eq!(upload.finish().await.unwrap(), content.len() as u64);
    assert!(store.get(&name).await.unwrap() == content);
}

#[tokio::test]
async fn a_download_that_keeps_breaking_is_resumed() {
    let s3 = S3::start().await;
    let store = open(&s3.archive("a"));
    let content = Bytes::from((0..=250).collect::<Vec<u8>>().repeat(4));
    store.put(&Name::Manifest, content.clone()).await.unwrap();
    // The second request is the listing that confirms the size.
    s3.inject([Fault::Cut(100), Fault::None].into_iter().chain(repeat_n(Fault::Cut(100), 5)));
    let pieces: Vec<Bytes> = store.stream(&Name::Manifest).await.unwrap().try_collect().await.unwrap();
    assert_eq!(pieces.concat(), content);
    s3.inject(repeat_n(Fault::Cut(1), 5));
    assert_eq!(store.get(&Name::Manifest).await.unwrap(), content);
    s3.inject([Fault::Cut(20)]);
    assert!(store.catalog().await.unwrap().has_manifest);
    s3.inject(repeat_n(Fault::Cut(0), 12));
    assert!(store.get(&Name::Manifest).await.is_err(), "without progress it gives up");
}

/// Advances the clock by `seconds` once the server has received `requests` requests.
async fn skip_time(s3: &S3, requests: usize, seconds: u64) {
    while s3.requests().len() < requests {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(seconds)).await;
    tokio::time::resume();
}

#[tokio::test]
async fn timeouts_are_retried() {
    let s3 = S3::start().await;
    let store = open(&s3.archive("a"));
    let name = Name::Mark(MarkName::new("m").unwrap());
    s3.inject([Fault::None, Fault::Hang]);
    let (created, ()) = tokio::join!(store.create(&name, "x".into()), skip_time(&s3, 2, 21));
    assert_eq!(created.unwrap(), Created::Ours);
    s3.inject([Fault::Hang]);
    let next = s3.requests().len() + 1;
    let (deleted, ()) = tokio::join!(store.delete(&name), skip_time(&s3, next, 21));
    deleted.unwrap();

    // The second attempt of a listing waits much longer.
    s3.inject([Fault::Hang, Fault::Hang]);
    let next = s3.requests().len() + 1;
    let (listed, ()) = tokio::join!(store.catalog(), async {
        skip_time(&s3, next, 21).await;
        skip_time(&s3, next + 1, 120).await;
        store.get(&name).await.unwrap_err();
        skip_time(&s3, next + 2, 61).await;
    });
    assert!(listed.unwrap().is_empty());
    assert_eq!(
        s3.requests()[next - 1..],
        ["GET /bucket", "GET /bucket", "GET /bucket/a/marks/m.json", "GET /bucket"]
    );
}

#[tokio::test]
async fn tools_are_patient_only_with_a_store_that_has_answered() {
    let s3 = S3::start().await;
    let outage = || s3.inject(repeat_n(Fault::Status(503, "SlowDown"), 4));
    outage();
    let store = open_patient(&s3.archive("a"));
    let error = store.catalog().await.unwrap_err().to_string();
    assert!(error.ends_with("503 Service Unavailable (SlowDown: no - no)"), "{error}");
    store.catalog().await.unwrap();
    outage();
    store.catalog().await.unwrap();
}

#[tokio::test]
async fn plain_http_is_forwarded_by_the_proxy() {
    let s3 = S3::start().await;
    let proxy = s3.endpoint().replace("//", "//user:word@") + "\n";
    let url = "s3://bucket/a?endpoint=http://store.test";
    let store = Store::open(url, Missing::Made, &variables(&[("HTTP_PROXY", &proxy)])).unwrap();
    store.put(&Name::Manifest, "x".into()).await.unwrap();
    let (uri, headers) = s3.last_request();
    assert_eq!(uri, "http://store.test/bucket/a/retcd-backup.json");
    assert_eq!(headers["proxy-authorization"], "Basic dXNlcjp3b3Jk");
    assert!(headers["user-agent"].to_str().unwrap().starts_with("retcd/"));
}

#[tokio::test]
async fn https_is_tunnelled_in_the_protocol_of_the_proxy() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut stream = BufReader::new(stream);
            let is_tunnel = stream.fill_buf().await.unwrap().starts_with(b"CONNECT store.test:443 ");
            let answer =
                if is_tunnel { "HTTP/1.1 403 no tunnels\r\n\r\n" } else { "HTTP/1.1 400 What\r\n\r\n" };
            stream.write_all(answer.as_bytes()).await.unwrap();
            tokio::spawn(async move { tokio::io::copy(&mut stream, &mut tokio::io::sink()).await });
        }
    });
    for (scheme, expected) in [
        ("http", "403 no tunnels"),
        ("https", "tls: first record does not look like"),
        ("socks5", "backups support only http:// and https:// proxies"),
    ] {
        let proxy = format!("{scheme}://{address}");
        let url = "s3://bucket/a?endpoint=store.test";
        let store = Store::open(url, Missing::Made, &variables(&[("HTTPS_PROXY", &proxy)])).unwrap();
        let error = store.catalog().await.unwrap_err().to_string();
        assert!(error.contains(&format!("through the proxy {proxy}: {expected}")), "{error}");
    }
}

#[tokio::test]
async fn a_private_ca_is_trusted_only_when_it_is_named() {
    let (directory, s3) = (tempfile::tempdir().unwrap(), S3::start().await);
    let generate = |name| tls::self_signed(&directory.path().join(name), &["127.0.0.1:1"], 1).unwrap();
    let (own, other) = (generate("own"), generate("other").cert_file);
    let ca = own.cert_file.clone();
    let settings = tls::Settings { cert_file: own.cert_file, key_file: own.key_file, ..Default::default() };
    let acceptor = tls::Acceptor::new(&settings, &["http/1.1"], std::sync::Arc::new(|_| {})).unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("s3://bucket/a?endpoint={}", listener.local_addr().unwrap());
    let plain = s3.endpoint().replace("http://", "");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok((mut client, _)) = acceptor.accept(stream, None).await else { continue };
            let mut server = tokio::net::TcpStream::connect(&plain).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
    });
    let (named, wrong) = (format!("&ca-file={ca}"), format!("&ca-file={other}"));
    for (parameter, bundle, is_trusted) in [
        ("&insecure-skip-verify=False", "", false),
        ("&insecure-skip-verify=0", &other[..], false),
        (&wrong[..], &ca[..], false),
        ("&insecure-skip-verify=True", "", true),
        (&named[..], "", true),
        ("", &ca[..], true),
    ] {
        let store = Store::open(
            &format!("{url}{parameter}"),
            Missing::Made,
            &variables(&[("AWS_CA_BUNDLE", bundle)]),
        );
        match store.unwrap().catalog().await {
            Ok(_) => assert!(is_trusted, "{parameter} {bundle}"),
            Err(error) => {
                assert!(!is_trusted && error.to_string().contains("add ca-file="), "{parameter}: {error}")
            }
        }
    }
}

#[tokio::test]
async fn an_upload_succeeds_exactly_if_its_object_is_stored() {
    for (completion, is_stored) in [
        (Fault::Lost, true),
        (Fault::Cut(5), true),
        (Fault::Status(400, "RequestTimeout"), true),
        (Fault::Status(404, "NoSuchUpload"), false),
    ] {
        let s3 = S3::start().await;
        let store = open(&s3.archive("a"));
        store.put(&Name::Line(1), "an older object".into()).await.unwrap();
        let mut upload = store.upload(Name::Line(1)).await.unwrap();
        upload.write(b"new").await.unwrap();

        s3.inject([Fault::None, completion]);
        assert_eq!(upload.finish().await.is_ok(), is_stored, "{completion:?}");
        assert_eq!(store.get(&Name::Line(1)).await.unwrap() == "new", is_stored);
    }
}

/// A storage that allows one write per second to a name refused the probe for conditional writes, so no backup began.
#[tokio::test]
async fn throttled_writes_are_repeated_after_a_pause() {
    let name = Name::Line(1);
    let throttled = || repeat_n(Fault::Status(429, "TooManyRequests"), 4);
    let check = async |conditions, requests_before| {
        let s3 = S3::start().await;
        s3.set_conditions(conditions);
        let store = open(&s3.archive("a"));

        s3.inject(repeat_n(Fault::None, requests_before).chain(throttled()));
        assert_eq!(store.create(&name, "ours".into()).await.unwrap(), Created::Ours, "{conditions:?}");

        s3.inject(throttled());
        store.put(&name, "renewed".into()).await.unwrap();
        assert_eq!(store.get(&name).await.unwrap(), "renewed");
    };
    let lose_race = async {
        let s3 = S3::start().await;
        s3.set_conditions(Conditions::Ignored);
        let store = open(&s3.archive("a"));
        store.put(&name, "theirs".into()).await.unwrap();

        // The other writer's object appears just after the check for it.
        s3.inject([Fault::Status(404, "NoSuchKey")].into_iter().chain(throttled()));
        assert_eq!(store.create(&name, "ours".into()).await.unwrap(), Created::Theirs("theirs".into()));
    };

    tokio::join!(
        check(Conditions::Kept, 2),
        check(Conditions::Ignored, 2),
        check(Conditions::Refused, 2),
        lose_race
    );
}

/// Regression test: the probe for conditional writes got 503, so a restarted member never took the upload claim.
#[tokio::test]
async fn creation_survives_any_refusal_of_a_second_write() {
    let check = async |conditions, refusals: Vec<Fault>| {
        let s3 = S3::start().await;
        s3.set_conditions(conditions);
        let store = open(&s3.archive("a"));

        // The check for the object and the first write succeed.
        s3.inject(repeat_n(Fault::None, 2).chain(refusals.clone()));
        let created = store.create(&Name::Line(1), "ours".into()).await;
        assert_eq!(created.unwrap(), Created::Ours, "{conditions:?}, {refusals:?}");

        let again = store.create(&Name::Line(1), "later".into()).await;
        assert_eq!(again.unwrap(), Created::Theirs("ours".into()));
    };

    let cases = [Conditions::Kept, Conditions::Ignored].into_iter().flat_map(|conditions| {
        [
            vec![Fault::Status(503, "SlowDown"); 4],
            vec![Fault::Status(500, "InternalError"); 4],
            vec![Fault::Status(403, "RateLimitExceeded")],
            vec![Fault::Status(400, "TooFrequent")],
        ]
        .map(|refusals| check(conditions, refusals))
    });
    futures_util::future::join_all(cases).await;
}

#[tokio::test]
async fn an_overwrite_is_repeated_however_it_is_throttled() {
    let check = async |refusals: Vec<Fault>| {
        let s3 = S3::start().await;
        let store = open(&s3.archive("a"));
        s3.inject(refusals);

        store.put(&Name::Line(1), "renewed".into()).await.unwrap();
        assert_eq!(store.get(&Name::Line(1)).await.unwrap(), "renewed");
    };

    tokio::join!(
        check(vec![Fault::Status(503, "SlowDown"); 4]),
        check(vec![Fault::Status(400, "Throttling"); 4]),
        check(vec![Fault::Status(409, "OperationAborted")]),
    );
}

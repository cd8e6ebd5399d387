//! Settings and credentials. These tests open no socket: [`Recorder`] takes the place of the network.

use std::sync::Mutex;

use object_store::client::{HttpClient, HttpError, HttpRequest, HttpResponse, HttpService};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::layout::Name;
use crate::store::Store;

/// Keeps the requests, and denies them.
#[derive(Clone, Debug, Default)]
struct Recorder(Arc<Mutex<Vec<HttpRequest>>>);

#[async_trait::async_trait]
impl HttpService for Recorder {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.0.lock().unwrap().push(request);
        Ok(http::Response::builder().status(403).body(String::new().into()).unwrap())
    }
}

fn open(url: &str, variables: &[(&str, &str)]) -> Result<(Store, Recorder), String> {
    let variable =
        |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned());
    let recorder = Recorder::default();
    let storage =
        open_url(url, Missing::Refused, &variable, Retries::Brief, &|_| HttpClient::new(recorder.clone()));
    Ok((Store::at(storage.map_err(|error| error.to_string())?, String::new()), recorder))
}

fn refusal(url: &str, variables: &[(&str, &str)]) -> String {
    open(url, variables).map(drop).unwrap_err()
}

/// The URL and the `Authorization` header of a request for the manifest.
async fn request(url: &str, variables: &[(&str, &str)]) -> (String, String) {
    let (store, recorder) = open(url, variables).unwrap();
    assert!(store.get(&Name::Manifest).await.unwrap_err().is_refusal());
    let request = recorder.0.lock().unwrap().remove(0);
    let authorization = request.headers().get("authorization").map_or("", |value| value.to_str().unwrap());
    (request.uri().to_string(), authorization.to_owned())
}

const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "k"), ("AWS_SECRET_ACCESS_KEY", "s")];
const S3: &str = "s3://b/p?endpoint=http://127.0.0.1:1";

#[tokio::test]
async fn s3_and_gcs_delete_each_object_with_a_request_of_its_own() {
    for url in [S3, "gs://b/p?anonymous=true&endpoint=http://127.0.0.1:1"] {
        let (store, recorder) = open(url, &KEYS).unwrap();
        assert!(store.delete(&Name::Manifest).await.unwrap_err().is_refusal());

        let request = recorder.0.lock().unwrap().remove(0);
        assert_eq!(request.method(), http::Method::DELETE, "{url}");
    }
}

#[tokio::test]
async fn endpoints_and_keys_are_used_as_people_write_them() {
    let keys = [("AWS_ACCESS_KEY_ID", "k\n"), ("AWS_SECRET_ACCESS_KEY", "s\r\n"), ("AWS_REGION", "\"r\" ")];
    let (url, authorization) = request("s3://b/p/?endpoint=127.0.0.1:1", &keys).await;
    assert_eq!(url, "https://127.0.0.1:1/b/p/retcd-backup.json");
    assert!(authorization.contains("Credential=k/") && authorization.contains("/r/s3/"), "{authorization}");
    let (url, _) = request("s3://b?endpoint=http://localhost:1/&force-path-style=False", &KEYS).await;
    assert_eq!(url, "http://b.localhost:1/retcd-backup.json");
    assert!(refusal(&format!("{S3}&force-path-style=no"), &KEYS).contains("force-path-style"));
    let (url, _) = request("gs://b/p?anonymous=TRUE&endpoint=localhost:1/", &[]).await;
    assert!(url.starts_with("https://localhost:1/b/p"), "{url}");
}

#[tokio::test]
async fn s3_managed_encryption_can_be_requested() {
    let (store, recorder) = open(&format!("{S3}&sse-s3=true"), &KEYS).unwrap();
    assert!(store.put(&Name::Manifest, "x".into()).await.unwrap_err().is_refusal());
    assert_eq!(recorder.0.lock().unwrap()[0].headers()["x-amz-server-side-encryption"], "AES256");

    assert!(refusal(&format!("{S3}&sse-s3=true&sse-kms-key-id=k"), &KEYS).contains("only one of"));
}

#[test]
fn without_credentials_the_variables_are_named() {
    let cases = [
        (S3, "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY,"),
        ("s3://b/p?instance-credentials=False", "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY,"),
        ("gs://b/p", "set GOOGLE_APPLICATION_CREDENTIALS,"),
        ("az://c/p", "set AZURE_STORAGE_ACCOUNT and AZURE_STORAGE_KEY,"),
        ("az://c/p?account=a", "set AZURE_STORAGE_ACCOUNT and AZURE_STORAGE_KEY,"),
    ];
    for (url, expected) in cases {
        assert!(refusal(url, &[]).contains(expected), "{}", refusal(url, &[]));
    }
    assert!(refusal(S3, &KEYS[..1]).contains("set AWS_SECRET_ACCESS_KEY as well"));
    assert!(
        refusal(S3, &[KEYS[0], ("AWS_SECRET_ACCESS_KEY", " \n")])
            .contains("set AWS_SECRET_ACCESS_KEY as well")
    );
}

#[test]
fn a_directory_must_be_there_to_be_read() {
    assert_eq!(refusal("/nosuch/directory", &[]), "/nosuch/directory: no such file or directory");
    assert_eq!(refusal("file:///nosuch/directory", &[]), refusal("/nosuch/directory", &[]));
}

#[tokio::test]
async fn aws_profiles_supply_keys_region_and_endpoint() {
    let directory = tempfile::tempdir().unwrap();
    let home = ("HOME", directory.path().to_str().unwrap());
    let write =
        |file: &str, text: &str| std::fs::write(directory.path().join(".aws").join(file), text).unwrap();
    std::fs::create_dir(directory.path().join(".aws")).unwrap();
    write(
        "config",
        "[default]\nregion = one\n[profile prod]\nregion = two\nendpoint_url = http://127.0.0.1:2\n[profile sso]\nsso_session = s\n",
    );
    write(
        "credentials",
        "[default]\naws_access_key_id = first\naws_secret_access_key = s\n[prod]\naws_access_key_id = second\naws_secret_access_key = s\n",
    );
    let (_, authorization) = request(S3, &[home]).await;
    assert!(authorization.contains("=first/") && authorization.contains("/one/s3/"), "{authorization}");
    let (url, authorization) = request("s3://b", &[home, ("AWS_PROFILE", "prod\n")]).await;
    assert_eq!(url, "http://127.0.0.1:2/b/retcd-backup.json");
    assert!(authorization.contains("=second/") && authorization.contains("/two/s3/"), "{authorization}");
    let (_, authorization) = request(S3, &[home, KEYS[0], KEYS[1]]).await;
    assert!(authorization.contains("=k/") && authorization.contains("/us-east-1/s3/"), "{authorization}");
    let moved = [home, ("AWS_SHARED_CREDENTIALS_FILE", "~/elsewhere")];
    assert!(refusal(S3, &moved).contains("there are no credentials"));
    assert!(refusal(S3, &[home, ("AWS_PROFILE", "typo")]).contains("AWS_PROFILE names the profile typo"));
    assert!(refusal(S3, &[home, ("AWS_PROFILE", "sso")]).contains("export-credentials --profile sso"));
}

#[tokio::test]
async fn an_aws_profile_with_services_needs_an_endpoint() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let config = "[profile p]\nservices = own\n[services own]\ns3 =\n  endpoint_url = http://127.0.0.1:2\n";
    std::fs::write(file.path(), config).unwrap();
    let path = file.path().to_str().unwrap();
    let variables = [KEYS[0], KEYS[1], ("AWS_PROFILE", "p"), ("AWS_CONFIG_FILE", path)];
    assert!(refusal("s3://b/p", &variables).contains("?endpoint="));
    assert_eq!(request(S3, &variables).await.0, "http://127.0.0.1:1/b/p/retcd-backup.json");
}

#[tokio::test]
async fn azure_connection_strings_are_understood() {
    let variable = |text| [("AZURE_STORAGE_CONNECTION_STRING", text)];
    let key = variable(
        "DefaultEndpointsProtocol=http;AccountName=a;AccountKey=aw==;BlobEndpoint=http://127.0.0.1:1/a;\n",
    );
    let (url, authorization) = request("az://c/p", &key).await;
    assert_eq!(url, "http://127.0.0.1:1/a/c/p/retcd-backup.json");
    assert!(authorization.starts_with("SharedKey a:"), "{authorization}");
    let (url, _) =
        request("az://c", &variable("BlobEndpoint=http://127.0.0.1:1/;SharedAccessSignature=sv=1&sig=x"))
            .await;
    assert_eq!(url, "http://127.0.0.1:1/c/retcd-backup.json?sv=1&sig=x");
    assert!(refusal("az://c?account=b", &key).ends_with("it is for the account a, not for b"));
    assert!(
        refusal("az://c", &variable("AccountName=a"))
            .ends_with("AccountKey or SharedAccessSignature is missing")
    );
}

#[test]
fn unusable_credential_files_are_explained() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    let google = |value| refusal("gs://b?endpoint=127.0.0.1:1", &[("GOOGLE_APPLICATION_CREDENTIALS", value)]);
    std::fs::write(path, "\u{feff}{\"type\": \"external_account\"}").unwrap();
    assert!(google(path).contains("credentials of the type external_account are not supported"));
    assert!(!google("{\"private_key\": \"SECRET\"}").contains("SECRET"));
    std::fs::write(path, "\u{feff}{\"type\": \"authorized_user\"}").unwrap();
    assert!(google(path).contains("without a byte order mark"));
    std::fs::write(path, b"{\n\"gr\xfcn\"").unwrap();
    assert!(google(path).contains("line 2: byte 0xfc is not UTF-8"));
    std::fs::write(path, "token\n").unwrap();
    assert!(google(path).contains("must name a JSON key file"));
    let pod = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://127.0.0.1:1/"),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", path),
    ];
    assert!(refusal(S3, &pod).ends_with("must not contain a line break"));
    let bundle = [KEYS[0], KEYS[1], ("AWS_CA_BUNDLE", "/nosuch/bundle.pem\n")];
    assert!(refusal(S3, &bundle).contains("/nosuch/bundle.pem"));
}

/// Working configurations with static keys. Names in lower case are URL parameters.
const WITH_STATIC_KEYS: [(&str, &[(&str, &str)]); 6] = [
    (
        "s3",
        &[
            ("endpoint", "http://localhost:1"),
            ("region", "r"),
            ("force-path-style", "false"),
            ("sse-kms-key-id", "alias/key"),
            ("ca-file", ""),
            ("AWS_ACCESS_KEY_ID", "k"),
            ("AWS_SECRET_ACCESS_KEY", "s"),
            ("AWS_SESSION_TOKEN", "t"),
        ],
    ),
    (
        "s3",
        &[
            ("AWS_ENDPOINT_URL_S3", "127.0.0.1:1"),
            ("AWS_ENDPOINT_URL", "127.0.0.1:1"),
            ("AWS_REGION", "r"),
            ("AWS_CA_BUNDLE", ""),
            ("AWS_PROFILE", ""),
            ("AWS_ACCESS_KEY_ID", "k"),
            ("AWS_SECRET_ACCESS_KEY", "s"),
        ],
    ),
    ("gs", &[("endpoint", "http://127.0.0.1:1"), ("anonymous", "true")]),
    ("az", &[("endpoint", "http://127.0.0.1:1/a"), ("account", "a"), ("AZURE_STORAGE_KEY", "aw==")]),
    (
        "az",
        &[
            ("endpoint", "127.0.0.1:1"),
            ("AZURE_STORAGE_ACCOUNT", "a"),
            ("AZURE_STORAGE_SAS_TOKEN", "?sv=1&sig=x"),
        ],
    ),
    (
        "az",
        &[(
            "AZURE_STORAGE_CONNECTION_STRING",
            "AccountName=a;AccountKey=aw==;BlobEndpoint=http://127.0.0.1:1",
        )],
    ),
];

/// Configurations whose first request would go to a token service. They are only opened.
const WITH_ROLES: [(&str, &[(&str, &str)]); 5] = [
    (
        "s3",
        &[
            ("AWS_ROLE_ARN", "arn:aws:iam::1:role/r"),
            ("AWS_WEB_IDENTITY_TOKEN_FILE", "/dev/null"),
            ("AWS_ROLE_SESSION_NAME", "n"),
            ("AWS_ENDPOINT_URL_STS", "127.0.0.1:1"),
        ],
    ),
    (
        "s3",
        &[
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://127.0.0.1:1/"),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "/dev/null"),
        ],
    ),
    (
        "s3",
        &[("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/v2/credentials"), ("instance-credentials", "false")],
    ),
    ("gs", &[("GOOGLE_APPLICATION_CREDENTIALS", "/dev/null")]),
    (
        "az",
        &[
            ("account", "a"),
            ("AZURE_CLIENT_ID", "c"),
            ("AZURE_TENANT_ID", "t"),
            ("AZURE_CLIENT_SECRET", "s"),
            ("AZURE_AUTHORITY_HOST", "127.0.0.1:1"),
        ],
    ),
];

/// A malformed value, in which `{}` stands for the correct one.
fn malformed() -> impl Strategy<Value = String> {
    let fixed = [
        "",
        " ",
        "\n",
        "{}\n",
        "{}\r\n",
        "\t{} ",
        "\"{}\"",
        "'{}",
        "{}\"",
        "{}\n{}",
        "{} {}",
        "é",
        "{}é",
        "\u{feff}{}",
    ];
    prop_oneof![
        4 => prop::sample::select(fixed.to_vec()).prop_map(str::to_owned),
        4 => prop::string::string_regex("(\\{\\}|xn--|[ -~]|[¡-я]|[\\x00-\\x1f]){1,4}").unwrap(),
        1 => (prop::sample::select(vec!["a", "%", "é", "/"]), prop::sample::select(vec![300, 2000, 8000, 16_000, 70_000]))
            .prop_map(|(unit, times)| format!("{{}}{}", unit.repeat(times))),
    ]
}

/// Opens a configuration in which one value, the bucket or the path is malformed. A refusal must be one line that names it.
fn open_malformed(
    (scheme, settings): (&str, &[(&str, &str)]),
    which: prop::sample::Index,
    pattern: &str,
) -> Option<Store> {
    // Without verification the system's CAs are not loaded, which would take most of the time.
    let settings = [&[("bucket", "b"), ("path", "p"), ("insecure-skip-verify", "true")], settings].concat();
    let (name, correct) = *which.get(&settings);
    let value = pattern.replace("{}", correct);
    let settings: Vec<_> =
        settings.iter().map(|&(key, old)| (key, if key == name { &value[..] } else { old })).collect();
    let parameters = settings[2..].iter().filter(|(key, _)| key.starts_with(char::is_lowercase));
    let query = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(parameters).finish();
    let url = format!("{scheme}://{}/{}?{query}", settings[0].1, settings[1].1);
    let refusal = match open(&url, &settings) {
        Ok((store, _)) => return Some(store),
        Err(refusal) => refusal,
    };
    let names_it = [name, "it should look like", "there are no credentials", "must name a JSON key file"]
        .iter()
        .any(|text| refusal.contains(text));
    let names_the_file = ["ca-file", "AWS_CA_BUNDLE"].contains(&name) && refusal.contains("open ");
    assert!(names_it || names_the_file || ["bucket", "path"].contains(&name), "{name}={value:?}: {refusal}");
    assert!(!refusal.contains('\n') && refusal.len() < 4096, "{name}: {refusal}");
    None
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn malformed_settings_are_refused_or_lead_to_valid_requests(
        configuration in prop::sample::select(WITH_STATIC_KEYS.to_vec()), which: prop::sample::Index, value in malformed()
    ) {
        if let Some(store) = open_malformed(configuration, which, &value) {
            tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
                assert!(store.list("log/", Some("log/0"), 1).await.is_err());
                assert!(store.get(&Name::Manifest).await.is_err());
                assert!(store.put(&Name::Manifest, "x".into()).await.is_err());
                assert!(store.delete(&Name::Manifest).await.is_err());
            });
        }
    }

    #[test]
    fn malformed_role_settings_are_refused_by_name(
        configuration in prop::sample::select(WITH_ROLES.to_vec()), which: prop::sample::Index, value in malformed()
    ) {
        open_malformed(configuration, which, &value);
    }
}

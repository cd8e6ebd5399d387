//! The client for Google Cloud Storage.

use object_store::gcp::{GoogleCloudStorage, GoogleCloudStorageBuilder};

use super::OpenError;
use super::settings::Settings;
use super::values::{Format, is_usable_url};

const ENDPOINT: &str = "https://storage.googleapis.com";
const KEY_FILE: &str = "GOOGLE_APPLICATION_CREDENTIALS";
/// Where `gcloud auth application-default login` saves credentials, in the home directory.
const GCLOUD_FILE: &str = ".config/gcloud/application_default_credentials.json";

pub(super) fn build(settings: &Settings<'_>) -> Result<GoogleCloudStorage, OpenError> {
    let url = settings.url;
    let builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(&url.bucket)
        .with_base_url(url.get("endpoint").as_deref().unwrap_or(ENDPOINT))
        // Bulk deletion belongs to the JSON API. Some servers lack it, and its failed deletions are not retried.
        .with_disable_bulk_delete(true)
        .with_retry(settings.retry())
        .with_http_connector(settings.http(settings.transport(None)?));
    let builder = if url.is_set("anonymous") {
        // Set an empty bearer token, because `object_store` would otherwise fetch a token for writes even if signing is
        // disabled.
        builder.with_bearer_token("").with_skip_signature(true)
    } else if let Some(path) = settings.variable(KEY_FILE, Format::Text)? {
        with_key_file(settings, builder, path)?
    } else if let Some(path) = gcloud_file(settings)? {
        // `object_store` looks for this file itself, so the metadata service cannot take precedence over it.
        with_key_file(settings, builder, path)?
    } else if url.is_set("instance-credentials") {
        check_metadata_variables(settings)?;
        builder
    } else {
        return Err(settings.without_credentials(KEY_FILE));
    };
    builder.build().map_err(|error| {
        settings
            .invalid(format!("the credentials are invalid; check {KEY_FILE}: {}", types::error_chain(&error)))
    })
}

fn gcloud_file(settings: &Settings<'_>) -> Result<Option<String>, OpenError> {
    let path = settings.variable("HOME", Format::Text)?.map(|home| format!("{home}/{GCLOUD_FILE}"));
    Ok(path.filter(|path| std::path::Path::new(path).exists()))
}

fn with_key_file(
    settings: &Settings<'_>,
    builder: GoogleCloudStorageBuilder,
    path: String,
) -> Result<GoogleCloudStorageBuilder, OpenError> {
    let bytes = settings.read_file(KEY_FILE, &path)?;
    let text =
        textfile::decode(&bytes).text().map_err(|fault| settings.invalid(format!("{path}: {fault}")))?;
    let key: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();

    match key["type"].as_str() {
        Some("service_account") => Ok(builder.with_service_account_key(text)),
        // `object_store` takes these credentials only from a file, which it reads itself.
        Some("authorized_user") if text.as_bytes() != bytes => {
            Err(settings.invalid(format!("{path}: save the file as UTF-8 without a byte order mark")))
        }
        Some("authorized_user") => Ok(builder.with_application_credentials(path)),
        Some(other) => Err(settings.invalid(format!(
            "{path}: credentials of the type {other} are not supported; set {KEY_FILE} to a service account key, or on \
             Google Cloud add instance-credentials=true to the URL"
        ))),
        None => Err(settings.invalid(format!("{KEY_FILE} must name a JSON key file, and {path} is not one"))),
    }
}

/// Validates the environment variables that locate the GCE metadata service. `object_store` reads them directly and
/// does not trim them.
fn check_metadata_variables(settings: &Settings<'_>) -> Result<(), OpenError> {
    let is_invalid = |name: &&str| {
        (settings.variable)(name).is_some_and(|host| !is_usable_url(&format!("http://{host}/")))
    };
    match ["GCE_METADATA_HOST", "GCE_METADATA_ROOT", "GCE_METADATA_IP"].into_iter().find(is_invalid) {
        Some(name) => Err(settings.invalid(format!("{name} must be a host name or an address"))),
        None => Ok(()),
    }
}

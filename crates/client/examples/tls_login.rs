//! Connects with a private CA, logs in with the password in `ETCD_PASSWORD`, and reads a key.
//!
//! `cargo run -p client --example tls_login -- https://127.0.0.1:2379 ca.crt app /config/mode`

use std::time::Duration;

use client::{Client, ErrorKind};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [endpoints, ca_file, user, key] = &args[..] else {
        return Err("usage: tls_login ENDPOINTS CA_FILE USER KEY".into());
    };
    let password = std::env::var("ETCD_PASSWORD").map_err(|error| format!("ETCD_PASSWORD: {error}"))?;

    // If the cluster requires a client certificate, add `.identity_files(certificate, key)`.
    let client = Client::builder(endpoints.split(','))
        .ca_file(ca_file)
        .password(user, password)
        .call_timeout(Duration::from_secs(5))
        .connect()
        .await?;

    match client.kv().get(key).await {
        Ok(response) => println!("{:?}", response.kvs.first().map(|kv| &kv.value)),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            return Err(format!("{user} may not read {key}").into());
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

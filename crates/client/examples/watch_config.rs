//! Prints the keys under a prefix, and again after each change.
//!
//! `cargo run -p client --example watch_config -- 127.0.0.1:2379 /config/`

use std::time::Duration;

use client::Client;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [endpoints, prefix] = &args[..] else { return Err("usage: watch_config ENDPOINTS PREFIX".into()) };
    let client = Client::builder(endpoints.split(',')).call_timeout(Duration::from_secs(5)).connect().await?;

    let mut config = client.kv().list_and_watch(prefix).await?;
    loop {
        println!("revision {}", config.revision());
        for (key, entry) in config.entries() {
            println!("  {} = {}", key.escape_ascii(), entry.value.escape_ascii());
        }
        config.next().await?;
    }
}

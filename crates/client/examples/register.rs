//! Keeps a service's address under `/services/` until Ctrl-C, and registers it again if its lease is lost.
//!
//! `cargo run -p client --example register -- 127.0.0.1:2379 web-1 10.0.0.1:80`

use std::time::Duration;

use client::concurrency::Session;
use client::{Client, Error, PutOptions};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [endpoints, name, address] = &args[..] else {
        return Err("usage: register ENDPOINTS NAME ADDRESS".into());
    };
    let client = Client::builder(endpoints.split(',')).call_timeout(Duration::from_secs(5)).connect().await?;
    let key = format!("/services/{name}");

    let mut session = None;
    tokio::select! {
        () = stay_registered(&client, &key, address, &mut session) => {}
        signal = tokio::signal::ctrl_c() => signal?,
    }

    // This deletes the key at once, instead of after the TTL.
    if let Some(session) = session {
        session.close().await?;
    }
    Ok(())
}

async fn stay_registered(client: &Client, key: &str, address: &str, current: &mut Option<Session>) {
    loop {
        match register(client, key, address).await {
            Ok(session) => current.insert(session).done().await,
            Err(error) => eprintln!("cannot register: {error}"),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

async fn register(client: &Client, key: &str, address: &str) -> Result<Session, Error> {
    let session = Session::new(client, 10).await?;
    client.kv().put_with(key, address, PutOptions::new().with_lease(session.lease())).await?;
    println!("registered {key}");
    Ok(session)
}

//! Elects one leader among all copies of this program. Only the leader can write `/scheduler/last-run-by`.
//!
//! `cargo run -p client --example elect -- 127.0.0.1:2379 host-1`

use std::time::Duration;

use client::concurrency::Session;
use client::{Client, Error, ErrorKind, Op, Txn};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [endpoints, name] = &args[..] else { return Err("usage: elect ENDPOINTS NAME".into()) };
    let client = Client::builder(endpoints.split(',')).call_timeout(Duration::from_secs(5)).connect().await?;

    loop {
        match serve_one_term(&client, name).await {
            Ok(()) => println!("{name} has lost the leadership"),
            Err(error) => eprintln!("{name} does not lead: {error}"),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Returning drops the guard, which resigns.
async fn serve_one_term(client: &Client, name: &str) -> Result<(), Error> {
    let session = Session::new(client, 10).await?;
    let leadership = session.campaign("/elections/scheduler", name).await?;
    println!("{name} leads");

    loop {
        let write = Txn::new().when(leadership.fence()).and_then(Op::put("/scheduler/last-run-by", name));
        match client.kv().txn(write).await {
            Ok(response) if response.succeeded => {}
            Ok(_) => return Ok(()),
            // One member has failed, which does not end the term. The fence makes a late write harmless.
            Err(error) if matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Unavailable) => {
                eprintln!("{name} could not write: {error}");
            }
            Err(error) => return Err(error),
        }

        tokio::select! {
            () = leadership.lost() => return Ok(()),
            () = tokio::time::sleep(Duration::from_secs(1)) => {}
        }
    }
}

//! `load URL put|get TASKS COUNT`: each task sends `COUNT` requests for a key of its own, one after the other.
//!
//! The module `store` is one of the files beside this one.

mod store;

use store::Store;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const VALUE: [u8; 100] = [b'v'; 100];

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [url, operation, tasks, count] = &args[..] else {
        return Err("usage: load URL put|get TASKS COUNT".into());
    };
    let store = Store::connect(url).await?;

    let mut running = tokio::task::JoinSet::new();
    for task in 0..tasks.parse::<usize>()? {
        running.spawn(send(store.clone(), format!("/load/{task:018}"), operation == "put", count.parse()?));
    }
    running.join_all().await.into_iter().collect()
}

async fn send(mut store: Store, key: String, is_put: bool, count: usize) -> Result<()> {
    for _ in 0..count {
        if is_put {
            store.put(&key, &VALUE).await?;
        } else if !store.has(&key, &VALUE).await? {
            return Err(format!("{key} does not have the value that was put").into());
        }
    }
    Ok(())
}

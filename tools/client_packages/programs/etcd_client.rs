//! The requests of the load, with the crate etcd-client.

use etcd_client::{Client, KvClient};

use crate::Result;

#[derive(Clone)]
pub struct Store(KvClient);

impl Store {
    pub async fn connect(url: &str) -> Result<Self> {
        Ok(Self(Client::connect([url], None).await?.kv_client()))
    }

    pub async fn put(&mut self, key: &str, value: &[u8]) -> Result<()> {
        self.0.put(key, value, None).await?;
        Ok(())
    }

    pub async fn has(&mut self, key: &str, value: &[u8]) -> Result<bool> {
        Ok(self.0.get(key, None).await?.kvs().first().is_some_and(|kv| kv.value() == value))
    }
}

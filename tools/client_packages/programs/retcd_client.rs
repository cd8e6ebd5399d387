//! The requests of the load, with retcd's client.

use retcd_client::Client;

use crate::Result;

#[derive(Clone)]
pub struct Store(Client);

impl Store {
    pub async fn connect(url: &str) -> Result<Self> {
        Ok(Self(Client::builder([url]).connect().await?))
    }

    pub async fn put(&mut self, key: &str, value: &[u8]) -> Result<()> {
        self.0.kv().put(key, value).await?;
        Ok(())
    }

    pub async fn has(&mut self, key: &str, value: &[u8]) -> Result<bool> {
        Ok(self.0.kv().get(key).await?.kvs.first().is_some_and(|kv| kv.value == value))
    }
}

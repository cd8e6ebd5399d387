//! `Debug` for the types that hold secrets. It prints no password, token or key.

use std::fmt::{Debug, Formatter, Result};

use crate::endpoint::Endpoint;
use crate::{Client, ClientBuilder, Credentials, Options};

impl Debug for Credentials {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::None => f.write_str("None"),
            Self::Password { name, .. } => {
                f.debug_struct("Password").field("name", name).finish_non_exhaustive()
            }
            Self::Token(_) => f.debug_tuple("Token").finish_non_exhaustive(),
        }
    }
}

impl Debug for Options {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        // Parsing removes a password from a URL.
        let endpoints: Vec<_> = self.endpoints.iter().map(|text| Endpoint::parse(text).text).collect();
        f.debug_struct("Options")
            .field("endpoints", &endpoints)
            .field("dial_timeout", &self.dial_timeout)
            .field("tls", &self.tls)
            .field("server_name", &self.server_name)
            .field("credentials", &self.credentials)
            .finish_non_exhaustive()
    }
}

impl Debug for ClientBuilder {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.debug_struct("ClientBuilder").field("options", &self.options).finish_non_exhaustive()
    }
}

impl Debug for Client {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.debug_struct("Client")
            .field("options", &self.shared.options)
            .field("namespace", &self.namespace)
            .field("call_timeout", &self.call_timeout)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn secrets_are_left_out() {
        let builder = Client::builder(["https://app:secret@member:2379"]).identity_pem("secret", "secret");
        let client = crate::fake::client(1, |_| crate::fake::Reply::Silence).await.with_token("secret");

        let text =
            format!("{:?}", (builder.clone().password("app", "secret"), builder.token("secret"), client));
        assert!(text.contains("https://member:2379"), "{text}");
        assert!(!text.contains("secret"), "{text}");
    }
}

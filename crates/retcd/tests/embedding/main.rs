//! Tests the embedding API and the client against members in this process.

mod client_builder;
mod client_calls;
mod client_locks;
mod client_watches;
mod documented_names;
mod lifecycle;
mod settings;

use std::path::Path;

use retcd::{EmbeddedMember, MemberBuilder, Url};

const WAIT: waiting::Wait = waiting::Wait::up_to(std::time::Duration::from_secs(60));

fn url(port: u16) -> Url {
    Url::from_parts("http", &format!("127.0.0.1:{port}"))
}

fn single_member(data_dir: &Path) -> MemberBuilder {
    EmbeddedMember::builder(data_dir).client_url(url(0)).peer_url(url(0)).flag("unsafe-no-fsync", true)
}

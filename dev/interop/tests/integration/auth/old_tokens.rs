//! A restore resets the Raft index, so a token from before it names an index that the cluster has not reached.

use anyhow::ensure;
use interop::cluster::{Cluster, eventually};
use interop::http::request;
use interop::programs::subject;

use crate::backup::offline_changes::enable_auth;

#[test]
fn a_token_with_a_future_index_is_refused_by_leaders_and_followers() -> anyhow::Result<()> {
    for size in [1, 2] {
        let cluster = Cluster::start(&vec![&subject(); size], &["--bcrypt-cost=4"])?;
        enable_auth(&cluster.members[0])?;

        for member in &cluster.members {
            for path in ["/v3/kv/range", "/v3/kv/put", "/v3/auth/user/list"] {
                let token = [("Authorization", "abcdefghijklmnop.1000000")];
                let mut body = String::new();
                eventually("the token is refused", || {
                    let answer = request(&member.authority(), "POST", path, &token, r#"{"key": "eA=="}"#)?;
                    body = String::from_utf8(answer.body)?;
                    Ok(answer.status == 401)
                })?;
                ensure!(body.contains("invalid auth token"), "{path}: {body}");
            }
        }
    }
    Ok(())
}

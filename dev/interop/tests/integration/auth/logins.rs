//! Tests logins that overlap with changes of users and roles.

use std::cell::Cell;

use anyhow::ensure;
use interop::block_on;
use interop::programs::subject_as;
use proto::authpb::permission::Type;
use proto::etcdserverpb as pb;

use crate::auth::calls::{PASSWORD, Server};
use crate::support::said;

/// A hash takes much longer than a change.
const COST: &str = "--bcrypt-cost=9";

/// While one role was added each second, only 45 of 150 users logged in, because each change made them hash again.
#[test]
fn a_change_to_others_does_not_repeat_a_login() -> anyhow::Result<()> {
    block_on(async {
        let server = Server::start(&subject_as("3.7"), &[COST]).await?;
        server.user(None, "alice").await?;
        server.user(None, "bob").await?;
        let root = server.enable().await?;
        let root = Some(root.as_str());

        let is_logged_in = Cell::new(false);
        let login = async {
            let token = server.login("alice", PASSWORD).await;
            is_logged_in.set(true);
            anyhow::Ok(token?)
        };
        let changes = async {
            for number in (0..100).take_while(|_| !is_logged_in.get()) {
                let role = format!("role-{number}");
                server.role(root, &role).await?;
                server.allow(root, &role, Type::Read, ("key", "")).await?;
                server.give(root, "bob", &role).await?;
            }
            anyhow::Ok(())
        };
        tokio::try_join!(login, changes)?;

        ensure!(said(&server.member, "revision when password checked became stale; retrying").is_empty());
        Ok(())
    })
}

#[test]
fn a_login_does_not_survive_a_change_of_its_own_user() -> anyhow::Result<()> {
    block_on(async {
        let server = Server::start(&subject_as("3.7"), &[COST]).await?;
        let root = server.enable().await?;
        let root = Some(root.as_str());

        for name in ["new-password", "deleted", "added-again"] {
            server.user(root, name).await?;
            // This is not the hash of any password, and needs no hashing.
            let hashed_password = "b3RoZXI=".to_owned();

            let change = async {
                if name == "new-password" {
                    let request = pb::AuthUserChangePasswordRequest {
                        name: name.into(),
                        hashed_password,
                        ..Default::default()
                    };
                    server.call::<()>("Auth/UserChangePassword", root, &request).await?;
                    return Ok(());
                }

                server
                    .call::<()>("Auth/UserDelete", root, &pb::AuthUserDeleteRequest { name: name.into() })
                    .await?;
                if name == "added-again" {
                    let request = pb::AuthUserAddRequest {
                        name: name.into(),
                        password: "other".into(),
                        ..Default::default()
                    };
                    server.call::<()>("Auth/UserAdd", root, &request).await?;
                }
                anyhow::Ok(())
            };
            let (login, changed) = tokio::join!(server.login(name, PASSWORD), change);
            changed?;

            // If the login has won the race, the change has ended its token.
            let refusal = match login {
                Ok(token) => {
                    let own = pb::AuthUserGetRequest { name: name.into() };
                    server.call::<()>("Auth/UserGet", Some(&token), &own).await.err()
                }
                Err(status) => Some(status),
            };
            ensure!(refusal.is_some(), "{name}: the old password has given access");
            ensure!(server.login(name, PASSWORD).await.is_err(), "{name}: the old password is still cached");
        }
        Ok(())
    })
}

//! Calls to the Auth service of a member in recovery mode; see [`auth::recovery`].

use std::fs::File;
use std::io::Read as _;

use auth::recovery::{MAX_FILE_BYTES, file_named_in, password_in};
use client::{Client, Error, Rpc};

/// Calls that manage users and roles.
pub(crate) trait ManageUsers {
    /// Sends the request. If the member is in recovery mode, it rejects the request and names the file that holds its
    /// recovery password. If the current user can read that file, the request is repeated with the password.
    async fn manage<R: Rpc>(&self, request: R) -> Result<R::Response, Error>;
}

impl ManageUsers for Client {
    async fn manage<R: Rpc>(&self, request: R) -> Result<R::Response, Error> {
        let result = self.call(request.clone()).await;
        let Err(Error::Rpc { message, .. }) = &result else { return result };
        match read_password(message) {
            Some(password) => self.with_token(&password).call(request).await,
            None => result,
        }
    }
}

fn read_password(refusal: &str) -> Option<String> {
    let path = file_named_in(refusal).filter(|path| path.is_file())?;
    let mut content = String::new();
    File::open(path).ok()?.take(MAX_FILE_BYTES as u64).read_to_string(&mut content).ok()?;
    password_in(&content).map(str::to_owned)
}

//! Helpers that make authenticated calls and reduce the responses to comparable values.

use anyhow::{Context, anyhow};
use bench::wire::{Channel, Method, Status};
use interop::member::Member;
use interop::programs::Program;
use prost::Message;
use proto::{authpb, etcdserverpb as pb};

/// The password of every user in these tests.
pub const PASSWORD: &str = "pw";

/// A running server and a connection to it.
pub struct Server {
    pub member: Member,
    pub channel: Channel,
}

/// The comparable result of a call: a summary of the response, or the status code and message of the error.
pub type Verdict = Result<String, (u16, String)>;

impl Server {
    pub async fn start(program: &Program, args: &[&str]) -> anyhow::Result<Self> {
        let args = [&["--bcrypt-cost", "4", "--unsafe-no-fsync"][..], args].concat();
        // `Member::start` blocks, so it runs on its own thread.
        let started = std::thread::scope(|scope| scope.spawn(|| Member::start(program, &args)).join());
        Self::connect(started.map_err(|_| anyhow!("the start of a member panicked"))??).await
    }

    pub async fn connect(member: Member) -> anyhow::Result<Self> {
        let channel = Channel::connect(&member.authority()).await?;
        Ok(Self { member, channel })
    }

    pub fn method(&self, path: &str, token: Option<&str>) -> Method {
        let method = Method::new(&self.member.authority(), &format!("/etcdserverpb.{path}"))
            .expect("a path that is a constant of the test");
        match token {
            Some(token) => method.with_header("token", token),
            None => method,
        }
    }

    /// Makes a unary call.
    pub async fn call<R: Message + Default>(
        &self,
        path: &str,
        token: Option<&str>,
        request: &impl Message,
    ) -> Result<R, Status> {
        self.channel.call(&self.method(path, token), request).await
    }

    /// Opens a stream and returns its first response.
    pub async fn first<R: Message + Default>(
        &self,
        path: &str,
        token: Option<&str>,
        request: &impl Message,
    ) -> Result<Option<R>, Status> {
        let mut stream = self.channel.open(&self.method(path, token)).await?;
        stream.send(request)?;
        stream.receive().await
    }

    /// Logs in and returns the token.
    pub async fn login(&self, name: &str, password: &str) -> Result<String, Status> {
        let request = pb::AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        let answer: pb::AuthenticateResponse = self.call("Auth/Authenticate", None, &request).await?;
        Ok(answer.token)
    }

    pub async fn user(&self, token: Option<&str>, name: &str) -> anyhow::Result<()> {
        let request =
            pb::AuthUserAddRequest { name: name.into(), password: PASSWORD.into(), ..Default::default() };
        let _: pb::AuthUserAddResponse = self.call("Auth/UserAdd", token, &request).await?;
        Ok(())
    }

    pub async fn role(&self, token: Option<&str>, name: &str) -> anyhow::Result<()> {
        let request = pb::AuthRoleAddRequest { name: name.into() };
        let _: pb::AuthRoleAddResponse = self.call("Auth/RoleAdd", token, &request).await?;
        Ok(())
    }

    pub async fn allow(
        &self,
        token: Option<&str>,
        role: &str,
        kind: authpb::permission::Type,
        (key, range_end): (&str, &str),
    ) -> anyhow::Result<()> {
        let (key, range_end) = (key.to_owned().into(), range_end.to_owned().into());
        let perm = Some(authpb::Permission { perm_type: kind.into(), key, range_end });
        let request = pb::AuthRoleGrantPermissionRequest { name: role.into(), perm };
        let _: pb::AuthRoleGrantPermissionResponse =
            self.call("Auth/RoleGrantPermission", token, &request).await?;
        Ok(())
    }

    pub async fn give(&self, token: Option<&str>, user: &str, role: &str) -> anyhow::Result<()> {
        let request = pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
        let _: pb::AuthUserGrantRoleResponse = self.call("Auth/UserGrantRole", token, &request).await?;
        Ok(())
    }

    /// Creates the root user and role, and enables authentication. Returns root's token.
    pub async fn enable(&self) -> anyhow::Result<String> {
        self.user(None, "root").await?;
        self.role(None, "root").await?;
        self.give(None, "root", "root").await?;
        let _: pb::AuthEnableResponse =
            self.call("Auth/AuthEnable", None, &pb::AuthEnableRequest {}).await.context("enable")?;
        Ok(self.login("root", PASSWORD).await?)
    }
}

/// Returns a verdict that ignores the contents of a successful response.
pub fn passed<R>(answer: Result<R, Status>) -> Verdict {
    shown(answer, |_| String::new())
}

/// Returns a verdict with the complete error, or with the summary that `show` makes of the response.
pub fn shown<R>(answer: Result<R, Status>, show: impl FnOnce(R) -> String) -> Verdict {
    match answer {
        Ok(answer) => Ok(show(answer)),
        Err(status) => Err((status.code as u16, status.message)),
    }
}

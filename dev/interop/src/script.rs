//! Runs a script of interactions with a server, and records a transcript.
//!
//! The same script runs against two servers. Each interaction adds an [`Entry`] with its name and the response as text,
//! in which the [`Normaliser`] has replaced IDs and addresses. [`compare`] then compares the transcripts entry by
//! entry.

use std::fmt::Debug;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use bench::wire::{Channel, Duplex, Method, Status, frame_raw};
use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    MemberListRequest, MemberListResponse, ResponseHeader, StatusRequest, StatusResponse, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use proto::mvccpb::Event;

use crate::cluster::eventually;
use crate::ctl::Ctl;
use crate::http;
use crate::known::Known;
use crate::member::Member;
use crate::normalise::Normaliser;
use crate::terminal;

/// The maximum time to wait for an expected response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// One interaction in a transcript.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The name, which is unique within the script.
    pub name: String,
    /// The normalised response.
    pub answer: String,
}

/// A script that is running against one server.
pub struct Script {
    /// The connection that all calls share.
    pub channel: Channel,
    /// `host:port` for clients.
    pub authority: String,
    /// The `etcdctl` to use.
    pub ctl: Ctl,
    /// A directory for temporary files, which is different for each server.
    pub scratch: PathBuf,
    /// The replacements for texts that are specific to this server.
    pub normaliser: Normaliser,
    /// The member's ID.
    pub member_id: u64,
    /// A counter for numbering entries that would otherwise have the same name.
    pub step: usize,
    entries: Vec<Entry>,
}

impl Script {
    /// Connects to a member, and reads its member ID and cluster ID.
    pub async fn connect(member: &Member, ctl: PathBuf) -> anyhow::Result<Self> {
        Self::connect_through(member, member.authority(), ctl).await
    }

    /// Like [`Self::connect`], but through a proxy or gateway at `authority`.
    pub async fn connect_through(member: &Member, authority: String, ctl: PathBuf) -> anyhow::Result<Self> {
        wait_for_versions(member)?;

        let channel = Channel::connect(&authority).await?;
        let mut normaliser = Normaliser::default();
        normaliser.replace(&authority, "<client>");
        normaliser.replace(member.authority(), "<client>");
        normaliser.replace(member.peer_authority(), "<peer>");
        normaliser.replace(member.dir().display().to_string(), "<dir>");
        // Go's protobuf prints one or two spaces between fields, depending on the build.
        normaliser.replace("  alarm:", " alarm:");
        let method = Method::new(&authority, "/etcdserverpb.Cluster/MemberList")?;
        let list: MemberListResponse =
            channel.call(&method, &MemberListRequest { linearizable: true }).await?;
        let header = list.header.context("the member list has no header")?;
        normaliser.replace_id(header.cluster_id, "<cluster>");
        normaliser.replace_id(header.member_id, "<member>");

        // Upstream may be a later patch release than the one that retcd reports.
        let method = Method::new(&authority, "/etcdserverpb.Maintenance/Status")?;
        let status: StatusResponse = channel.call(&method, &StatusRequest::default()).await?;
        let (minor, _) = status.version.rsplit_once('.').context("the status has no version")?;
        normaliser.replace(&status.version, format!("{minor}.x"));

        Ok(Self {
            channel,
            ctl: Ctl { program: ctl, endpoint: format!("http://{authority}") },
            scratch: member.dir().to_owned(),
            authority,
            normaliser,
            member_id: header.member_id,
            step: 0,
            entries: Vec::new(),
        })
    }

    /// Returns the transcript.
    pub fn into_entries(self) -> Vec<Entry> {
        self.entries
    }

    /// Records a response as text.
    ///
    /// # Panics
    /// If the name was used before, because entries are identified by name.
    pub fn note(&mut self, name: &str, answer: &str) {
        assert!(!self.entries.iter().any(|entry| entry.name == name), "two entries are named {name}");
        let answer = self.normaliser.apply(answer);
        self.entries.push(Entry { name: name.to_owned(), answer });
    }

    /// Returns the gRPC method with this path.
    pub fn method(&self, path: &str) -> Method {
        Method::new(&self.authority, path).expect("scripts use valid method paths")
    }

    /// Makes a call and records the response, after `blur` has removed the parts that may differ.
    pub(crate) async fn call_blurred<R: Message + Default + Debug>(
        &mut self,
        name: &str,
        path: &str,
        request: &impl Message,
        blur: impl FnOnce(&mut R),
    ) -> Result<R, Status> {
        let method = self.method(path);
        let call = self.channel.call::<R>(&method, request);
        let result = match tokio::time::timeout(RESPONSE_TIMEOUT, call).await {
            Ok(result) => result,
            Err(_) => Err(Status { code: 4, message: "the test timed out waiting for a response".into() }),
        };
        match result {
            Ok(answer) => {
                // Copy the message by encoding and decoding it, so that `R` does not need `Clone`.
                let mut shown = R::decode(answer.encode_to_vec().as_slice()).unwrap_or_default();
                blur(&mut shown);
                self.note(name, &format!("{shown:#?}"));
                Ok(answer)
            }
            Err(status) => {
                self.note(name, &status.to_string());
                Err(status)
            }
        }
    }

    /// Makes a call and records the whole response.
    pub async fn call<R: Message + Default + Debug>(
        &mut self,
        name: &str,
        path: &str,
        request: &impl Message,
    ) -> Result<R, Status> {
        self.call_blurred(name, path, request, |_| {}).await
    }

    /// Sends bytes that need not be a valid message, and records the outcome.
    pub(crate) async fn call_bytes(&mut self, name: &str, path: &str, message: &[u8]) {
        let method = self.method(path);
        let call = self.channel.call_raw(&method, frame_raw(message));
        let text = match tokio::time::timeout(RESPONSE_TIMEOUT, call).await {
            Ok(Ok(answer)) => format!("answer of {} bytes", answer.len()),
            Ok(Err(status)) => status.to_string(),
            Err(_) => "no answer".into(),
        };
        self.note(name, &text);
    }

    /// Runs `etcdctl`, and records its exit status, output and error messages.
    pub async fn ctl(&mut self, name: &str, args: &[&str]) -> anyhow::Result<String> {
        self.ctl_with(name, args, &[], "").await
    }

    /// Like [`Self::ctl`], with environment variables and standard input.
    pub(crate) async fn ctl_with(
        &mut self,
        name: &str,
        args: &[&str],
        variables: &[(&str, &str)],
        input: &str,
    ) -> anyhow::Result<String> {
        let ran = self.ctl_quiet(args, variables, input).await?;
        let stdout = if args.contains(&"protobuf") { show_message(&ran.raw) } else { ran.stdout.clone() };
        let text = format!("exit {}\n--- stdout\n{stdout}--- stderr\n{}", ran.code, ran.messages());

        // An error of upstream's etcdctl 3.7 shows the internals of a protobuf message, including a pointer.
        if let Some((pointer, _)) = text.split_once("{{} [] [] ").and_then(|(_, rest)| rest.split_once('}')) {
            self.normaliser.replace(pointer, "<pointer>");
        }
        self.note(name, &text);
        Ok(ran.stdout)
    }

    /// Runs `etcdctl` on a terminal and types `answers` at its password prompts. Records the exit status and the
    /// terminal's output.
    pub async fn ctl_typed(&mut self, name: &str, args: &[&str], answers: &[&str]) -> anyhow::Result<()> {
        let ctl = self.ctl.clone();
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        let answers: Vec<String> = answers.iter().map(|answer| (*answer).to_owned()).collect();
        let (code, shown) =
            tokio::task::spawn_blocking(move || terminal::run_typed(&ctl, &args, &answers)).await??;
        self.note(name, &format!("exit {code}\n{shown}"));
        Ok(())
    }

    /// Runs `etcdctl` without recording.
    pub(crate) async fn ctl_quiet(
        &self,
        args: &[&str],
        variables: &[(&str, &str)],
        input: &str,
    ) -> anyhow::Result<crate::ctl::Ran> {
        let ctl = self.ctl.clone();
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        let variables: Vec<(String, String)> =
            variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let input = input.to_owned();
        tokio::task::spawn_blocking(move || {
            let args: Vec<&str> = args.iter().map(String::as_str).collect();
            let variables: Vec<(&str, &str)> =
                variables.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
            ctl.run_with(&args, &variables, input.as_bytes())
        })
        .await?
    }

    /// Runs a long-running `etcdctl` command without recording.
    pub(crate) async fn ctl_until(
        &self,
        args: &[&str],
        input: &str,
        until: crate::ctl::Until,
    ) -> anyhow::Result<crate::ctl::Ran> {
        let ctl = self.ctl.clone();
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        let input = input.to_owned();
        tokio::task::spawn_blocking(move || {
            let args: Vec<&str> = args.iter().map(String::as_str).collect();
            ctl.run_until(&args, &input, until)
        })
        .await?
    }

    /// Sends an HTTP request, and records the status, the relevant headers and the body.
    pub async fn http(
        &mut self,
        name: &str,
        verb: &str,
        path: &str,
        headers: &[(&str, &str)],
    ) -> anyhow::Result<()> {
        let answer = self.http_quiet(verb, path, headers).await?;
        let mut text = format!("status {}\n", answer.status);
        for header in SHOWN_HEADERS {
            if let Some(value) = answer.header(header) {
                text += &format!("{header}: {value}\n");
            }
        }
        text += &String::from_utf8_lossy(&answer.body);
        self.note(name, &text);
        Ok(())
    }

    /// Sends an HTTP request without recording.
    pub(crate) async fn http_quiet(
        &self,
        verb: &str,
        path: &str,
        headers: &[(&str, &str)],
    ) -> anyhow::Result<http::Answer> {
        let authority = self.authority.clone();
        let (verb, path) = (verb.to_owned(), path.to_owned());
        let headers: Vec<(String, String)> =
            headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        tokio::task::spawn_blocking(move || {
            let headers: Vec<(&str, &str)> =
                headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
            http::request(&authority, &verb, &path, &headers, "")
        })
        .await?
    }

    /// Opens a watch stream.
    pub async fn watch(&self) -> Result<Watching, Status> {
        let stream = self.channel.open(&self.method("/etcdserverpb.Watch/Watch")).await?;
        Ok(Watching { stream })
    }

    /// Receives one watch response and records it.
    pub(crate) async fn watch_response(
        &mut self,
        name: &str,
        watching: &mut Watching,
    ) -> Option<WatchResponse> {
        let response = watching.next().await;
        match &response {
            Ok(Some(response)) => self.note(name, &format!("{response:#?}")),
            Ok(None) => self.note(name, "the stream ended"),
            Err(status) => self.note(name, &status.to_string()),
        }
        response.ok().flatten()
    }

    /// Receives responses until `count` events have arrived, and records the events with their watch IDs. The number of
    /// responses is not recorded, because servers may batch events differently.
    pub async fn watch_events(&mut self, name: &str, watching: &mut Watching, count: usize) {
        let mut events: Vec<(i64, Event)> = Vec::new();
        let mut end = String::new();
        while events.len() < count {
            match watching.next().await {
                Ok(Some(response)) if response.created || response.canceled || response.events.is_empty() => {
                    end = format!("between the events: {response:#?}");
                    break;
                }
                Ok(Some(response)) => {
                    events.extend(response.events.into_iter().map(|event| (response.watch_id, event)));
                }
                Ok(None) => {
                    end = "the stream ended".into();
                    break;
                }
                Err(status) => {
                    end = status.to_string();
                    break;
                }
            }
        }
        // Events of different watchers on a stream may arrive in any order. The stable sort keeps each watcher's order.
        events.sort_by_key(|(id, _)| *id);
        self.note(name, &format!("{events:#?}{end}"));
    }
}

const SHOWN_HEADERS: [&str; 7] = [
    "allow",
    "content-type",
    "location",
    "access-control-allow-methods",
    "access-control-allow-origin",
    "access-control-allow-headers",
    "x-content-type-options",
];

/// A watch stream of a script.
pub struct Watching {
    stream: Duplex,
}

impl Watching {
    /// Sends a request to create a watcher.
    pub fn create(&mut self, request: WatchCreateRequest) -> Result<(), Status> {
        self.send(RequestUnion::CreateRequest(request))
    }

    /// Sends a request to cancel a watcher.
    pub fn cancel(&mut self, watch_id: i64) -> Result<(), Status> {
        self.send(RequestUnion::CancelRequest(proto::etcdserverpb::WatchCancelRequest { watch_id }))
    }

    /// Requests a progress notification.
    pub fn progress(&mut self) -> Result<(), Status> {
        self.send(RequestUnion::ProgressRequest(proto::etcdserverpb::WatchProgressRequest {}))
    }

    /// Sends any request.
    pub fn send(&mut self, request: RequestUnion) -> Result<(), Status> {
        self.stream.send(&WatchRequest { request_union: Some(request) })
    }

    /// Tells the server that no more requests follow.
    pub fn half_close(&mut self) -> Result<(), Status> {
        self.stream.half_close()
    }

    /// Returns the next response, or an error after a timeout.
    pub async fn next(&mut self) -> Result<Option<WatchResponse>, Status> {
        match tokio::time::timeout(RESPONSE_TIMEOUT, self.stream.receive()).await {
            Ok(received) => received,
            Err(_) => Err(Status { code: 4, message: "the test timed out waiting for a response".into() }),
        }
    }
}

/// Waits until a new member has set its cluster version and storage version. etcd sets both in the background, and
/// may serve before that.
fn wait_for_versions(member: &Member) -> anyhow::Result<()> {
    eventually("the member has set its versions", || {
        let answer = http::request(&member.authority(), "GET", "/version", &[], "")?;
        let versions: serde_json::Value = serde_json::from_slice(&answer.body)?;
        let cluster = &versions["etcdcluster"];

        // etcd 3.5 has no storage version.
        Ok(cluster != "not_decided" && versions.get("storage").is_none_or(|storage| storage == cluster))
    })
}

/// Compares two transcripts of the same script. The error lists every difference that is not a known one.
pub fn compare(expected: &[Entry], found: &[Entry], known: &Known) -> anyhow::Result<()> {
    let names = |entries: &[Entry]| entries.iter().map(|entry| entry.name.clone()).collect::<Vec<_>>();
    let mut faults = Vec::new();
    for entry in expected {
        let Some(other) = found.iter().find(|other| other.name == entry.name) else {
            faults.push(format!("## {}: missing from the second transcript", entry.name));
            continue;
        };
        if entry.answer == other.answer || known.allows(&entry.name) {
            continue;
        }
        faults.push(format!("## {}\n{}", entry.name, difference(&entry.answer, &other.answer)));
    }
    ensure!(
        faults.is_empty(),
        "{} of {} answers differ:\n\n{}",
        faults.len(),
        expected.len(),
        faults.join("\n\n")
    );
    ensure!(names(expected) == names(found), "the second transcript has additional or reordered entries");
    Ok(())
}

/// Returns the lines in which two texts differ, marked `-` for the first text and `+` for the second.
fn difference(first: &str, second: &str) -> String {
    let (first, second): (Vec<_>, Vec<_>) = (first.lines().collect(), second.lines().collect());
    let same_start = first.iter().zip(&second).take_while(|(left, right)| left == right).count();
    let rest = first.len().min(second.len()) - same_start;
    let same_end =
        (0..rest).take_while(|back| first[first.len() - 1 - back] == second[second.len() - 1 - back]).count();
    let context = same_start.saturating_sub(2)..same_start;
    let mut out: Vec<_> = first[context].iter().map(|line| format!("  {line}")).collect();
    out.extend(first[same_start..first.len() - same_end].iter().map(|line| format!("- {line}")));
    out.extend(second[same_start..second.len() - same_end].iter().map(|line| format!("+ {line}")));
    out.join("\n")
}

/// Formats a protobuf message with its header (field 1) decoded and the rest as escaped bytes.
fn show_message(bytes: &[u8]) -> String {
    let header = bytes.split_at_checked(2).filter(|(start, _)| start[0] == 0x0a && start[1] < 0x80);
    let parts = header.and_then(|(start, rest)| rest.split_at_checked(start[1] as usize));
    match parts.map(|(header, rest)| (ResponseHeader::decode(header), rest)) {
        Some((Ok(header), rest)) => format!("{header:#?}\n{}\n", rest.escape_ascii()),
        _ => format!("{}\n", bytes.escape_ascii()),
    }
}

/// Converts text to bytes for a request.
pub fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(name: &str, answer: &str) -> Entry {
        Entry { name: name.into(), answer: answer.into() }
    }

    #[test]
    fn differences_are_found_unless_known() {
        let known = Known::parse("D1\tb*\tserver\tfor the test\n").unwrap();
        let first = [entry("a", "1\n2\n3"), entry("b1", "x")];
        let same = [entry("a", "1\n2\n3"), entry("b1", "y")];
        compare(&first, &same, &known).unwrap();
        let other = [entry("a", "1\n5\n3"), entry("b1", "y")];
        let text = compare(&first, &other, &known).unwrap_err().to_string();
        assert!(text.contains("## a\n  1\n- 2\n+ 5"), "{text}");
        assert!(compare(&first, &other[..1], &known).is_err());
    }
}

//! Finds out which members enforce quota rules, and collects their answers.
//!
//! The given endpoints answer for one member. Every other member is asked at its advertised client URLs. A member is
//! said to ignore rules only if it was identified at such a URL, because a gRPC proxy also lacks the RPC. Learners
//! are left out, because they accept no writes.

use client::internal::CREDENTIALS_WITHHELD;
use client::proto::etcdserverpb as pb;
use client::proto::retcdpb::{QuotaListRequest, QuotaListResponse, TopSpaceRequest};
use client::{Client, Code, Error};
use gotext::quote;
use prefix_quota::RATE_PREFIX;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::rules::Listing;
use crate::advice::QUOTA_NEEDS_ROOT;
use crate::failure::{ERROR, Failure};
use crate::session::Settings;

/// What all voting members answered.
pub struct Members {
    /// The members that answered through the given endpoints come first.
    all: Vec<Member>,
}

struct Member {
    id: u64,
    name: String,
    answer: Answer,
}

enum Answer {
    Enforces(QuotaListResponse),
    /// The member runs etcd, or a release of retcd without prefix quotas.
    Ignores,
    /// The member could not be asked, for this reason.
    Unknown(String),
}

impl Members {
    pub async fn ask(settings: &Settings, client: &Client) -> Result<Self, Failure> {
        let mut first = rules(&settings.limited(client)).await.map_err(|error| {
            if error.code() == Some(Code::PermissionDenied) {
                Failure::new(ERROR, format!("{error}: {QUOTA_NEEDS_ROOT}"))
            } else {
                Failure::from(error)
            }
        })?;
        let list = settings.limited(client).call(pb::MemberListRequest { linearizable: false }).await?;
        let (mut all, mut asked) = (Vec::new(), JoinSet::new());
        for member in list.members.into_iter().filter(|member| !member.is_learner) {
            let (id, name) = (member.id, member.name.clone());
            if let Some(response) = first.take_if(|response| response.member_id == id) {
                all.push(Member { id, name, answer: Answer::Enforces(response) });
            } else {
                let settings = settings.clone();
                asked.spawn(async move { Member { id, name, answer: ask(settings, member).await } });
            }
        }
        let mut others = asked.join_all().await;
        others.sort_by(|one, other| (&one.name, one.id).cmp(&(&other.name, other.id)));
        all.extend(others);
        Ok(Self { all })
    }

    /// Returns the rules and their use, or `None` if no member reported them.
    pub fn listing(&self) -> Option<Listing> {
        let mut responses: Vec<_> = self.responses().collect();
        // The first response provides the rules, so it should not be one that lacks their write rates.
        responses.sort_by_key(|response| !response.limits_write_rates);
        Listing::from_members(&responses)
    }

    fn responses(&self) -> impl Iterator<Item = &QuotaListResponse> {
        self.all.iter().filter_map(|member| match &member.answer {
            Answer::Enforces(response) => Some(response),
            _ => None,
        })
    }

    pub fn any_limits_rates(&self) -> bool {
        self.responses().any(|response| response.limits_write_rates)
    }

    pub fn all_ignore(&self) -> bool {
        self.all.iter().all(|member| matches!(member.answer, Answer::Ignores))
    }

    /// Returns the names of the members that must not receive the credentials.
    pub fn unasked(&self) -> Vec<String> {
        let is_unasked = |member: &&Member| matches!(&member.answer, Answer::Unknown(reason) if reason == CREDENTIALS_WITHHELD);
        self.all.iter().filter(is_unasked).map(|member| cli::text::printable(&member.name)).collect()
    }

    /// Returns a warning for each member that does not enforce rules, or may not.
    pub fn warnings(&self) -> Vec<String> {
        let warning = |member: &Member| {
            let name = if member.name.is_empty() { format!("{:x}", member.id) } else { quote(&member.name) };
            match &member.answer {
                Answer::Enforces(response) if ignores_a_rate(response) => Some(format!(
                    "member {name} does not limit write rates, because it runs an older retcd release"
                )),
                Answer::Enforces(_) => None,
                Answer::Ignores => Some(format!(
                    "member {name} does not enforce quota rules, because it runs etcd or an older retcd release. Writes \
                     through that member are not limited"
                )),
                Answer::Unknown(reason) => Some(format!(
                    "cannot check whether member {name} enforces quota rules: {}",
                    quote(reason)
                )),
            }
        };
        self.all.iter().filter_map(warning).collect()
    }

    /// `enforces` is null for a member that could not be asked.
    pub fn json(&self) -> Value {
        let member = |member: &Member| {
            let (enforces, error) = match &member.answer {
                Answer::Enforces(_) => (Some(true), None),
                Answer::Ignores => (Some(false), None),
                Answer::Unknown(reason) => (None, Some(reason)),
            };
            json!({"id": format!("{:x}", member.id), "name": member.name, "enforces": enforces, "error": error})
        };
        self.all.iter().map(member).collect()
    }
}

fn ignores_a_rate(response: &QuotaListResponse) -> bool {
    !response.limits_write_rates && response.unreadable.iter().any(|rule| rule.key.starts_with(RATE_PREFIX))
}

/// Returns whether a member is still counting the existing keys under a rule's prefix.
pub async fn is_counting(client: &Client, prefix: &[u8]) -> Result<bool, Error> {
    let rules = rules(client).await?.unwrap_or_default().rules;
    Ok(rules.iter().any(|rule| rule.prefix == prefix && rule.counting))
}

/// Returns a member's rules, or `None` if the server lacks the RPC.
async fn rules(client: &Client) -> Result<Option<QuotaListResponse>, Error> {
    match client.call(QuotaListRequest::default()).await {
        Err(error) if error.code() == Some(Code::Unimplemented) => Ok(None),
        answer => answer.map(Some),
    }
}

async fn ask(mut settings: Settings, member: pb::Member) -> Answer {
    // A failure here is part of the answer, and must not become a hint about the endpoints that the user gave.
    (settings.options.on_failure, settings.options.on_peer_url) = (None, None);
    let urls = match settings.options.safe_urls(&member.client_ur_ls) {
        Ok(urls) => urls,
        Err(reason) => return Answer::Unknown(reason),
    };

    let mut reason = "it has not started yet".to_owned();
    for url in &urls {
        match ask_at(&settings.only(url), &member).await {
            Ok(answer) => return answer,
            Err(failure) => reason = format!("{url}: {}", failure.text.unwrap_or_default()),
        }
    }
    Answer::Unknown(reason)
}

async fn ask_at(settings: &Settings, member: &pb::Member) -> Result<Answer, Failure> {
    let client = settings.connect().await?;
    let status = settings.limited(&client).call(pb::StatusRequest::default()).await.map_err(|error| {
        Failure::new(ERROR, client.unreachable().map_or_else(|| error.to_string(), |(_, reason)| reason))
    })?;
    if status.header.is_none_or(|header| header.member_id != member.id) {
        return Err(Failure::new(ERROR, "another member answers at this URL"));
    }
    Ok(rules(&settings.limited(&client)).await?.map_or(Answer::Ignores, Answer::Enforces))
}

/// Returns `--quota-backend-bytes` of the member that answers at the given endpoints.
pub async fn database_quota(settings: &Settings, client: &Client) -> Result<u64, Failure> {
    let client = settings.limited(client);
    let refuse =
        |reason: &str| Failure::new(ERROR, format!("{reason}: give --max-bytes as a size, such as 500MB"));
    let quota = match client.call(pb::StatusRequest::default()).await?.db_size_quota {
        // The status has no quota before etcd 3.6, and while retcd emulates such a version.
        0 => match client.call(TopSpaceRequest::default()).await {
            Err(error) if error.code() == Some(Code::Unimplemented) => {
                return Err(refuse("the endpoint does not report its database quota"));
            }
            answer => answer?.quota_bytes,
        },
        bytes => u64::try_from(bytes).unwrap_or(0),
    };
    if quota == 0 { Err(refuse("the database quota is disabled")) } else { Ok(quota) }
}

//! Decides which unproven restores the user has accepted, and words the refusal of all others.
//!
//! A refusal ends with a command for the nearest point. That command names a timeline and a revision, which needs no
//! evidence about later changes or about times, and accepts an unverified result. The operator has a field for each.

use std::collections::BTreeSet;

use backup::proof::{Cause, Unproven};
use backup::restore::RestoreError;
use backup::timeline::ChoiceError;
use backup::{ReplayError, Target};
use cli::text::shell_word;

use super::archive::Archive;
use super::output::{Reason, Refusal};
use super::selection::repeat;
use crate::commands::Invocation;

/// The flags that select the point.
const POINT_FLAGS: [&str; 5] = ["to-revision", "to-time", "to-mark", "line", "timeline"];

/// What the flags of a restore accept, and how to run it for another point.
#[derive(Clone, Debug)]
pub struct Terms {
    pub refuses_gaps: bool,
    pub has_named_timeline: bool,
    /// The user's command without the flags that select the point.
    pub command: String,
}

/// Returns [`Terms::command`].
pub fn command_without_point(invocation: &Invocation) -> String {
    let specs = invocation.path.iter().flat_map(|command| command.flags.iter().chain(command.persistent));
    let names = BTreeSet::from_iter(specs.map(|spec| spec.name).filter(|name| !POINT_FLAGS.contains(name)));
    format!(
        "etcdutl backup restore {}{}",
        shell_word(invocation.arg_text(0)),
        repeat(&invocation.flags, &Vec::from_iter(names))
    )
}

impl Terms {
    /// Returns whether a restore of `target` may succeed without a proof.
    pub fn accepts(&self, unproven: &Unproven, target: Target) -> bool {
        match (unproven.cause, target) {
            (Cause::Unverified, Target::Revision(_)) if self.has_named_timeline => true,
            _ if self.refuses_gaps => false,
            (_, Target::Newest)
            | (Cause::Unverified | Cause::UncertainTimes(_) | Cause::UnorderedTimes, _) => true,
            _ => false,
        }
    }

    pub fn refuse(&self, unproven: &Unproven, target: Target) -> Refusal {
        let reason = match unproven.cause {
            Cause::Damaged if target != Target::Newest => Reason::Damaged,
            Cause::EndsBeforeRevision | Cause::EndsBeforeTime { .. } => Reason::TooNew,
            _ => Reason::Gap,
        };
        let offer = match unproven.cause {
            Cause::Unverified => "To accept that risk",
            Cause::UncertainTimes(_) => "To get that state",
            _ => "To accept the loss of all later changes",
        };
        let nearest = unproven.nearest_revision().map(|revision| self.advice(offer, unproven.line, revision));
        reason.with(format!("{unproven}{}", nearest.unwrap_or_default()))
    }

    /// Words the reason why no plan was made. `timeline` is the one that the user or a mark has named.
    pub fn refuse_choice(&self, archive: &Archive, error: &ChoiceError, timeline: Option<u64>) -> Refusal {
        const OFFER: &str = "To get the nearest point instead";
        let (reason, nearest) = match error {
            ChoiceError::Unaccepted(_) => (Reason::UnacceptedTimeline, None),
            ChoiceError::Unrestorable { older, .. } => {
                let end = archive.catalog.runs(older.line).last().and_then(|run| run.to.revision);
                (Reason::Gap, end.map(|revision| (older.line, revision)))
            }
            ChoiceError::Plan(error) => {
                let nearest = error.nearest().and_then(|point| {
                    Some((timeline.or_else(|| archive.catalog.line_of(point))?, point.revision?))
                });
                (Reason::of_plan(error), nearest)
            }
        };

        let has_choice =
            reason == Reason::UnacceptedTimeline || archive.catalog.restorable_lines().count() > 1;
        let timelines = if has_choice { archive.list_timelines() } else { String::new() };
        let advice = nearest.map(|(line, revision)| self.advice(OFFER, line, revision));
        reason.with(format!("{error}{timelines}{}", advice.unwrap_or_default()))
    }

    /// Words the reason why the replay of a timeline has failed.
    pub fn refuse_replay(&self, error: RestoreError, timeline: u64) -> Refusal {
        let nearest = match &error {
            RestoreError::Damaged { plan, .. } => plan.nearest().and_then(|point| point.revision),
            RestoreError::Locked { reached, .. } => *reached,
            RestoreError::Replay(ReplayError::RevisionMismatch { mismatch, .. }) => Some(mismatch.confirmed),
            _ => None,
        };

        let mut refusal = Refusal::from(error);
        if let Some((text, revision)) = refusal.failure.text.as_mut().zip(nearest) {
            *text += &self.advice("To get the nearest point instead", timeline, revision);
        }
        refusal
    }

    fn advice(&self, offer: &str, timeline: u64, revision: i64) -> String {
        format!(
            "\n{offer}, restore revision {revision} of timeline {timeline}:\n  {} --timeline={timeline} --to-revision={revision}",
            self.command
        )
    }
}

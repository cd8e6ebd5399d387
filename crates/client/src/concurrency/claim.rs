//! One attempt to win a lock or an election.

use bytes::Bytes;
use proto::etcdserverpb as pb;
use tokio::sync::oneshot;

use super::contender::Contender;
use super::key_task::{Command, Entered};
use crate::Error;

pub(super) enum Goal {
    Lock,
    TryLock,
    Lead { proposal: Bytes },
}

/// Keeps a contender's key in the queue. Dropping the last claim deletes the key in the background.
#[derive(Debug)]
pub(super) struct Claim {
    pub contender: Contender,
}

#[derive(Debug)]
pub(super) struct Won {
    pub claim: Claim,
    pub create_revision: i64,
    pub header: pb::ResponseHeader,
}

impl Contender {
    pub async fn compete(&self, goal: Goal) -> Result<Won, Error> {
        self.session.until_expired(async { Claim::new(self).compete(goal).await }).await
    }
}

impl Claim {
    fn new(contender: &Contender) -> Self {
        contender.send(Command::Claim);
        Self { contender: contender.clone() }
    }

    async fn compete(self, goal: Goal) -> Result<Won, Error> {
        let contender = self.contender.clone();
        let entered = match &goal {
            Goal::Lock | Goal::TryLock => self.enter(Bytes::new()).await?,
            Goal::Lead { proposal } => self.enter_with_proposal(proposal).await?,
        };
        let create_revision = entered.own.create_revision;

        if matches!(goal, Goal::TryLock) && !entered.is_first {
            drop(self);
            contender.confirm_cleanup().await?;
            return Err(Error::Locked);
        }

        let header =
            if entered.is_first { entered.header } else { contender.wait_turn(create_revision).await? };
        contender.session.confirm_cluster(header.cluster_id)?;
        Ok(Won { claim: self, create_revision, header })
    }

    async fn enter(&self, value: Bytes) -> Result<Entered, Error> {
        let (reply, entered) = oneshot::channel();
        self.contender.send(Command::Enter { value, reply });
        entered.await.map_err(|_| Error::Canceled)?
    }

    /// Also replaces the value of a key that an earlier attempt has created.
    async fn enter_with_proposal(&self, proposal: &Bytes) -> Result<Entered, Error> {
        loop {
            let entered = self.enter(proposal.clone()).await?;
            if entered.own.value == proposal
                || self.contender.replace_value(entered.own.mod_revision, proposal.clone()).await?
            {
                return Ok(entered);
            }
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.contender.send(Command::Unclaim);
    }
}

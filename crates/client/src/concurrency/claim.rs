//! One attempt to win a lock or an election.

use bytes::Bytes;
use proto::etcdserverpb as pb;
use tokio::sync::oneshot;

use super::contender::Contender;
use super::key_task::Command;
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
        let value = if let Goal::Lead { proposal } = &goal { proposal.clone() } else { Bytes::new() };
        let (reply, entered) = oneshot::channel();
        contender.send(Command::Enter { value, reply });
        let entered = entered.await.map_err(|_| Error::Canceled)??;
        let create_revision = entered.own.create_revision;

        match goal {
            Goal::TryLock if !entered.is_first => {
                drop(self);
                contender.confirm_cleanup().await?;
                return Err(Error::Locked);
            }
            Goal::Lead { proposal } if proposal != entered.own.value => {
                contender.proclaim(create_revision, proposal).await?;
            }
            _ => {}
        }

        let header =
            if entered.is_first { entered.header } else { contender.wait_turn(create_revision).await? };
        Ok(Won { claim: self, create_revision, header })
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.contender.send(Command::Unclaim);
    }
}
